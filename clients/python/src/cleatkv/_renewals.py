"""The validity of a lock or a lease: its renewals, and the cancellation of its block."""

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from time import monotonic

from ._errors import Error, Lost
from ._outcome import Outcome
from ._runtime import Job, Runtime

# A holder gives up after this part of the TTL, which leaves the rest for its work to stop.
VALID_PART = 0.75

# Libraries swallow cancellations, as nats-py does on Python 3.11, and that looks like a block that is cleaning up. So a
# block that has lost its lock gets until this part of the TTL, or at most CLEANUP_MAX. From then on, it is
# canceled again and again until it ends.
CLEANUP_PART = 0.9
CLEANUP_MAX = 5.0
CANCEL_INTERVAL = 0.01


class Renewals:
    """Keeps a lock or a lease. On asyncio, it belongs to the task that runs the block, and threads may only read it.

    `renew` reports whether the server has confirmed, and raises Error after a loss. `sent` is when the request that
    began the hold was sent.
    """

    def __init__(self, io: Runtime, name: str, ttl: float, sent: float, renew: Callable[[], Awaitable[bool]]) -> None:
        self._io, self._name, self._ttl, self._request = io, name, ttl, renew
        self.outcome = Outcome()
        self._confirmed = sent  # when the last confirmed request was sent
        self._ended: str | None = None  # the cause
        self._pid = os.getpid()
        self._task = io.task()  # Nothing can cancel a blocking caller.
        self._earlier_cancellations = self._task.cancelling() if self._task else 0
        self._cancellations = 0  # by this hold, until the block ends
        self._timer: asyncio.TimerHandle | None = None
        self._schedule(self._until(VALID_PART), self._expire)

    @property
    def held(self) -> bool:
        return self._ended is None and self._until(VALID_PART) > 0 and self._pid == os.getpid()

    @property
    def canceled_from_outside(self) -> bool:
        return self._task is not None and self._task.cancelling() - self._cancellations > self._earlier_cancellations

    def require_held(self) -> None:
        if not self.held:
            raise self.loss()

    def lose(self, cause: str) -> None:
        if self._ended is None:
            self._ended = cause
            # Not at once, because the caller may be the block, which could then end with a cancellation pending.
            self._schedule(0, self._cancel_block)

    def loss(self) -> Lost:
        forked = self._pid != os.getpid()
        cause = "it stays with the parent of a fork" if forked else self._ended or "no renewal was confirmed in time"
        return Lost(f"{self._name} is no longer held: {cause}")

    @asynccontextmanager
    async def block(self) -> AsyncIterator[None]:
        """Renew while a block runs. A loss cancels the block, and replaces its outcome with Lost."""
        renewals = self._io.spawn(self._keep_renewing())
        try:
            yield
        except asyncio.CancelledError as error:
            if self._cancellations and not self.canceled_from_outside:
                raise self.loss() from error
            raise
        except Exception as error:
            if self.held or isinstance(error, Lost):
                raise
            raise self.loss() from error
        else:
            self.require_held()  # The block may have ignored its cancellation, or blocked the event loop.
        finally:
            self._ended = self._ended or "it was released"
            if self._timer:
                self._timer.cancel()
            renewals.cancel()
            while self._task and self._cancellations:
                self._task.uncancel()
                self._cancellations -= 1

    def _schedule(self, delay: float, callback: Callable[[], None]) -> None:
        """Replace the timer."""
        if self._timer:
            self._timer.cancel()
        if self._task:
            self._timer = self._task.get_loop().call_later(delay, callback)

    def _until(self, part: float) -> float:
        return self._confirmed + part * self._ttl - monotonic()

    def _expire(self) -> None:
        if self.held:  # It has been renewed since the timer was set.
            self._schedule(self._until(VALID_PART), self._expire)
        else:
            self.lose("no renewal was confirmed in time")

    def _cancel_block(self) -> None:
        if not self._task or not self._task.cancel():
            return
        pause = CANCEL_INTERVAL if self._cancellations else min(self._until(CLEANUP_PART), CLEANUP_MAX)
        self._cancellations += 1
        self._schedule(max(pause, CANCEL_INTERVAL), self._cancel_block)

    async def _keep_renewing(self) -> None:
        # Renewals overlap, so that a slow or lost reply does not delay the next one.
        renewals: list[Job] = []
        try:
            while True:
                await self._io.sleep(min(self._ttl / 10, 5))
                if not self.held:
                    return
                renewals = [*(job for job in renewals if not job.done()), self._io.spawn(self._renew())]
        finally:
            for job in renewals:
                job.cancel()

    async def _renew(self) -> None:
        sent = monotonic()  # The TTL counts from here, because the reply may be delayed.
        try:
            confirmed = await self._request()
        except Error as error:
            self.lose(str(error))
            return
        if confirmed and self.held:
            self._confirmed = max(self._confirmed, sent)
