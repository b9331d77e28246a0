"""A block and its threads stop before the next holder starts."""

import asyncio
import queue
import threading
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import uvloop
from support import LONG, ServerTest

from cleat_lock import Lock, LockBusy, LockLost, lock, try_lock


class CancellationTest(ServerTest):
    async def test_swallowed_cancellations(self) -> None:
        async def successor() -> None:
            async with lock(self.nc, "py", "swallow"):
                self.assertGreater(swallowed, 1)

        swallowed = 0
        with self.assertRaises(LockLost):
            async with lock(self.nc, "py", "swallow", ttl=4):
                waiter = asyncio.create_task(successor())
                await self.delete("swallow")
                while swallowed < 3:
                    with suppress(asyncio.CancelledError):
                        await asyncio.sleep(30)
                    swallowed += 1
                await asyncio.sleep(30)
                self.fail("the block was not canceled")
        self.assertEqual(asyncio.current_task().cancelling(), 0)
        await waiter

    async def test_cleanup_is_not_interrupted(self) -> None:
        with self.assertRaises(LockLost):
            async with lock(self.nc, "py", "cleanup"):
                try:
                    await self.delete("cleanup")
                    await asyncio.sleep(30)
                finally:
                    await asyncio.sleep(0.5)
                    await self.put("cleaned", "up")
        self.assertEqual(await self.get("cleaned"), b"up")

    async def test_outside_cancellation_wins_over_a_loss(self) -> None:
        async def job() -> None:
            async with lock(self.nc, "py", "both", ttl=4):
                try:
                    await self.delete("both")
                    await asyncio.sleep(30)
                finally:
                    task.cancel()
                    await asyncio.sleep(30)

        task = asyncio.create_task(job())
        await asyncio.wait([task])
        self.assertTrue(task.cancelled())

    async def test_loss_replaces_the_error_that_it_causes(self) -> None:
        with self.assertRaises(LockLost) as raised:
            async with lock(self.nc, "py", "replaced", ttl=4):
                try:
                    await self.delete("replaced")
                    await asyncio.sleep(30)
                except asyncio.CancelledError:
                    raise OSError("interrupted") from None
        self.assertIsInstance(raised.exception.__cause__, OSError)


class ThreadTest(ServerTest):
    def step(self) -> tuple[Callable[[], None], threading.Event, threading.Event]:
        """Return blocking work, the event that it sets at its start, and the one that lets it end."""
        started, finish = threading.Event(), threading.Event()
        self.addCleanup(finish.set)

        def work() -> None:
            started.set()
            finish.wait(60)

        return work, started, finish

    async def assert_release_waits(self, start: Callable[[Lock, Callable[[], None]], Awaitable[object]]) -> None:
        """Cancel a block in which `start` has begun blocking work."""
        work, started, finish = self.step()

        async def job() -> None:
            async with lock(self.nc, "py", self.id(), ttl=LONG) as held:
                await start(held, work)

        task = asyncio.create_task(job())
        while not started.is_set():
            await asyncio.sleep(0.01)
        task.cancel()
        await asyncio.wait([task], timeout=0.3)
        with self.assertRaises(LockBusy):
            async with try_lock(self.nc, "py", self.id()):
                pass
        finish.set()
        await self.assert_free(self.id())
        await asyncio.wait([task])

    async def test_block_that_catches_its_cancellation(self) -> None:
        async def start(_: Lock, work: Callable[[], None]) -> None:
            with suppress(asyncio.CancelledError):
                await asyncio.to_thread(work)

        await self.assert_release_waits(start)

    async def test_to_thread(self) -> None:
        await self.assert_release_waits(lambda _, work: asyncio.to_thread(work))

    async def test_older_pool(self) -> None:
        pool, loop = ThreadPoolExecutor(1), asyncio.get_running_loop()
        self.addCleanup(pool.shutdown)
        await loop.run_in_executor(pool, time.sleep, 0)
        await self.assert_release_waits(lambda _, work: loop.run_in_executor(pool, work))

    async def test_own_thread(self) -> None:
        async def start(_: Lock, work: Callable[[], None]) -> None:
            threading.Thread(target=work).start()
            await asyncio.sleep(60)

        await self.assert_release_waits(start)

    async def test_older_thread_that_checks_the_lock(self) -> None:
        jobs: queue.SimpleQueue[Callable[[], object]] = queue.SimpleQueue()
        threading.Thread(target=lambda: jobs.get()(), daemon=True).start()

        async def start(held: Lock, work: Callable[[], None]) -> None:
            jobs.put(lambda: held.held and work())
            await asyncio.sleep(60)

        await self.assert_release_waits(start)

    async def test_unrelated_and_idle_threads_do_not_delay_the_release(self) -> None:
        work, _, _ = self.step()
        threading.Thread(target=work).start()
        pooled, started, _ = self.step()
        asyncio.get_running_loop().run_in_executor(None, pooled)
        await asyncio.to_thread(started.wait)
        with self.assertRaises(asyncio.CancelledError):
            async with lock(self.nc, "py", self.id(), ttl=LONG) as held:
                await asyncio.to_thread(lambda: held.held)
                raise asyncio.CancelledError
        await self.assert_free(self.id())

    async def test_ttl_passes_if_a_thread_does_not_end(self) -> None:
        async def successor() -> float:
            async with lock(self.nc, "py", self.id(), timeout=30):
                return time.monotonic()

        work, _, _ = self.step()
        began = time.monotonic()
        with self.assertRaises(LockLost):
            async with lock(self.nc, "py", self.id(), ttl=2):
                waiter = asyncio.create_task(successor())
                await asyncio.gather(asyncio.to_thread(work), self.delete(self.id()))
        self.assertGreaterEqual(await waiter - began, 2)


class ThreadOnUvloopTest(ThreadTest):
    def _setupAsyncioRunner(self) -> None:  # Before Python 3.13, there is no public way to choose the loop.
        self._asyncioRunner = asyncio.Runner(loop_factory=uvloop.new_event_loop)
