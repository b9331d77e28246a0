"""An unconfirmed write is never reported as a definite failure, nor the other way around."""

import asyncio
import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from connection import connect
from nats.aio.client import Client
from nats.errors import OutboundBufferLimitError
from support import LONG, Hanging, ServerTest

from cleat_lock import Lock, LockError, LockLost, LockTimeout, OutcomeUnknown, Transaction, lock, update


class Unanswered:
    """A connection that delivers each commit, calls `stored`, and never passes the reply on."""

    def __init__(self, nc: Client, stored: Callable[[], Awaitable[object]]) -> None:
        self.nc, self.stored = nc, stored

    def __getattr__(self, name: str) -> Any:
        return getattr(self.nc, name)

    async def request(self, subject: str, payload: bytes, *, timeout: float, headers: Any = None) -> Any:
        reply = await self.nc.request(subject, payload, timeout=timeout, headers=headers)
        if "Nats-Batch-Commit" in (headers or {}):
            await self.stored()
            await asyncio.Future()
        return reply


class OutcomeTest(ServerTest):
    async def pay(self, tx: Transaction) -> None:
        tx.put(self.id(), "paid")

    async def assert_says_both(self, work: Callable[[Lock, Any], Awaitable[object]]) -> None:
        """Run a block whose commit is stored, but whose lock is lost before the reply arrives."""
        key = f"lock.{self.id()}"
        nc = Unanswered(self.nc, lambda: self.delete(key))
        with self.assertRaisesRegex(LockLost, "no longer held.*not confirmed") as raised:
            async with lock(nc, "py", key, ttl=5) as held:
                await work(held, nc)
        self.assertIsInstance(raised.exception, OutcomeUnknown)
        self.assertEqual(await self.get(self.id()), b"paid")

    async def test_update(self) -> None:
        await self.assert_says_both(lambda held, _: held.update(self.pay))

    async def test_put(self) -> None:
        await self.assert_says_both(lambda held, _: held.put(self.id(), "paid"))

    async def test_update_without_a_fence(self) -> None:
        await self.assert_says_both(lambda _, nc: update(nc, "py", self.pay))

    async def test_write_under_an_inner_lock(self) -> None:
        async def work(_: Lock, nc: Any) -> None:
            async with lock(nc, "py", "lock.inner", ttl=LONG) as inner:
                await inner.update(self.pay)

        await self.assert_says_both(work)

    async def test_swallowed_cancellation(self) -> None:
        async def work(held: Lock, _: object) -> None:
            with suppress(asyncio.CancelledError):
                await held.update(self.pay)

        await self.assert_says_both(work)

    async def test_later_write_reports_the_loss(self) -> None:
        async def work(held: Lock, _: object) -> None:
            try:
                await held.update(self.pay)
            finally:
                await held.put("cleanup", "v")

        await self.assert_says_both(work)

    async def test_write_in_flight(self) -> None:
        await self.assert_says_both(lambda held, _: asyncio.shield(held.update(self.pay)))

    async def test_write_by_an_older_task(self) -> None:
        async def worker() -> None:
            await (await locks.get()).update(self.pay)

        locks: asyncio.Queue[Lock] = asyncio.Queue()
        task = asyncio.create_task(worker())
        await self.assert_says_both(lambda held, _: asyncio.gather(locks.put(held), task))

    async def test_loss_after_answered_writes(self) -> None:
        with self.assertRaises(LockLost) as raised:
            async with lock(self.nc, "py", "lock.answered", ttl=LONG) as held:
                await held.put("answered", "v")
                await self.delete("lock.answered")
                await held.put("answered", "refused")
        self.assertIs(type(raised.exception), LockLost)

    async def test_timeout_during_a_commit(self) -> None:
        async def expire() -> None:
            scope.reschedule(0)

        with self.assertRaises(TimeoutError) as raised:
            async with lock(Unanswered(self.nc, expire), "py", "lock.timeout", ttl=LONG) as held:
                async with asyncio.timeout(None) as scope:
                    await held.update(self.pay)
        self.assertIsInstance(raised.exception, OutcomeUnknown)
        self.assertNotIsInstance(raised.exception, LockLost | LockTimeout)

    async def test_other_ends_after_a_swallowed_error(self) -> None:
        async def block(end: BaseException | None) -> None:
            async with lock(Hanging(self.nc, lambda _: asyncio.sleep(0, True)), "py", "lock.ends", ttl=LONG) as held:
                with suppress(OutcomeUnknown):
                    await held.put("ends", "v")
                if end:
                    raise end

        await block(None)
        for end in LockError("refused"), LockTimeout("wrote nothing"):
            with self.assertRaises(type(end)) as raised:
                await block(end)
            self.assertIsInstance(raised.exception, OutcomeUnknown)
        for end in EOFError(), asyncio.CancelledError():
            with self.assertRaises(type(end)) as raised:
                await block(end)
            self.assertIs(raised.exception, end)
            self.assertIn("not confirmed", end.__notes__[0])
        with self.assertRaises(LockError) as raised:  # A later block knows nothing of the earlier ones.
            async with lock(self.nc, "py", "lock.ends", ttl=LONG):
                raise LockError
        self.assertIs(type(raised.exception), LockError)

    async def test_large_value_is_refused(self) -> None:
        async with lock(self.nc, "py", "lock.large", ttl=LONG) as held:
            for size in self.nc.max_payload - 1, 2 * self.nc.max_payload:  # The headers count too.
                for _ in range(30):  # The server limits the open batches, so these must leave none behind.
                    with self.assertRaisesRegex(LockError, "max_payload") as raised:
                        await held.put("large", bytes(size))
                    self.assertIs(type(raised.exception), LockError)
            await held.put("large", "small")

    async def test_closed_connection_is_definite(self) -> None:
        async def work(tx: Transaction) -> None:
            await self.pay(tx)
            await self.nc.close()

        with self.assertRaisesRegex(LockError, "closed") as raised:
            await update(self.nc, "py", work)
        self.assertIs(type(raised.exception), LockError)

    async def test_full_reconnect_buffer_is_retried(self) -> None:
        async def full(_: object) -> bool:
            if not nc.delayed[1:]:
                raise OutboundBufferLimitError
            return False

        nc = Hanging(self.nc, full)
        await update(nc, "py", self.pay)
        self.assertEqual(await self.get(self.id()), b"paid")

    async def test_switch_servers_needs_reconnects(self) -> None:
        nc = await connect([os.environ["NATS_URL"]], user="app", password="pw", allow_reconnect=False)
        self.addAsyncCleanup(nc.close)
        with self.assertRaisesRegex(ValueError, "allow_reconnect"):
            lock(nc, "py", "k", switch_servers=True)
