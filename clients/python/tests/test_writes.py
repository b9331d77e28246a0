"""Fenced puts, transactions and domains."""

import asyncio
import json
import random
from contextlib import nullcontext, suppress
from typing import Any

from support import LONG, Hanging, ServerTest

from cleat_lock import (
    LockBusy,
    LockError,
    LockLost,
    LockTimeout,
    LockUnsupported,
    OutcomeUnknown,
    lock,
    try_lock,
    update,
)
from cleat_lock import Transaction as Tx


def putting(value: str, *keys: str) -> Any:
    async def work(tx: Tx) -> None:
        for key in keys:
            tx.put(key, value)

    return work


async def increment(tx: Tx, key: str, by: int = 1) -> int:
    count = int(await tx.get(key) or 0) + by
    tx.put(key, str(count))
    return count


class LateWriteTest(ServerTest):
    async def test_late_write_does_not_undo_a_later_one(self) -> None:
        async def hangs(_: object) -> bool:
            return hung

        hung, nc = False, Hanging(await self.login("blind"), hangs)
        await self.put("late.foreign", "0")
        async with lock(nc, "py", "lock.late", ttl=LONG) as held:
            await held.put("late.own", "0")
            writes = held.put, lambda key, value: held.update(putting(value, "late.other", key))
            for i, (early, later) in enumerate((a, b) for a in writes for b in writes):
                for key in f"late.new{i}", "late.own", "late.foreign":
                    hung = True
                    with self.assertRaises(OutcomeUnknown):
                        await early(key, "early")
                    hung = False
                    await later(key, "later")
                    (reply,) = await nc.resume()
                    self.assertIn(b"wrong last sequence", reply)
                    self.assertEqual(await self.get(key), b"later")

    async def test_canceled_put(self) -> None:
        async def hangs(_: object) -> bool:
            if not nc.delayed[1:]:
                task.cancel()
                await asyncio.sleep(30)
            return False

        nc = Hanging(self.nc, hangs)
        async with lock(nc, "py", "lock.canceled", ttl=LONG) as held:
            task = asyncio.create_task(held.put("abandoned", "early"))
            await asyncio.wait([task])
            await held.put("abandoned", "later")
            self.assertEqual(len(await nc.resume()), 1)
        self.assertEqual(await self.get("abandoned"), b"later")

    async def test_busy_key(self) -> None:
        async def hangs(headers: dict[str, str]) -> bool:
            await self.put("busy", "competitor")
            return hung and "Nats-Expected-Last-Subject-Sequence" not in headers

        nc = Hanging(self.nc, hangs)
        for write in (lambda: held.put("busy", "mine")), (lambda: held.update(putting("mine", "busy"))):
            with self.assertRaisesRegex(LockLost, "could undo"):
                async with lock(nc, "py", "lock.busy", ttl=LONG) as held:
                    hung = False
                    await write()
                    self.assertEqual(await self.get("busy"), b"mine")
                    hung = True
                    with self.assertRaises(OutcomeUnknown):
                        await write()
                    await held.put("busy", "later")
            self.assertEqual(await self.get("busy"), b"competitor")

    async def test_concurrent_puts_of_a_key_keep_their_order(self) -> None:
        await self.put("ordered", "old")
        async with lock(self.nc, "py", "lock.ordered", ttl=LONG) as held:
            puts = [asyncio.ensure_future(held.put("ordered", str(i))) for i in range(20)]
            await asyncio.sleep(0)
            puts.pop(18).cancel()  # Its successor must still wait for the earlier ones.
            revisions = await asyncio.gather(*puts)
        self.assertEqual(revisions, sorted(revisions))
        self.assertEqual(await self.get("ordered"), b"19")


class TransactionTest(ServerTest):
    async def create(self, bucket: str, **config: object) -> None:
        config = {"name": f"KV_{bucket}", "subjects": [f"$KV.{bucket}.>"], "max_msgs_per_subject": 1} | config
        admin = await self.login("admin")
        reply = await admin.request(f"$JS.API.STREAM.CREATE.KV_{bucket}", json.dumps(config).encode(), timeout=10)
        self.assertNotIn("error", json.loads(reply.data))

    async def test_transfers_keep_the_total(self) -> None:
        async def transfer(tx: Tx) -> None:
            await increment(tx, f"account.{random.randrange(4)}", -7)
            await increment(tx, f"account.{random.randrange(4)}", 7)
            await increment(tx, "transfers")

        async def total(tx: Tx) -> int:
            return sum([int(await tx.get(f"account.{i}") or 0) for i in range(4)])

        results = await asyncio.gather(*(update(self.nc, "py", work) for work in [transfer, total] * 12))
        self.assertEqual(results, [None, 0] * 12)
        self.assertEqual(await self.get("transfers"), b"12")

    async def test_every_read_is_checked(self) -> None:
        await self.create("indirect", allow_direct=False)
        await self.create("stale", allow_direct=True, metadata={"cleat.reads": "stale"})
        for bucket in "py", "indirect", "stale":
            for end in "write", "return", "raise":
                await self.check_reads(bucket, end)

    async def check_reads(self, bucket: str, end: str) -> None:
        keys, seen = [f"{end}.present", f"{end}.deleted", f"{end}.new"], []

        async def prepare(tx: Tx) -> None:
            tx.put(keys[0], "")
            tx.delete(keys[1])

        async def work(tx: Tx) -> None:
            seen.append([await tx.get(key) for key in keys])
            if len(seen) <= len(keys):
                await update(self.nc, bucket, putting("x", keys[len(seen) - 1]))
            if end == "write":
                tx.put("out", "v")
            if end == "raise":
                raise EOFError

        await update(self.nc, bucket, prepare)
        with self.assertRaises(EOFError) if end == "raise" else nullcontext():
            await update(self.nc, bucket, work)
        self.assertEqual(seen, [[b"", None, None], [b"x", None, None], [b"x", b"x", None], [b"x"] * 3], (bucket, end))

    async def test_own_writes_and_ignored_errors(self) -> None:
        async def work(tx: Tx) -> list[bytes | None]:
            tx.put("seen", b"\xff")
            first = await tx.get("seen")
            tx.delete("seen")
            escaped.append(tx)
            return [first, await tx.get("seen")]

        async def careless(tx: Tx) -> None:
            tx.put("careless", "v")
            with suppress(ValueError):
                tx.put("a b", "v")

        escaped: list[Tx] = []
        self.assertEqual(await update(self.nc, "py", work), [b"\xff", None])
        with self.assertRaisesRegex(ValueError, "after its function"):
            escaped[0].put("seen", "late")
        with self.assertRaises(ValueError):
            await update(self.nc, "py", careless)
        self.assertEqual(await self.get("careless"), b"")

    async def test_unknown_outcome_is_not_retried(self) -> None:
        nc = Hanging(self.nc, lambda _: asyncio.sleep(0, True))
        with self.assertRaises(OutcomeUnknown):
            await update(nc, "py", lambda tx: increment(tx, "once"))
        self.assertEqual(len(await nc.resume()), 1)
        self.assertEqual(await self.get("once"), b"1")

    async def test_timeout(self) -> None:
        async def work(tx: Tx) -> None:
            await increment(tx, "starved")
            await self.put("starved", "100")

        with self.assertRaisesRegex(LockTimeout, "kept changing"):
            await update(self.nc, "py", work, timeout=0.2)
        self.assertEqual(await self.get("starved"), b"100")

    async def test_fence(self) -> None:
        for writes in ["deposed"], []:

            async def work(tx: Tx, writes: list[str] = writes) -> None:
                await self.delete("lock.fence")
                await putting("v", *writes)(tx)

            with self.assertRaisesRegex(LockLost, "key was changed"):
                async with lock(self.nc, "py", "lock.fence", ttl=LONG) as held:
                    self.assertGreater(await held.update(lambda tx: increment(tx, "fenced.count")), 0)
                    with self.assertRaisesRegex(ValueError, "own key"):
                        await held.update(putting("v", "lock.fence"))
                    await held.update(work)
                    self.fail("the transaction was not fenced")
        self.assertEqual(await self.get("deposed"), b"")

    async def test_grants(self) -> None:
        async def copy(tx: Tx) -> None:
            tx.put("own.copy", await tx.get("source") or b"")

        await self.put("source", "v")
        await update(await self.login("checker"), "py", copy)
        values = await update(
            await self.login("reader"), "py", lambda tx: asyncio.gather(tx.get("source"), tx.get("own.copy"))
        )
        self.assertEqual(values, [b"v", b"v"])

    async def test_refusals_write_nothing(self) -> None:
        async def huge(tx: Tx) -> None:
            tx.put("refused", "v")
            tx.put("huge", bytes(2 << 20))

        await self.create("copy", subjects=[], mirror={"name": "KV_py"})
        with self.assertRaisesRegex(LockUnsupported, "mirror"):
            await update(self.nc, "copy", putting("v", "refused"))
        for user, bucket, work, text in [
            ("app", "missing", putting("v", "refused"), "does not exist"),
            ("app", "py", huge, "max_payload"),
            ("app", "py", putting("v", "refused", *map(str, range(1000))), "too large"),
            ("reader", "py", putting("v", "refused"), "(?i)permission"),
            ("writer", "py", lambda tx: increment(tx, "refused"), "(?i)permission"),
            ("denied", "py", putting("v", "forbidden", "refused"), "may not access"),
        ]:
            with self.subTest(text), self.assertRaisesRegex(LockError, text) as raised:
                await update(await self.login(user), bucket, work, timeout=30)
            self.assertIs(type(raised.exception), LockError)
        self.assertEqual(await self.get("refused"), b"")


class DomainTest(ServerTest):
    async def test_hub_from_a_leaf_node(self) -> None:
        leaf = await self.login("app", "LEAF_URL")
        async with lock(leaf, "py", "lock.domain", domain="hub", ttl=LONG, timeout=30) as held:
            with self.assertRaises(LockBusy):
                async with try_lock(self.nc, "py", "lock.domain", domain="hub"):
                    pass
            async with try_lock(leaf, "py", "lock.domain"):  # The leaf's own bucket has the same name.
                await held.put("domain", "1")
                await held.update(putting("2", "domain"))
                await update(leaf, "py", lambda tx: increment(tx, "domain"), domain="hub")
        self.assertEqual(await self.get("domain"), b"3")
        self.assertIsNone(await update(leaf, "py", lambda tx: tx.get("domain")))
        await self.assert_free("lock.domain")

    async def test_errors(self) -> None:
        with self.assertRaises(ValueError):
            lock(self.nc, "py", "k", domain="a.b")
        with self.assertRaisesRegex(LockError, "(?i)permission"):
            async with lock(await self.login("denied"), "py", "k", domain="hub", timeout=20):
                pass
