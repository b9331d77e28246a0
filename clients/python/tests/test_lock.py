"""scripts/clients.sh runs these tests against the installed package and a real server."""

import asyncio
import json
import sys
import time

from support import LONG, ServerTest

from cleat_lock import KeyOccupied, LockBusy, LockError, LockLost, LockTimeout, LockUnsupported, lock, try_lock


def setUpModule():
    print(f"Python {sys.version}", flush=True)


class Faulty:
    """A connection that passes each request through fault(send, subject, body)."""

    def __init__(self, nc, fault):
        self.nc, self.fault = nc, fault

    def __getattr__(self, name):
        return getattr(self.nc, name)

    async def request(self, subject, body, **options):
        answer = self.fault(lambda data=body: self.nc.request(subject, data, **options), subject, body)
        return await asyncio.wait_for(answer, options["timeout"])


async def hold(manager, seconds=0):
    async with manager:
        await asyncio.sleep(seconds)


class LockTest(ServerTest):
    async def test_exclusion_and_tokens(self):
        tokens = []

        async def count():
            async with lock(self.nc, "py", "counter", ttl=LONG) as held:
                tokens.append(held.token)
                await held.put("count", str(int(await self.get("count") or 0) + 1))

        await asyncio.gather(*(count() for _ in range(20)))
        self.assertEqual(await self.get("count"), b"20")
        self.assertEqual(tokens, sorted(set(tokens)))

    async def test_concurrent_fenced_writes(self):
        async with lock(self.nc, "py", "bulk", ttl=LONG) as held:
            revisions = await asyncio.gather(*(held.put(f"item.{i}", "v") for i in range(200)))
        self.assertEqual(len(set(revisions)), 200)

    async def test_fenced_write_names_the_missing_access(self):
        async with lock(await self.login("writer"), "py", "unreadable", ttl=LONG) as held:
            with self.assertRaisesRegex(LockError, "may not read py > unreadable"):
                await held.put("k", "v")

    async def test_giving_up_leaves_nothing_behind(self):
        async with try_lock(self.nc, "py", "taken", ttl=LONG, value="host-a") as held:
            self.assertEqual(await self.get("taken"), b"host-a")
            with self.assertRaises(LockBusy):
                await hold(try_lock(self.nc, "py", "taken", ttl=LONG))
            with self.assertRaises(LockTimeout):
                await hold(lock(self.nc, "py", "taken", ttl=LONG, timeout=0.3))
        self.assertFalse(held.held)
        with self.assertRaisesRegex(TimeoutError, "of the work"):
            async with lock(self.nc, "py", "taken", ttl=LONG, timeout=10):
                raise TimeoutError("of the work")
        await self.assert_free("taken")

    async def test_cancellation_at_any_moment(self):
        for step in range(40):
            task = asyncio.create_task(hold(lock(self.nc, "py", "canceled", ttl=LONG), 30))
            await asyncio.sleep(step / 5000)
            task.cancel()
            with self.assertRaises(asyncio.CancelledError):
                await task
        await self.assert_free("canceled")

    async def test_deposed_holder_is_fenced_and_data_stays(self):
        with self.assertRaises(LockLost):
            async with lock(self.nc, "py", "order", ttl=LONG) as held:
                waiter = asyncio.create_task(hold(lock(self.nc, "py", "order")))
                with self.assertRaises(ValueError):
                    await held.put("order", "paid")
                await self.nc.request("$KV.py.order", b"paid", timeout=10)
                await held.put("fenced", "late")
        with self.assertRaisesRegex(KeyOccupied, "lock another key"):
            await waiter
        self.assertEqual([await self.get("order"), await self.get("fenced")], [b"paid", b""])

    async def test_forced_release_cancels_the_block(self):
        with self.assertRaisesRegex(LockLost, "lease was ended"):
            async with lock(self.nc, "py", "forced") as held:
                force = json.dumps({"force": True, "token": held.token}).encode()
                await self.nc.request("$JS.API.CLEAT.LOCK.RELEASE.py.forced", force, timeout=10)
                await asyncio.sleep(30)
                self.fail("the block was not canceled")

    async def test_holder_stops_before_the_next_starts(self):
        cut = Faulty(self.nc, lambda send, subject, _: asyncio.Future() if "RENEW" in subject else send())
        with self.assertRaisesRegex(LockLost, "no renewal"):
            async with lock(cut, "py", "cut", ttl=3), lock(self.nc, "py", "cut"):
                self.fail("two holders")

    async def test_blocked_event_loop(self):
        with self.assertRaises(LockLost):
            async with lock(self.nc, "py", "blocked", ttl=2) as held:
                time.sleep(1.5)
                self.assertFalse(held.held)

    async def test_slow_replies(self):
        async def slow(send, subject, _):
            return await asyncio.sleep(4.5 if "RENEW" in subject else 0, await send())

        await hold(lock(Faulty(self.nc, slow), "py", "slow"), 11)

    async def test_lost_release_and_delayed_acquire(self):
        delayed = {}

        async def hung(send, subject, _):
            if subject in delayed:
                return await send()
            delayed[subject] = send
            raise TimeoutError

        await hold(lock(Faulty(self.nc, hung), "py", "late", ttl=LONG))
        await delayed["$JS.API.CLEAT.LOCK.ACQUIRE.py.late"]()
        await self.assert_free("late")

    async def test_errors(self):
        for key, ttl in ("a b", 10), ("k\n", 10), ("k", 1.5):
            with self.assertRaises(ValueError):
                await hold(lock(self.nc, "py", key, ttl=ttl))
        with self.assertRaisesRegex(LockError, "does not exist"):
            await hold(lock(self.nc, "missing", "k"))
        with self.assertRaises(LockUnsupported):
            await hold(lock(self.nc, "expiring", "k"))
        old = Faulty(self.nc, lambda send, to, _: self.nc.request("$KV.missing.k") if "ACQUIRE" in to else send())
        with self.assertRaises(LockUnsupported):
            await hold(lock(old, "py", "k", timeout=20))
        for user in "reader", "denied":
            nc = await self.login(user)
            with self.assertRaisesRegex(LockError, "(?i)permission"):
                await hold(lock(nc, "py", "k", timeout=20))
            await nc.close()
            with self.assertRaisesRegex(LockError, "closed"):
                await hold(lock(nc, "py", "k"))
