"""What is particular to cleatkv.sync: threads, forks, signals, idle sockets and gevent."""

import os
import signal
import subprocess
import sys
import threading
import time
import unittest
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from unittest import mock

from relay import Relay, wait_until
from support import LONG

import cleatkv
import cleatkv.sync
from cleatkv import _pool
from cleatkv._blocking import run

PROLOGUE = """
import os, sys, time, cleatkv.sync
b = cleatkv.sync.connect(os.environ["NATS_URL"], user="app", password="pw", timeout=30).bucket(sys.argv[1])
"""


class TimeLimit(Exception):
    """Like Celery's SoftTimeLimitExceeded."""


@contextmanager
def alarm(seconds, error):
    def interrupt(*_):
        raise error

    earlier = signal.signal(signal.SIGALRM, interrupt)
    try:
        signal.setitimer(signal.ITIMER_REAL, seconds)
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, earlier)


class SyncTest(unittest.TestCase):
    def setUp(self):
        self.relay, self.name = Relay(self), uuid.uuid4().hex
        self.client = self.connect(self.relay.url)
        self.b = self.client.bucket(self.name, create=True)

    def connect(self, *urls):
        return self.enterContext(
            cleatkv.sync.connect(urls, user="admin", password="pw", timeout=30, dont_randomize=True)
        )

    def program(self, text):
        command = [sys.executable, "-c", PROLOGUE + text, self.name]
        process = self.enterContext(
            subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        )
        self.addCleanup(process.kill)
        return process

    def test_it_has_every_call(self):
        for name in "Client", "Bucket", "Transaction", "Lock", "View", "Watch", "Registration":
            calls = {call for call in dir(getattr(cleatkv, name)) if not call.startswith("_")}
            self.assertEqual(calls - set(dir(getattr(cleatkv.sync, name))), set(), name)

    def test_async_function_is_refused(self):
        async def work(*_):
            pass

        self.assertRaisesRegex(TypeError, "async", self.b.update, work)
        self.assertRaisesRegex(TypeError, "async", self.b.get_or_set, "k", work)

    def test_threads_share_a_lock(self):
        def count(_):
            with self.b.lock("lock", ttl=LONG) as held:
                held.put("n", str(int(self.b.get("n") or 0) + 1))

        with ThreadPoolExecutor(8) as pool:
            list(pool.map(count, range(40)))
        self.assertEqual(self.b.get("n"), b"40")

    def test_view_shows_no_part_of_a_transaction_to_another_thread(self):
        writer = self.program("""
for number in range(1, 11):
    b.put_many({str(i): str(number) for i in range(1000)})
""")
        self.addCleanup(sys.setswitchinterval, sys.getswitchinterval())
        sys.setswitchinterval(1e-5)
        with self.connect(os.environ["NATS_URL"]).bucket(self.name).view() as view:
            while (first := int(view.get("0") or 0)) < 10 and not writer.poll():
                self.assertLessEqual(first, int(view.get("999") or 0))
        self.assertEqual(first, 10)

    def test_lock_is_renewed_and_its_loss_is_reported(self):
        with self.assertRaises(cleatkv.Lost), self.b.lock("lock", ttl=3) as held, self.b.lease(3) as lease:
            time.sleep(3.2)
            held.check()
            lease.check()
            self.b.delete("lock")
            wait_until(lambda: not held.held)
            self.assertRaises(cleatkv.Lost, held.put, "k", "v")

    def test_exception_of_a_signal_reaches_the_caller(self):
        self.b.put_many({"a": "a", "b": "b"})

        def wait_for_lock():
            with self.b.lock("lock", ttl=LONG):
                pass

        for error in TimeLimit, TimeoutError, KeyboardInterrupt:
            self.b = self.connect(self.relay.url).bucket(self.name)  # It has one socket.
            for call in lambda: self.b.get("a"), lambda: self.b.put("a", "a"):
                self.relay.hung, connections = True, self.relay.connections
                with self.assertRaises(error) as raised, alarm(0.05, error):
                    call()
                self.assertIs(type(raised.exception), error)
                self.relay.hung = False
                self.assertEqual(self.b.get("b"), b"b")
                self.assertGreater(self.relay.connections, connections)  # The socket may have lost a part of a message.
            with self.b.lock("lock", ttl=LONG), self.assertRaises(error), alarm(0.2, error):
                wait_for_lock()

    def test_interrupts_at_any_moment_leave_it_usable(self):
        self.b.put_many({"a": bytes(100_000), "b": "b"})
        for step in range(1, 100):
            with self.assertRaises(TimeLimit), alarm(step * 20e-6, TimeLimit):
                while True:
                    self.b.get("a")
            self.assertEqual(self.b.get("b"), b"b")

    def test_ctrl_c_withdraws_a_waiter(self):
        def waiting():
            with cleatkv.sync.connect(os.environ["NATS_URL"], user="admin", password="pw") as client:
                core = client.bucket(self.name)._async._core
                return run(core.ask(f"CLEAT.LOCK.LIST.{self.name}.>", {}, 30))["locks"][0].get("waiting")

        with self.b.lock("lock", ttl=LONG):
            waiter = self.program(f"""
import signal
signal.signal(signal.SIGINT, signal.default_int_handler)
with b.lock("lock", ttl={LONG}):
    pass
""")
            wait_until(waiting)
            waiter.send_signal(signal.SIGINT)
            self.assertIn("KeyboardInterrupt", waiter.communicate(timeout=30)[0])
        with self.b.lock("lock", timeout=10):
            pass

    def test_write_after_an_idle_socket_has_died(self):
        spare = Relay(self)
        spare.hung = True
        b = self.connect(self.relay.url, spare.url).bucket(self.name)
        self.relay.reset()
        time.sleep(0.05)
        self.assertEqual(b.increment("n"), 1)
        self.relay.hung, spare.hung = True, False
        time.sleep(_pool.PING_AFTER + 0.1)
        self.assertEqual(b.increment("n"), 2)

    def test_stopping_server_waits_only_for_the_inbox_of_a_write(self):
        relay, unsubscribed = self.relay, b"UNSUB 0\r\nUNSUB 1\r\n"
        relay.hung = True
        with ThreadPoolExecutor() as pool, suppress(cleatkv.OutcomeUnknown):
            write = pool.submit(self.b.put, "late", "v")
            wait_until(lambda: b".late " in relay.sent)
            relay.half_close()
            relay.hung = False
            write.result()
        self.assertNotIn(unsubscribed, relay.sent)

        sockets = self.b._async._core.link._sockets()
        for channel in [sockets.take(time.monotonic() + 30) for _ in range(3)]:
            sockets.give_back(channel)
        relay.half_close()
        time.sleep(0.05)
        self.b.put("k", "v")
        wait_until(lambda: relay.sent.count(unsubscribed) == 3)

    def test_short_timeouts_do_not_keep_it_on_a_hung_server(self):
        spare = Relay(self)
        spare.hung = True
        b = self.connect(self.relay.url, spare.url).bucket(self.name)
        self.relay.hung, spare.hung = True, False

        def served():
            try:
                return b.get("k", timeout=0.3) is None
            except cleatkv.Timeout:
                return False

        wait_until(served)

    def test_ephemeral_keys_are_refused(self):
        command = [
            os.environ["CLEAT"],
            "kv",
            "add",
            f"e{self.name}",
            "--ephemeral",
            "members.*",
            "--ephemeral",
            "hosts.>",
        ]
        subprocess.run([*command, "--user", "admin", "--password", "pw"], check=True, capture_output=True)
        b = self.client.bucket(f"e{self.name}")
        with b.lock("lock") as held:
            for write in b.put, b.create, held.put, lambda key, value: b.update(lambda tx: tx.put(key, value)):
                self.assertRaisesRegex(cleatkv.Unsupported, "use register", write, "members.a", "")
        self.assertRaises(cleatkv.Unsupported, b.put_many, {"hosts.a.b": ""})
        self.assertRaises(cleatkv.Unsupported, b.increment, "members.a")
        b.put("members.a.b", "")
        b.delete("members.a")
        with b.register("members.a", "v", ttl=LONG):
            self.assertEqual(b.get("members.a"), b"v")
        self.assertIsNone(b.get("members.a"))

    def test_close_ends_views_and_watches(self):
        threads = threading.active_count()
        client = self.connect(os.environ["NATS_URL"])
        b = client.bucket(self.name)
        view, watch = b.view(), b.watch()
        with ThreadPoolExecutor(2) as pool:
            readers = pool.submit(list, view), pool.submit(list, watch)
            client.close()
            self.assertEqual([len(reader.result(30)) for reader in readers], [1, 0])
        self.assertRaisesRegex(cleatkv.Error, "closed", b.get, "k")
        wait_until(lambda: threading.active_count() <= threads)

    def test_fork(self):
        child = self.program("""
view, watch = b.view("flag"), b.watch("flag")
with b.register("member", "v", ttl=3600), b.lease(3600) as lease, b.lock("lock", ttl=3600) as held:
    b.put("leased", "v", lease=lease)
    if not os.fork():
        assert not held.held
        b.put("flag", "child")
        assert view.get("flag") == next(watch).value == b"child"
        sys.exit()
    assert os.wait()[1] == 0 and held.held
    assert next(watch).value == b"child"
    print(sorted(b.get_many(["member", "leased", "lock"])))
""")
        self.assertEqual(child.communicate(timeout=60)[0].splitlines()[-1], "['leased', 'lock', 'member']")

    def test_fork_without_hooks(self):
        """uWSGI forks in C."""
        self.b.get("k")
        with mock.patch("os.getpid", return_value=1):
            self.b.get("k")
        self.assertEqual(self.relay.connections, 2)

    def test_gevent_that_patches_after_the_connect(self):
        child = self.program("""
import warnings
warnings.simplefilter("ignore")
from gevent import monkey
monkey.patch_all()
import gevent

def count():
    with b.lock("lock", ttl=3600) as held:
        number = int(b.get("n") or 0)
        time.sleep(0.001)
        held.put("n", str(number + 1))
    b.update(lambda tx: tx.add("m"))

if not os.fork():
    with b.view("*") as view:
        gevent.joinall([gevent.spawn(count) for _ in range(30)], raise_error=True)
        print(next(dict(s) for s in view if s.get("m") == b"30"))
    sys.exit()
os.wait()
""")
        self.assertIn("'n': b'30'", child.communicate(timeout=60)[0])
