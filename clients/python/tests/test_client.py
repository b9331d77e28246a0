"""The package cleatkv on one server. test/clients has the faults of a cluster."""

import asyncio
import os
import socket
import time
import uuid
from datetime import timedelta
from typing import Any

from relay import Relay
from support import LONG, ServerTest

import cleatkv
from cleatkv import Bucket, Conflict, Denied, Lost, NotFound, OutcomeUnknown, Timeout, Unsupported


async def until(condition: Any) -> None:
    async with asyncio.timeout(30):
        while not condition():
            await asyncio.sleep(0.02)


async def ignore(_: Exception) -> None:
    pass


class ClientTest(ServerTest):
    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.name = uuid.uuid4().hex
        self.admin = await self.client("admin")
        self.b = await self.admin.bucket(self.name, create=True)

    async def client(self, user: str, server: str = "NATS_URL") -> cleatkv.Client:
        client = await cleatkv.connect(os.environ[server], user=user, password="pw", timeout=30, error_cb=ignore)
        self.addAsyncCleanup(client.close)
        return client

    async def bucket(self, user: str) -> Bucket:
        return await (await self.client(user)).bucket(self.name)

    async def relayed(self, relay: Relay, user: str = "admin", **options: Any) -> Bucket:
        client = await cleatkv.connect(relay.url, user=user, password="pw", error_cb=ignore, **options)
        self.addAsyncCleanup(client.close)
        return await client.bucket(self.name)

    async def headers(self, key: str) -> dict[str, str]:
        subject = f"$JS.API.DIRECT.GET.KV_{self.name}.$KV.{self.name}.{key}"
        return (await self.nc.request(subject, b"", timeout=10)).headers or {}

    async def edit(self, **changes: Any) -> None:
        js = self.admin.nc.jetstream(timeout=30)
        await js.update_stream((await js.stream_info(f"KV_{self.name}")).config.evolve(**changes))


class KeyTest(ClientTest):
    async def test_writes_and_conditions(self) -> None:
        b = self.b
        self.assertIsNone(await b.get("k"))
        first = await b.create("k", "grüß")
        self.assertEqual(await b.entry("k"), cleatkv.Entry("k", "grüß".encode(), first))
        second = await b.put("k", json=None, revision=first)
        for stale in b.create("k", ""), b.put("k", "", revision=first), b.delete("k", revision=first):
            with self.assertRaises(Conflict):
                await stale
        self.assertEqual(await b.get("k"), b"null")
        await b.delete("k", revision=second)
        self.assertIsNone(await b.entry("k"))
        await b.create("k", b"")
        self.assertEqual(await b.get("k"), b"")
        await b.purge("k", ttl=60)
        self.assertIsNone(await b.get("k"))

    async def test_bad_input_is_not_sent(self) -> None:
        relay = Relay(self)
        b = await self.relayed(relay)
        sent = relay.requests()
        for key in "", "a b", "a.", "a.*", "k\n", "ü", "a" * 4100:
            for call in b.get(key), b.put(key, ""), b.touch(key), b.increment(key), b.delete(key):
                with self.assertRaises(ValueError):
                    await call
        for ttl in 0, -1, 1.5, True, float("inf"), float("nan"), timedelta(milliseconds=10):
            with self.assertRaises(ValueError):
                await b.put("k", "", ttl=ttl)
        for bad in {}, {"value": 5}, {"value": "", "json": 1}, {"value": "", "expires": 1}:
            with self.assertRaises(TypeError):
                await b.put("k", **bad)
        with self.assertRaises(ValueError):
            b.view("web*")
        with self.assertRaises(TypeError):
            cleatkv.connect("localhost", pasword="")
        with self.assertRaisesRegex(cleatkv.Error, "max_payload"):
            await b.put("k", bytes(self.admin.nc.max_payload), ttl=5)
        for call in b.put("k", "", revision=None), b.delete("k", revision=None), b.purge("k", revision=None):
            with self.assertRaisesRegex(TypeError, "call create"):
                await call
        with self.assertRaisesRegex(ValueError, r"cleatkv\.key\(\)"):
            await b.get("user:42")
        self.assertEqual(relay.requests(), sent)
        await b.put("a" * 3072, "longest")
        self.assertEqual(await b.touch("a" * 3072), b"longest")

    async def test_touch(self) -> None:
        relay = Relay(self)
        b = await self.relayed(relay)
        revision = await b.put("s", "ada", ttl=timedelta(hours=1))
        sent, began = relay.requests(), time.monotonic()
        self.assertEqual(await asyncio.gather(*(b.touch("s") for _ in range(50))), [b"ada"] * 50)
        self.assertEqual(relay.requests() - sent, 50)
        self.assertLessEqual((await b.entry("s")).revision, revision + 1 + time.monotonic() - began)
        self.assertEqual(await b.touch("s", ttl=1), b"ada")
        await asyncio.sleep(1.2)
        self.assertEqual([await b.touch("s"), await b.touch("s", ttl=5), await b.get("s")], [None] * 3)

    async def test_counters_keep_their_lifetime(self) -> None:
        b = self.b
        self.assertEqual([await b.increment("n", ttl=LONG), await b.increment("n", -3)], [1, -2])
        async with b.lease(LONG) as lease:
            await b.update(lambda tx: self.putting(tx, "leased", lease))
            sums = await b.update(lambda tx: asyncio.gather(tx.add("n", 5), tx.add("n", 5), tx.add("leased")))
            self.assertEqual((max(sums[:2]), sums[2]), (8, 2))
            self.assertIn("Nats-TTL", await self.headers("n"))
        self.assertIsNone(await b.get("leased"))
        await b.put("text", "1_000")
        await b.put("full", str(2**63 - 1))
        async with b.lock("lock", value="1", ttl=LONG):
            for key, cause in ("text", "integer"), ("full", "overflow"), ("lock", "lock"):
                for add in b.increment(key), b.update(lambda tx, key=key: tx.add(key)):
                    with self.assertRaisesRegex(cleatkv.Error, f": .*{cause}"):
                        await add

    async def test_unawaited_add_commits_nothing(self) -> None:
        async def pay(tx: cleatkv.Transaction) -> None:
            tx.put("order", "done")
            self.addCleanup(tx.add("paid", 30).close)

        with self.assertRaisesRegex(ValueError, "without awaiting tx.add"):
            await self.b.update(pay)
        self.assertIsNone(await self.b.get("order"))

    async def putting(self, tx: cleatkv.Transaction, key: str, lease: cleatkv.Lease) -> None:
        tx.put(key, json=1, lease=lease)

    async def test_conflict_of_a_put_does_not_repeat_a_transaction(self) -> None:
        await self.b.put("k", "")
        with self.assertRaises(Conflict):
            await self.b.update(lambda _: self.b.create("k", ""))

    async def test_range_has_several_pages(self) -> None:
        keys = [f"r.{i:03}" for i in range(200)]
        await asyncio.gather(*(self.b.put(key, key * 200) for key in [*keys, "other"]))
        await self.b.delete(keys.pop())
        found = [(entry.key, entry.string()) async for entry in self.b.range("r.*", after="r.009")]
        self.assertEqual(found, [(key, key * 200) for key in keys[10:]])
        self.assertEqual([entry async for entry in self.b.range("none.>")], [])


class BucketTest(ClientTest):
    async def test_edited_and_deleted(self) -> None:
        await self.b.put("k", "v")
        await self.edit(max_msgs_per_subject=5, allow_direct=False)
        self.assertEqual(await self.b.get("k"), b"v")
        again = await (await self.client("reader")).bucket(self.name, create=True)
        self.assertEqual(await again.get("k"), b"v")
        await self.admin.nc.jetstream(timeout=30).delete_stream(f"KV_{self.name}")
        b = self.b
        for call in b.get("k"), b.put("k", ""), b.touch("k"), b.increment("k"), b.update(lambda tx: tx.add("k")):
            with self.assertRaises(NotFound):
                await call

    async def test_bucket_without_ttls_names_the_command(self) -> None:
        b = await self.admin.bucket("py")
        for call in b.put("t", "", ttl=5), b.increment("t", ttl=5), b.update(lambda tx: tx.add("t", ttl=5)):
            with self.assertRaisesRegex(Unsupported, "cleat kv edit py --marker-ttl 1s"):
                await call

    async def test_denials(self) -> None:
        reader, writer, denied = [await self.bucket(user) for user in ("reader", "writer", "denied")]
        calls = [reader.put("k", ""), reader.touch("k"), reader.register("k", ""), writer.get("k"), writer.view()]
        calls += [denied.put("forbidden", ""), denied.touch("k"), denied.increment("k")]
        for call in calls:
            with self.assertRaises(Denied):
                await call
        results = await asyncio.gather(
            *(denied.put(key, "") for key in ("forbidden", "FORBIDDEN", "forbidden")), return_exceptions=True
        )
        self.assertEqual([type(result) for result in results], [Denied, int, Denied])

    async def test_domain_and_mirror(self) -> None:
        leaf = await self.client("admin", "LEAF_URL")
        remote = await leaf.bucket(self.name, domain="hub")
        await remote.put("k", "1", ttl=LONG)
        self.assertEqual([await remote.increment("k"), await remote.touch("k")], [2, b"2"])
        async with remote.view() as view:
            self.assertEqual(view.get("k"), b"2")
        await self.admin.nc.jetstream(timeout=30).add_stream(
            name=f"KV_m{self.name}", mirror={"name": f"KV_{self.name}"}, max_msgs_per_subject=1, allow_direct=True
        )
        mirror = await self.admin.bucket(f"m{self.name}")
        async with mirror.view() as view:
            await until(lambda: view.get("k") == b"2")
        self.assertEqual(await mirror.get("k"), b"2")
        with self.assertRaisesRegex(Unsupported, "origin"):
            await mirror.put("k", "")


class ConnectionTest(ClientTest):
    async def test_first_connect(self) -> None:
        with self.assertRaises(Denied):
            await cleatkv.connect(os.environ["NATS_URL"], user="app", password="wrong", timeout=30)
        with socket.create_server(("127.0.0.1", 0)) as listener:
            silent = f"127.0.0.1:{listener.getsockname()[1]}"
            with self.assertRaises(Timeout):
                await cleatkv.connect(silent, timeout=0.3)
            urls = [silent] * 20 + [os.environ["NATS_URL"].replace("127.0.0.1", "app:pw@localhost")]
            async with cleatkv.connect(urls, dont_randomize=True) as client:
                b = await client.bucket(self.name)
        with self.assertRaisesRegex(cleatkv.Error, "closed") as raised:
            await b.put("k", "")
        self.assertNotIsInstance(raised.exception, OutcomeUnknown)

    async def test_existing_connection_stays_open(self) -> None:
        async with cleatkv.Client(self.nc) as client:
            b = await client.bucket(self.name)
            view = await b.view()
            await b.put("k", "v")
        await until(lambda: "ended" in str(view.error))
        self.assertIn("Nats-Sequence", await self.headers("k"))

    async def test_unconfirmed_writes_are_sent_once(self) -> None:
        nc, sent = self.nc, []
        b = await (await self.enterAsyncContext(cleatkv.Client(nc))).bucket(self.name)
        await b.put("n", "0", ttl=LONG)
        publish = nc.publish

        async def without_reply(subject: str, payload: bytes, reply: str, headers: Any) -> None:
            sent.append(subject)
            await publish(subject, payload, "lost", headers)

        nc.publish = without_reply
        for write in b.put("k", "", timeout=0.3), b.increment("n", timeout=0.3), b.touch("n", ttl=60, timeout=0.3):
            sent.clear()
            with self.assertRaises(OutcomeUnknown):
                await write
            self.assertEqual(len(sent), 1)
        with self.assertRaises(Timeout):
            await b.touch("n", timeout=0.3)
        nc.publish = publish
        with self.assertRaises(Conflict) as raised:
            async with b.lock("lock", ttl=LONG):
                nc.publish = without_reply
                await asyncio.gather(b.put("k", "", timeout=0.3), return_exceptions=True)
                nc.publish = publish
                await b.create("n", "")
        self.assertIsInstance(raised.exception, OutcomeUnknown)
        self.assertEqual(await b.get("n"), b"1")


class HoldTest(ClientTest):
    async def test_election(self) -> None:
        leaders = self.b.observe("leader")
        self.assertIsNone(await anext(leaders))
        async with self.b.lock("leader", value="a", ttl=timedelta(hours=1)) as held:
            self.assertEqual(await anext(leaders), cleatkv.Leader("a", held.token))
            with self.assertRaises(Conflict):
                async with self.b.try_lock("leader"):
                    pass
        self.assertIsNone(await anext(leaders))
        await leaders.aclose()

    async def revoke(self, lease: str) -> None:
        await self.nc.request(f"$JS.API.CLEAT.LEASE.REVOKE.{self.name}.{lease}", b"{}", timeout=10)

    async def test_lost_lease_cancels_its_block(self) -> None:
        with self.assertRaisesRegex(Lost, "no longer held"):
            async with self.b.lease(10) as lease:
                await self.b.put("k", "", lease=lease)
                await self.revoke(lease.id)
                await asyncio.sleep(30)
        with self.assertRaises(Lost):
            await self.b.put("k", "", lease=lease)
        self.assertIsNone(await self.b.get("k"))

    async def test_registration_returns_and_yields_to_a_later_one(self) -> None:
        async with self.b.view() as view:
            async with self.b.register("m", "old", ttl=4) as old:
                for lose in self.b.delete("m"), self.b.put("m", "other"), None:
                    revision = await (lose or self.b.put("x", ""))
                    if not lose:
                        await self.revoke((await self.headers("m"))["Cleat-Lease"])
                    await until(lambda r=revision: view.get("m") == b"old" and view.entry("m").revision > r)
                async with self.b.register("m", "new", ttl=LONG):
                    await until(lambda: isinstance(old.error, Conflict))
                    self.assertEqual(await self.b.get("m"), b"new")
                await until(lambda: view.get("m") == b"old" and old.error is None)
            self.assertIsNone(await self.b.get("m"))

    async def test_snapshots_stay_and_iteration_ends(self) -> None:
        await self.b.put("k", "1")
        view = await self.b.view()
        updates = aiter(view)
        first = await anext(updates)
        revision = await self.b.put("k", "2")
        second = await anext(updates)
        self.assertEqual((dict(first), dict(second), second.revision), ({"k": b"1"}, {"k": b"2"}, revision))
        self.assertIsNone(view.error)
        rest = asyncio.ensure_future(anext(updates, None))
        await view.close()
        self.assertIsNone(await rest)
        self.assertIsNotNone(view.error)

    async def test_user_without_flow_control_stays_current(self) -> None:
        async with (await self.bucket("noflow")).view() as view:
            for _ in range(14):
                await self.b.put("k", bytes(250_000))
            await self.b.put("k", "newest")
            await until(lambda: view.get("k") == b"newest" and view.error is None)
