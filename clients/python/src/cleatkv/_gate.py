"""Limits the requests in flight on a shared connection, so that the server can keep their replies."""

import asyncio
from collections import deque
from collections.abc import Callable

from ._transport import Delivery, Lane, Unavailable

# A server disconnects a client that has 64 MiB of unread replies.
REPLY_BYTES_MAX = 32 << 20

# A stopping server of 0.13 keeps 1,024 late replies of a client, so the limits of a bucket's lanes add up to less.
ACKS_MAX = 512

# The limit for values assumes the largest ones. While replies are small, it grows up to this factor.
GROWTH_MAX = 8

# The server ends its reply to a get of many keys after this size.
MANY_BYTES_MAX = 8 << 20


class Gate:
    """Admits the requests of one lane in order of arrival."""

    def __init__(self, lane: Lane, max_payload: int) -> None:
        if lane.reply == "ack":
            self._limit_min = self._limit_max = ACKS_MAX
        else:
            largest = max(max_payload, MANY_BYTES_MAX if lane.reply == "values" else 1 << 20)
            self._limit_min = max(REPLY_BYTES_MAX // largest, 1)
            self._limit_max = GROWTH_MAX * self._limit_min
        self._limit, self._largest = self._limit_min, 1  # in the current burst
        self._active = 0
        self._waiters: deque[tuple[asyncio.Future[None], float]] = deque()

    @property
    def idle(self) -> bool:
        return not self._active

    def try_enter(self) -> bool:
        if self._active >= self._limit:
            return False
        self._active += 1
        return True

    async def enter(self, deadline: float) -> None:
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiters.append((turn, deadline))
        try:
            await turn
        except asyncio.CancelledError:
            if turn.done() and not turn.cancelled() and not turn.exception():
                self.leave(None, None)
            raise

    def leave(self, reply: Delivery | None, entries: list[Delivery] | None) -> None:
        self._active -= 1
        if not self._waiters:
            if not self._active:
                self._limit, self._largest = self._limit_min, 1
            return
        if reply:
            self._largest = max(self._largest, len(reply.data) + sum(len(entry.data) for entry in entries or ()))
            fitting = min(self._limit + 1, REPLY_BYTES_MAX // self._largest, self._limit_max)
            self._limit = max(fitting, self._limit_min)
        while self._waiters and self._active < self._limit:
            turn, _ = self._waiters.popleft()
            if not turn.done():
                self._active += 1
                turn.set_result(None)

    def expire(self, overdue: Callable[[float], bool]) -> None:
        for turn, deadline in self._waiters:
            if not turn.done() and overdue(deadline):
                turn.set_exception(Unavailable("earlier requests are still waiting for their replies"))
        self._waiters = deque(waiter for waiter in self._waiters if not waiter[0].done())
