"""Logins, TLS, WebSockets, reconnects and `client.nc`. test/clients has the faults of a cluster."""

import asyncio
import base64
import hashlib
import json
import os
import socket
import ssl
import subprocess
import tempfile
import threading
import time
import unittest
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from select import select
from unittest import mock

import nats
import nkeys
from nats.aio.client import RawCredentials
from relay import Relay, Server, wait_until
from support import LONG, ServerTest
from test_client import ignore, until

import cleat_lock
import cleatkv
import cleatkv.sync
from cleatkv import Denied, OutcomeUnknown, Timeout, WrongContext
from cleatkv._dial import BACKOFF_MAX, backoff

ADMIN = {"user": "admin", "password": "pw"}


def key_pair(prefix):
    return nkeys.from_seed(nkeys.encode_seed(os.urandom(32), prefix))


def jwt(issuer, subject, kind):
    def encode(data):
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    limits = {"subs": -1, "data": -1, "payload": -1}
    claims = {"type": kind, "version": 2} | ({"limits": limits | {"conn": -1}} if kind == "account" else limits)
    body = {"iss": issuer.public_key.decode(), "sub": subject.public_key.decode(), "iat": 1, "nats": claims}
    signed = encode(b'{"typ":"JWT","alg":"ed25519-nkey"}') + b"." + encode(json.dumps(body).encode())
    return (signed + b"." + encode(issuer.sign(signed))).decode()


class LoginTest(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self):
        asyncio.get_running_loop().set_debug(False)
        self.dir = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def file(self, text):
        path = self.dir / uuid.uuid4().hex
        path.write_text(text)
        return str(path)

    async def assert_logs_in(self, urls, **options):
        """It must work for both clients, and for client.nc."""
        cleatkv.sync.connect(urls, **options).close()
        async with cleatkv.connect(urls, error_cb=ignore, **options) as client:
            await client.nc.flush()

    async def assert_refused(self, kind, text, urls, **options):
        with self.assertRaisesRegex(kind, text):
            cleatkv.sync.connect(urls, timeout=60, **options)
        with self.assertRaisesRegex(kind, text):
            await cleatkv.connect(urls, timeout=60, error_cb=ignore, **options)

    async def test_passwords(self):
        url = os.environ["NATS_URL"]
        await self.assert_logs_in(url, user=lambda: "app", password=lambda: "pw", tls=None)
        await self.assert_logs_in(["nats://a%40b:p%3A%2F%40%25@127.0.0.1:1", url], dont_randomize=True)
        await self.assert_logs_in(url.replace("//", "//app:wrong@"), **ADMIN)
        await self.assert_refused(Denied, "refused the login", url, user="app", password="wrong")
        await self.assert_refused(Denied, "refused the login", url)
        await self.assert_refused(cleatkv.Error, "ZeroDivision", url, token=lambda: 1 / 0)

    async def test_token_name_and_inbox_prefix(self):
        server = Server(self, "authorization { token: secret }")
        await self.assert_logs_in(server.url.replace("//", "//secret@"))
        relay = Relay(self, server.url)
        options = {"token": "secret", "name": "billing", "inbox_prefix": "own.inbox"}
        with cleatkv.sync.connect(relay.url, **options) as client:
            client.bucket("b", create=True).view().close()
        async with cleatkv.connect(relay.url, **options) as client:
            await (await (await client.bucket("b")).view()).close()
            self.assertTrue(client.nc.new_inbox().startswith("own.inbox."))
        self.assertEqual(relay.sent.count(b'"name": "billing"'), relay.connections)
        self.assertNotIn(b"_INBOX", relay.sent)

    async def test_nkey(self):
        user = key_pair(nkeys.PREFIX_BYTE_USER)
        url = Server(self, f"authorization {{ users: [{{ nkey: {user.public_key.decode()} }}] }}").url
        await self.assert_logs_in(url, nkeys_seed_str=user.seed.decode())
        await self.assert_logs_in(url, nkeys_seed=self.file(user.seed.decode() + "\n"))
        await self.assert_refused(cleatkv.Error, "FileNotFound", url, nkeys_seed=str(self.dir / "missing"))

    async def test_jwt(self):
        prefixes = nkeys.PREFIX_BYTE_OPERATOR, *[nkeys.PREFIX_BYTE_ACCOUNT] * 2, nkeys.PREFIX_BYTE_USER
        operator, system, account, user = map(key_pair, prefixes)
        accounts = ", ".join(f'{a.public_key.decode()}: "{jwt(operator, a, "account")}"' for a in (system, account))
        config = f'operator: "{jwt(operator, operator, "operator")}"\nsystem_account: {system.public_key.decode()}\n'
        url = Server(self, f"{config}resolver: MEMORY\nresolver_preload {{ {accounts} }}").url
        token, seed = jwt(account, user, "user"), user.seed.decode()
        text = f"-----BEGIN NATS USER JWT-----\n{token}\n------END NATS USER JWT------\n\n"
        text += f"-----BEGIN USER NKEY SEED-----\n{seed}\n------END USER NKEY SEED------\n"
        for credentials in self.file(text), RawCredentials(text), (self.file(token), self.file(seed)):
            await self.assert_logs_in(url, user_credentials=credentials)
        callbacks = {"user_jwt_cb": token.encode, "signature_cb": lambda n: base64.b64encode(user.sign(n.encode()))}
        await self.assert_logs_in(url, **callbacks)

    def certificate(self):
        """Return the settings of a server, and the context of its clients."""
        command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key -out cert -days 1"
        names = "-subj /CN=kv -addext subjectAltName=DNS:localhost -addext keyUsage=digitalSignature,keyCertSign"
        subprocess.run(f"{command} {names}".split(), cwd=self.dir, check=True, capture_output=True)
        files = f'cert_file: "{self.dir}/cert", key_file: "{self.dir}/key", timeout: 30'
        return files, ssl.create_default_context(cafile=self.dir / "cert")

    async def test_tls(self):
        files, context = self.certificate()
        url = Server(self, f"tls {{ {files} }}").url
        await self.assert_logs_in(url, tls=context, tls_hostname="localhost")
        await self.assert_logs_in(url.replace("nats://127.0.0.1", "tls://localhost"), tls=context)
        await self.assert_refused(cleatkv.Error, "certificate verify failed", url, tls=context)
        await self.assert_refused(cleatkv.Error, "certificate verify failed", url)
        first = Server(self, f"tls {{ {files}, handshake_first: true }}").url
        await self.assert_logs_in(first, tls=context, tls_hostname="localhost", tls_handshake_first=True)

    async def test_password_is_not_sent_without_the_tls_that_was_asked_for(self):
        relay = Relay(self)
        await self.assert_refused(cleatkv.Error, "does not offer", relay.url, tls=ssl.create_default_context(), **ADMIN)
        await self.assert_refused(cleatkv.Error, "does not offer", f"tls://{relay.url}", **ADMIN)
        self.assertEqual(relay.sent, b"")

    async def test_websockets(self):
        files, context = self.certificate()
        value = hashlib.shake_128().digest(900_000)
        for scheme, tls, options in ("ws", "no_tls: true", {}), ("wss", f"tls {{ {files} }}", {"tls": context}):
            server = Server(self, f"websocket {{ host: 127.0.0.1, port: -1, {tls} }}")
            relay = Relay(self, f"nats://{server.address('websocket')}")
            url = f"{scheme}://localhost:{relay.port}"
            with cleatkv.sync.connect(url, **options) as client:
                client.bucket("b", create=True).put_many({"large": value, "medium": value[:200]})
            async with cleatkv.connect(url, error_cb=ignore, **options) as client:
                b = await client.bucket("b")
                relay.reset()
                self.assertEqual([await b.get("large"), await b.get("medium")], [value, value[:200]])
                client._link.socket.write(b"UNKNOWN\r\n")  # nats-py closes for good after such an error.
                self.assertEqual(await b.get("medium"), value[:200])

    def test_bad_arguments(self):
        for connect in cleatkv.connect, cleatkv.sync.connect:
            for url in "", "a,,b", "redis://host", "user:secret@host:port", "nats://user:secret@":
                with self.assertRaises(ValueError) as raised:
                    connect(url)
                self.assertNotIn("secret", str(raised.exception))
            for options in {"pasword": ""}, {"tls": True}, {"error_cb": print}:
                self.assertRaises(TypeError, connect, "localhost", **options)
            self.assertRaises(ValueError, connect, "localhost", inbox_prefix="a b")


class ReconnectTest(ServerTest):
    async def connect(self, *relays, **options):
        options = {"timeout": 30, "dont_randomize": True, "error_cb": ignore} | ADMIN | options
        return await self.enterAsyncContext(cleatkv.connect([relay.url for relay in relays], **options))

    async def test_callbacks_cannot_end_reconnecting(self):
        relay, called = Relay(self), []

        def callback(name):
            async def call(*_):
                called.append(name)
                if name != "closed":
                    raise PermissionError

            return call

        names = "error", "disconnected", "reconnected", "closed"
        with self.assertLogs("cleatkv"):
            client = await self.connect(relay, **{f"{name}_cb": callback(name) for name in names})
            relay.reset()
            await until(lambda: "reconnected" in called)
            await client.bucket("py")
            await client.close()
        self.assertEqual(called, ["disconnected", "error", "reconnected", "disconnected", "closed"])

    async def test_neither_a_full_pool_nor_a_stuck_lookup_blocks_it(self):
        relay, end = Relay(self), threading.Event()
        self.addCleanup(end.set)
        relay.url = f"localhost:{relay.port}"
        client = await self.connect(relay)
        b, subscription = await client.bucket("py"), await client.nc.subscribe("lookup")
        loop = asyncio.get_running_loop()
        loop.set_default_executor(ThreadPoolExecutor(1))
        loop.run_in_executor(None, end.wait)
        with mock.patch("socket.getaddrinfo", lambda *_, **__: end.wait() and []):
            relay.reset()
            await until(lambda: client.nc.stats["reconnects"] and client.nc.is_connected)
            await b.get("k")
            await client.nc.publish("lookup")
            await subscription.next_msg(30)

    async def test_any_error_of_the_system_is_retried(self):
        relay = Relay(self)
        b = await (await self.connect(relay)).bucket("py")
        for target, error in (
            ("socket.socket.connect", PermissionError(1, "")),
            ("threading.Thread.start", RuntimeError),
        ):
            with mock.patch(target, side_effect=error) as failing:
                relay.reset()
                await until(lambda failing=failing: failing.call_count > 1)
            await b.get("k")

    async def test_it_backs_off_with_jitter(self):
        with socket.create_server(("127.0.0.1", 0)) as listener:
            attempts = []

            def refuse():
                while client := listener.accept()[0]:
                    attempts.append(time.monotonic())
                    client.close()
                    if len(attempts) == 5:
                        return

            threading.Thread(target=refuse, daemon=True).start()
            opening = asyncio.ensure_future(cleatkv.connect(f"127.0.0.1:{listener.getsockname()[1]}", error_cb=ignore))
            await until(lambda: len(attempts) == 5)
            opening.cancel()
        self.assertGreater(attempts[-1] - attempts[0], 1.4)
        pauses = {backoff(1000) for _ in range(10)}
        self.assertTrue(len(pauses) == 10 and max(pauses) <= BACKOFF_MAX)

    async def test_core_nats_leaves_a_hung_server(self):
        first, second = Relay(self), Relay(self)
        second.hung = True
        nc = (await self.connect(first, second)).nc
        self.assertEqual((nc.is_connected, nc.connected_url.port, nc.max_payload), (True, first.port, 1 << 20))
        subscription = await nc.subscribe("news")
        first.hung, second.hung = True, False
        await until(lambda: nc.connected_url and nc.connected_url.port == second.port)
        await nc.publish("news", b"moved")
        self.assertEqual((await subscription.next_msg(30)).data, b"moved")
        self.assertEqual((await nc.jetstream(timeout=30).stream_info("KV_py")).config.name, "KV_py")

    async def test_close_delivers_or_raises(self):
        relay = Relay(self)
        client = await self.connect(relay)
        for _ in range(5000):
            await client.nc.publish("events", bytes(1000))
        await client.close()
        self.assertEqual(relay.sent.count(b"PUB events"), 5000)

        client = await cleatkv.connect(relay.url, timeout=2, error_cb=ignore, **ADMIN)
        await client.nc.flush()
        relay.hung = True
        await client.nc.publish("events")
        with self.assertRaises(OutcomeUnknown):
            await client.close()
        self.assertTrue(client.nc.is_closed)

    async def test_messages_that_a_reconnect_may_have_lost_are_reported(self):
        for closing in True, False:
            relay, errors = Relay(self), []

            async def note(error, errors=errors):
                errors.append(type(error))

            client = await cleatkv.connect(relay.url, timeout=30, error_cb=note, **ADMIN)
            await client.nc.flush()
            relay.hung = True
            await client.nc.publish("events")
            await asyncio.sleep(0.05)
            relay.reset()
            relay.hung = False
            if closing:
                with self.assertRaises(OutcomeUnknown):
                    await client.close()
            else:
                await until(lambda nc=client.nc: nc.stats["reconnects"] and nc.is_connected)
                await client.nc.publish("events")
                await client.nc.flush()
                await client.close()
            self.assertIn(OutcomeUnknown, errors)

    async def test_drain_closes_the_client(self):
        for used in False, True:
            client = await self.connect(Relay(self))
            b = await client.bucket("py")
            if used:
                await client.nc.publish("events")
            await client.nc.drain()
            with self.assertRaisesRegex(cleatkv.Error, "closed"):
                await b.get("k")

    async def test_write_is_not_kept_for_the_next_server(self):
        relay = Relay(self)
        client = await self.connect(relay)
        b = await client.bucket("py")
        relay.hung = True
        relay.reset()
        await until(lambda: not client.nc.is_connected)
        with self.assertRaises(Timeout):
            await b.put("late", "v", timeout=0.2)
        relay.hung = False
        self.assertIsNone(await b.get("late"))


class ContextTest(unittest.TestCase):
    """An asyncio connection works only in its process, and on its loop."""

    def setUp(self):
        runner = self.enterContext(asyncio.Runner())
        self.loop = runner.get_loop()
        self.run_here = self.loop.run_until_complete
        self.client = self.run_here(cleatkv.connect(os.environ["NATS_URL"], **ADMIN))
        self.addCleanup(lambda: self.run_here(self.client.close()))
        self.b = self.run_here(self.client.bucket("py"))
        self.nc = self.run_here(nats.connect(os.environ["NATS_URL"], **ADMIN))
        self.addCleanup(lambda: self.run_here(self.nc.close()))

    async def assert_all_refuse(self, text):
        async def block(opening):
            async with opening:
                pass

        b, nc = self.b, self.nc
        for call in (
            lambda: b.get("k"),
            lambda: b.put("k", ""),
            lambda: b.update(lambda tx: tx.get("k")),
            lambda: b.view(),
            lambda: b.watch(),
            lambda: block(b.lock("k")),
            lambda: self.client.bucket("py"),
            lambda: self.client.nc.publish("k"),
            lambda: cleatkv.Client(nc).bucket("py"),
            lambda: block(cleat_lock.lock(nc, "py", "k", ttl=LONG)),
            lambda: cleat_lock.update(nc, "py", lambda tx: tx.get("k")),
        ):
            with self.assertRaisesRegex(WrongContext, text):
                await call()

    def test_other_loop(self):
        with ThreadPoolExecutor(1) as pool:
            pool.submit(asyncio.run, self.assert_all_refuse("another event loop")).result(30)

    def test_child_that_runs_the_parents_loop_takes_no_reply(self):
        view = self.run_here(self.b.view("forked"))
        if not (pid := os.fork()):
            try:
                self.assertRaises(WrongContext, view.get, "forked")
                self.run_here(self.assert_all_refuse("fork"))
                self.run_here(asyncio.sleep(1))
                self.run_here(self.client.close())
                os._exit(0)
            finally:
                os._exit(1)
        while not (ended := os.waitpid(pid, os.WNOHANG))[0]:
            task = self.loop.create_task(self.b.increment("forked"))
            self.run_here(asyncio.sleep(0))
            time.sleep(0.02)  # The child would read the reply meanwhile.
            self.run_here(task)
        self.assertEqual((ended[1], self.client.nc.stats["reconnects"]), (0, 0))


class BatchingTest(unittest.IsolatedAsyncioTestCase):
    async def test_tasks_that_are_woken_together_write_together(self):
        async def task():
            await b.get("k")
            await b.put("k", "v")

        async with cleatkv.connect(os.environ["NATS_URL"], **ADMIN, timeout=30) as client:
            b, connection = await client.bucket(uuid.uuid4().hex, create=True), client._link.socket
            tasks = asyncio.gather(*(task() for _ in range(10)))
            await asyncio.sleep(0)
            connection.write(b"")
            with connection.line.socket.dup() as peer:  # The loop is blocked until all replies have arrived.
                wait_until(
                    lambda: select([peer], [], [], 0)[0] and peer.recv(9999, socket.MSG_PEEK).count(b"MSG ") == 10
                )
            with mock.patch.object(connection.wire, "seal", wraps=connection.wire.seal) as seal:
                await tasks
            self.assertIn(10, [call.args[0].count(b"PUB $KV.") for call in seal.call_args_list])
