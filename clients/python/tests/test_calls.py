"""The calls that both clients have. Each test runs on asyncio and on cleatkv.sync."""

import asyncio
import inspect
import json
import math
import os
import re
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, suppress
from datetime import timedelta

from relay import Relay
from support import LONG, ServerTest
from test_client import ignore, until

import cleatkv
import cleatkv.sync
from cleatkv import Conflict, Denied, Event, Lost, OutcomeUnknown, Timeout, Unsupported
from cleatkv._gate import Gate
from cleatkv._transport import Lane


async def do(result):
    return await result if inspect.isawaitable(result) else result


async def following(items):
    async with asyncio.timeout(30):
        return await anext(items) if hasattr(items, "__anext__") else await asyncio.to_thread(next, items)


async def enter(stack, block):
    return await stack.enter_async_context(block) if hasattr(block, "__aenter__") else stack.enter_context(block)


class CallsTest(ServerTest):
    blocking = False

    async def asyncSetUp(self):
        await super().asyncSetUp()
        self.stack = await self.enterAsyncContext(AsyncExitStack())
        self.name, self.relay = uuid.uuid4().hex, Relay(self)
        self.admin = await self.login("admin")
        self.client = await self.connect(self.relay.url)
        self.b = await do(self.client.bucket(self.name, create=True))

    async def connect(self, url=None, user="admin", **options):
        options |= {"user": user, "password": "pw"} | ({} if self.blocking else {"error_cb": ignore})
        connect = cleatkv.sync.connect if self.blocking else cleatkv.connect
        return await self.enter(connect(url or os.environ["NATS_URL"], **{"timeout": 30} | options))

    async def other(self, user="admin"):
        return await do((await self.connect(user=user)).bucket(self.name))

    async def enter(self, block):
        return await enter(self.stack, block)

    def work(self, function):
        """Return a transaction's function for this client."""
        return function if self.blocking else lambda tx: do(function(tx))

    async def at_once(self, count, call):
        if not self.blocking:
            return await asyncio.gather(*(call(i) for i in range(count)))
        with ThreadPoolExecutor(min(count, 40)) as pool:
            return list(pool.map(call, range(count)))

    async def api(self, subject, request=None):
        reply = await self.admin.request(f"$JS.API.{subject}", json.dumps(request or {}).encode(), timeout=30)
        return json.loads(reply.data)

    async def config(self, name):
        return (await self.api(f"STREAM.INFO.KV_{name}"))["config"]

    async def assert_requests(self, count, call):
        before = self.relay.requests()
        result = await do(call())
        self.assertEqual(self.relay.requests() - before, count)
        return result

    def every_call(self, b, held):
        """Return a valid use of each call, which takes further options."""

        async def block(opening):
            async with AsyncExitStack() as stack:
                await enter(stack, opening)

        work = self.work(lambda tx: tx.put("k", "1"))
        return {
            "get": lambda **o: b.get("k", **o),
            "entry": lambda **o: b.entry("k", **o),
            "get_many": lambda **o: b.get_many(["k", "l"], **o),
            "get_or_set": lambda **o: b.get_or_set("k", lambda: "1", **o),
            "ttl": lambda **o: b.ttl("k", **o),
            "history": lambda **o: b.history("k", **o),
            "put": lambda **o: b.put("k", "1", **o),
            "put_many": lambda **o: b.put_many({"k": "1"}, **o),
            "create": lambda **o: b.create("k", "1", **o),
            "delete": lambda **o: b.delete("k", **o),
            "delete_matching": lambda **o: b.delete_matching("k", **o),
            "purge": lambda **o: b.purge("k", **o),
            "touch": lambda **o: b.touch("k", **o),
            "increment": lambda **o: b.increment("k", **o),
            "count": lambda **o: b.count("k", **o),
            "range": lambda **o: following(b.range(**o)),
            "observe": lambda **o: following(b.observe("k", **o)),
            "update": lambda **o: b.update(work, **o),
            "view": lambda **o: block(b.view(**o)),
            "watch": lambda **o: block(b.watch(**o)),
            "lock": lambda **o: block(b.lock("l", **o)),
            "try_lock": lambda **o: block(b.try_lock("l", **o)),
            "lease": lambda **o: block(b.lease(**o)),
            "register": lambda **o: block(b.register("k", "1", **o)),
            "held.put": lambda **o: held.put("k", "1", **o),
            "held.update": lambda **o: held.update(work, **o),
            "bucket": lambda **o: self.client.bucket(self.name, **o),
        }

    async def test_every_call_refuses_an_unknown_option_and_obeys_its_timeout(self):
        held = await self.enter(self.b.lock("held", ttl=LONG))
        calls = self.every_call(self.b, held)
        public = {name for name in dir(cleatkv.Bucket) if not name.startswith("_")}
        self.assertEqual(public, {name for name in calls if "." not in name} - {"bucket"})
        for name, call in calls.items():
            with self.subTest(name):
                with self.assertRaises(TypeError):
                    await do(call(expires=1))
                with self.assertRaises(ValueError):
                    await do(call(timeout=0))
        self.relay.hung = True
        self.addCleanup(setattr, self.relay, "hung", False)
        for name, call in calls.items():
            began = time.monotonic()
            with self.subTest(name), self.assertRaises((Timeout, OutcomeUnknown)):
                await do(call(timeout=timedelta(milliseconds=50)))
            self.assertLess(time.monotonic() - began, 2.5, name)  # The default is 30 s, and a hang takes 2.6 s.
        self.relay.hung = False

    async def test_every_write_applies_each_option(self):
        b = self.b
        held = await self.enter(b.lock("held", ttl=LONG))

        def transaction(update):
            return lambda key, **options: update(self.work(lambda tx: tx.put(key, **options)))

        puts = {"put": b.put, "fenced": held.put, "create": b.create}
        puts |= {"tx": transaction(b.update), "fenced-tx": transaction(held.update)}
        async with AsyncExitStack() as stack:
            lease = await enter(stack, b.lease(LONG))
            for name, put in puts.items():
                await do(put(f"ttl.{name}", json=[1], ttl=timedelta(minutes=5)))
                await do(put(f"lease.{name}", value="v", lease=lease))
                self.assertEqual(await do(b.get(f"ttl.{name}")), b"[1]")
            await do(b.put_many({"ttl.many": "v"}, ttl=300))
            await do(b.put_many({"lease.many": "v"}, lease=lease.id))
            self.assertEqual(len(await do(b.get_many(f"lease.{name}" for name in [*puts, "many"]))), 6)
            self.assertAlmostEqual(await do(b.ttl("lease.put")), LONG, delta=60)
        self.assertEqual(await do(b.get_many(f"lease.{name}" for name in [*puts, "many"])), {})
        await do(b.get_or_set("ttl.computed", lambda: "v", ttl=300))
        await do(b.increment("ttl.increment", ttl=300))
        await do(b.update(self.work(lambda tx: tx.add("ttl.add", 2, ttl=300))))
        await do(b.put("ttl.touch", "v"))
        await do(b.touch("ttl.touch", ttl=300))
        for name in *puts, "many", "computed", "increment", "add", "touch":
            self.assertAlmostEqual(await do(b.ttl(f"ttl.{name}")), 300, delta=60, msg=name)

        writes = [lambda key, put=put, **options: put(key, "v", **options) for put in (b.put, held.put)]
        for write in *writes, b.delete, b.purge:
            revision = await do(b.put("k", "old"))
            with self.assertRaises(Conflict):
                await do(write("k", revision=revision - 1))
            with self.assertRaises(TypeError):
                await do(write("k", revision=None))
            self.assertGreater(await do(write("k", revision=revision)), revision)
        held.check()

    async def test_fenced_put_with_a_revision_reports_the_loss(self):
        with self.assertRaises(Lost):
            async with AsyncExitStack() as stack:
                held = await enter(stack, self.b.lock("held", ttl=LONG))
                await do(self.b.delete("held"))
                with self.assertRaises(Lost):
                    await do(held.put("k", "v", revision=0))
                self.assertRaises(Lost, held.check)
        self.assertIsNone(await do(self.b.get("k")))

    async def test_bucket_settings(self):
        self.assertEqual((await self.config(self.name))["metadata"]["cleat.compact_after"], "24h")
        name = uuid.uuid4().hex
        settings = {"history": 5, "ttl": 600, "max_bytes": 1 << 20, "retain": timedelta(days=1), "compact_after": 5400}
        for given in settings | {"storage": "rocksdb"}, {"history": 2}:  # The second changes nothing.
            await do(self.client.bucket(name, create=True, **given))
            config = await self.config(name)
            found = [config[field] for field in ("max_msgs_per_subject", "max_age", "max_bytes")]
            found += [config["metadata"][f"cleat.{field}"] for field in ("retain", "compact_after", "storage")]
            self.assertEqual(found, [5, 600 * 10**9, 1 << 20, "24h", "5400s", "rocksdb"])
        await do(self.client.bucket(f"m{name}", create=True, storage="memory", compact_after=0))
        config = await self.config(f"m{name}")
        self.assertEqual((config["storage"], config["metadata"].get("cleat.compact_after") or None), ("memory", None))
        with self.assertRaisesRegex(cleatkv.Error, "replicas"):  # There is one server.
            await do(self.client.bucket(f"r{name}", create=True, replicas=3))
        with self.assertRaisesRegex(ValueError, "create=True"):
            await do(self.client.bucket(name, history=5))
        for bad in (
            {"history": 65},
            {"ttl": 0.5},
            {"max_bytes": 0},
            {"storage": "tape"},
            {"retain": -1},
            {"replicas": 0},
        ):
            with self.assertRaises(ValueError):
                await do(self.client.bucket("bad", create=True, **bad))

    async def test_many(self):
        b, values = self.b, {f"k.{i}": b"%d" % i for i in range(2500)}
        last = await self.assert_requests(3, lambda: b.put_many(values))
        self.assertEqual((await do(b.entry("k.2499"))).revision, last)
        await do(b.delete("k.7"))
        del values["k.7"]
        wanted = ["missing", "k.7", *values, "k.1"]
        self.assertEqual(await self.assert_requests(3, lambda: b.get_many(wanted)), values)
        self.assertEqual(await do(b.get_many(["none", "other"])), {})
        self.assertEqual([await do(b.get_many([])), await do(b.put_many({}))], [{}, 0])
        single = await self.other("single")
        self.assertEqual(await do(single.get_many(wanted[:50])), {key: values[key] for key in wanted[2:50]})
        await do(b.put("other", "v"))
        self.assertEqual(await do(b.delete_matching("k.*")), 2499)
        self.assertEqual(await do(b.get_many([*wanted, "other"])), {"other": b"v"})
        with self.assertRaises(TypeError):
            await do(b.get_many("other"))
        for call in (await self.other("writer")).get_many, (await self.other("reader")).put_many:
            with self.assertRaises(Denied):
                await do(call({"a": "", "b": ""}))

    async def test_many_large_values_and_long_keys(self):
        b = await self.other()
        values = {f"large.{i}": bytes([i]) * 900_000 for i in range(20)} | {f"{i:03000}": b"" for i in range(400)}
        await do(b.put_many(values))
        self.assertTrue(await do(b.get_many(values)) == values)

    async def test_put_many_reports_a_stored_part(self):
        values = {f"k.{i}": "v" for i in range(1000)}
        for bad in {"a b": ""}, {"huge": bytes(2 << 20)}:
            with self.assertRaises((ValueError, cleatkv.Error)):
                await do(self.b.put_many(values | bad))
        self.assertIsNone(await do(self.b.get("k.0")))
        with self.assertRaises(Denied) as raised:
            await do((await self.other("fenced")).put_many(values | {"forbidden": ""}))
        self.assertIsInstance(raised.exception, OutcomeUnknown)

    async def test_ttl_and_history(self):
        for direct in True, False:
            name = uuid.uuid4().hex
            await do(self.client.bucket(name, create=True, history=3))
            await self.api(f"STREAM.UPDATE.KV_{name}", await self.config(name) | {"allow_direct": direct})
            b = await do(self.client.bucket(name))
            self.assertEqual([await do(b.ttl("k")), await do(b.history("k"))], [None, []])
            await do(b.put("k", "dropped"))
            self.assertEqual(await do(b.ttl("k")), math.inf)
            revisions = [await do(b.put("k", "a")), await do(b.put("x", "")), await do(b.delete("k"))]
            self.assertIsNone(await do(b.ttl("k")))
            last = await do(b.put("k", "b", ttl=100))
            self.assertAlmostEqual(await do(b.ttl("k")), 80, delta=20)
            expected = [("put", "k", b"a", revisions[0]), ("delete", "k", None, revisions[2]), ("put", "k", b"b", last)]
            self.assertEqual(await do(b.history("k")), expected)
            self.assertEqual(await do(b.get_many(["k", "x", "y"])), {"k": b"b", "x": b""})

    async def test_unknown_ttl_is_an_error(self):
        await do(self.b.put("k", "v"))
        config = {"name": f"KV_m{self.name}", "mirror": {"name": f"KV_{self.name}"}, "allow_direct": True}
        await self.api(f"STREAM.CREATE.KV_m{self.name}", config | {"max_msgs_per_subject": 1})
        mirror = await do(self.client.bucket(f"m{self.name}"))
        self.assertEqual((await following(await self.enter(mirror.watch()))).value, b"v")
        self.assertEqual(await do(mirror.get_many(["k", "l"])), {"k": b"v"})
        with self.assertRaisesRegex(Unsupported, "origin"):
            await do(mirror.ttl("k"))

    async def test_increment_options(self):
        b = self.b
        with self.assertRaises(Conflict):
            await do(b.increment("n", must_exist=True))
        first = await self.assert_requests(1, lambda: b.count("n", ttl=100, keep_expiry=True))
        second = await do(b.count("n", 2, ttl=1000, keep_expiry=True, must_exist=True))
        self.assertEqual((first.value, second.value, second.revision), (1, 3, first.revision + 1))
        self.assertTrue(50 < second.remaining < first.remaining <= 100)
        self.assertGreater((await do(b.count("n", ttl=1000))).remaining, 900)
        self.assertEqual((await do(b.count("forever"))).remaining, math.inf)

    async def test_get_or_set_computes_once(self):
        buckets, computed = [self.b, await self.other(), await self.other("app")], []
        view = await self.enter(self.b.view())

        def compute():
            computed.append(dict(view.snapshot()))
            return time.sleep(0.3) or "v" if self.blocking else asyncio.sleep(0.3, "v")

        self.assertEqual(await self.at_once(90, lambda i: buckets[i % 3].get_or_set("k", compute)), [b"v"] * 90)
        self.assertEqual(computed, [{}])
        self.assertEqual(await self.assert_requests(1, lambda: self.b.get_or_set("k", compute)), b"v")

    async def test_get_or_set_after_a_failure_and_beside_a_put(self):
        b = await do(self.client.bucket(uuid.uuid4().hex, create=True, ttl=5))  # It cannot keep locks.
        with self.assertRaises(ZeroDivisionError):
            await do(b.get_or_set("k", lambda: 1 / 0))
        with cleatkv.sync.connect(os.environ["NATS_URL"], user="app", password="pw") as client:
            other = client.bucket(b.name)

            def compute():
                self.assertEqual(list(other.range()), [])
                with self.assertRaisesRegex(Timeout, "cannot"):
                    other.get_or_set("k", self.fail, timeout=0.2)
                other.put("k", "newer")
                return "stale"

            self.assertEqual(await do(b.get_or_set("k", compute, timeout=4)), b"newer")

    async def test_watch_has_every_change_in_order_through_reconnects(self):
        writer = await self.other()
        first = await do(writer.put("w.old", "1"))
        watch, updates = await self.enter(self.b.watch("w.>")), await self.enter(self.b.watch("w.>", initial=False))
        expected = []
        for i in range(300):
            expected.append(Event("put", "w.n", b"%d" % (i + 1), (await do(writer.count("w.n"))).revision))
        expected.append(Event("delete", "w.n", None, await do(writer.delete("w.n"))))
        await do(writer.put("unrelated", ""))
        expected.append(Event("delete", "w.old", None, await do(writer.purge("w.old"))))
        self.assertEqual(await following(watch), Event("put", "w.old", b"1", first))
        self.relay.reset()
        for events in watch, updates:
            self.assertEqual([await following(events) for _ in expected], expected)
        revision = await do(writer.put("w.short", json={}, ttl=3))
        for events in watch, updates:
            self.assertEqual(await following(events), Event("put", "w.short", b"{}", revision))
        for events in watch, updates:
            self.assertEqual((await following(events))[:3], ("expire", "w.short", None))
        await asyncio.sleep(1.5)  # The marker expires, which is no event.
        await do(writer.put("w.last", ""))
        self.assertEqual([(await following(events)).key for events in (watch, updates)], ["w.last"] * 2)
        await do(watch.close())
        self.assertEqual([event async for event in watch] if not self.blocking else list(watch), [])

    async def test_watch_reports_removals_without_markers_and_gaps(self):
        config = {"name": f"KV_p{self.name}", "subjects": [f"$KV.p{self.name}.>"], "max_msgs_per_subject": 1}
        await self.api(f"STREAM.CREATE.KV_p{self.name}", config | {"max_age": 3 * 10**9})
        b = await do(self.client.bucket(f"p{self.name}"))
        watch = await self.enter(b.watch())
        await do(b.put_many({"purged": "", "aged": ""}))
        events = [(await following(watch))[:2] for _ in range(2)]
        await self.api(f"STREAM.PURGE.KV_{b.name}", {"filter": f"$KV.{b.name}.purged"})
        events += [(await following(watch))[:2] for _ in range(2)]
        self.assertEqual(events, [("put", "purged"), ("put", "aged"), ("delete", "purged"), ("expire", "aged")])
        await self.api(f"STREAM.DELETE.KV_{b.name}")
        self.assertEqual((await following(watch)).kind, "missed")
        await self.api(f"STREAM.CREATE.KV_{b.name}", config)
        await do(b.put("new", "v"))
        self.assertEqual((await following(watch))[:3], ("put", "new", b"v"))
        with self.assertRaises(Denied):
            await self.enter((await self.other("writer")).watch())

    async def test_watch_reports_a_key_that_came_and_went_during_an_outage(self):
        config = {"name": f"KV_p{self.name}", "subjects": [f"$KV.p{self.name}.>"], "max_msgs_per_subject": 1}
        await self.api(f"STREAM.CREATE.KV_p{self.name}", config | {"max_age": 10**9})  # It leaves no marker.
        names, writer = (self.name, f"p{self.name}"), await self.connect()
        watches = [await self.enter((await do(self.client.bucket(name))).watch()) for name in names]
        self.relay.hung = True
        self.relay.reset()
        for name, ttl in zip(names, (1, None), strict=True):
            await do((await do(writer.bucket(name))).put("short", "v", ttl=ttl))
        for name in names:
            while (await self.api(f"STREAM.INFO.KV_{name}"))["state"]["messages"]:
                await asyncio.sleep(0.1)
        self.relay.hung = False
        self.assertEqual([(await following(watch)).kind for watch in watches], ["missed"] * 2)

    async def test_conflicting_transactions_take_turns(self):
        b, runs = await self.other(), []

        def pay(order):
            def once(tx):
                runs.append(order)
                tx.put(f"order.{order}", "done")
                return tx.add("paid")

            return b.update(self.work(once))

        self.assertEqual(sorted(await self.at_once(150, pay)), list(range(1, 151)))
        self.assertLess(len(runs), 3 * 150)

    async def test_write_takes_its_late_reply_on_the_next_socket(self):
        """A server that stops forwards it; 0.13 does so only once all inboxes of the old socket are back."""
        relay = self.relay
        await self.enter(self.b.view())
        inboxes = re.findall(rb"\nSUB (\S+)", relay.sent)
        await do(self.b.get("k"))  # The view has taken the pool's socket.
        relay.hung = True
        put = self.b.put
        write = asyncio.ensure_future(asyncio.to_thread(put, "late", "v") if self.blocking else put("late", "v"))
        await until(lambda: b".late " in relay.sent)
        reply, before = re.search(rb"\.late (\S+)", relay.sent)[1], len(relay.sent)
        relay.reset()
        relay.hung = False
        for inbox in [reply.rpartition(b".")[0] + b".*"] if self.blocking else inboxes:
            await until(lambda inbox=inbox: b"SUB " + inbox in relay.sent[before:])
        await asyncio.sleep(0.25)  # A read would have failed by now.
        while not write.done():
            await self.admin.publish(reply.decode(), b'{"seq":77}')
            await asyncio.sleep(0.02)
        self.assertEqual(await write, 77)

    async def test_stored_headers_are_data(self):
        headers = {"Cleat-Isolated": "1", "Status": "503"}
        await self.admin.request(f"$KV.{self.name}.k", b"v", timeout=30, headers=headers)
        for _ in range(3):
            self.assertEqual(await do(self.b.get("k")), b"v")
            await asyncio.sleep(0.1)
        self.assertEqual(self.relay.connections, 1)


class BlockingCallsTest(CallsTest):
    blocking = True


class BurstTest(ServerTest):
    async def asyncSetUp(self):
        await super().asyncSetUp()
        self.errors = []

        async def note(error):
            self.errors.append(error)

        opening = cleatkv.connect(os.environ["NATS_URL"], user="admin", password="pw", timeout=60, error_cb=note)
        self.b = await (await self.enterAsyncContext(opening)).bucket(uuid.uuid4().hex, create=True)

    async def test_thousand_large_gets(self):
        async def size(key):
            return len(await self.b.get(key))

        await self.b.put_many({"large": bytes(200_000), "small": ""})
        gets = asyncio.gather(*(size(key) for key in ["small"] * 300 + ["large"] * 1000))
        for _ in range(20):  # The replies pile up while the loop is busy.
            await asyncio.sleep(0.005)
            time.sleep(0.05)
        self.assertEqual((sum(await gets), self.errors), (200_000_000, []))

    async def test_gate_admits_only_the_replies_that_a_server_keeps(self):
        for reply, limit in ("ack", 512), ("value", 32), ("values", 4):
            gate = Gate(Lane("b", reply), max_payload=1 << 20)
            self.assertEqual(sum(gate.try_enter() for _ in range(1000)), limit, reply)

    async def test_canceled_calls_leave_the_queue(self):
        for _ in range(20):
            gets = [asyncio.ensure_future(self.b.get("k")) for _ in range(200)]
            await gets[0]
            for get in gets:
                get.cancel()
        self.assertIsNone(await self.b.get("k", timeout=10))

    async def test_turn_of_a_stuck_transaction_ends(self):
        stuck, runs = asyncio.Event(), 0

        async def first(tx):
            nonlocal runs
            await tx.add("n")
            runs += 1
            if runs == 1:
                await self.b.put("n", "10")
            else:
                stuck.set()
                await asyncio.Future()

        task = asyncio.create_task(self.b.update(first))
        await stuck.wait()
        self.assertEqual(await self.b.update(lambda tx: tx.add("n"), timeout=20), 11)
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task

    async def test_slow_function_commits(self):
        async def slow(tx):
            await asyncio.sleep(1.1)
            return await tx.add("n")

        self.assertEqual(await self.b.update(slow, timeout=1), 1)
