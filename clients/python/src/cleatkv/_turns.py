"""Queues the transactions of one process that conflict. Their retries would otherwise crowd each other out."""

from collections.abc import Collection, Hashable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from time import monotonic

from ._runtime import Flag, Runtime

# The next transaction starts after this time anyway, so a slow function, or one that waits for another transaction,
# cannot stop the queue. A turn only saves work; the server still checks every commit.
TURN_MAX = 1.0

_nested: ContextVar[bool] = ContextVar("cleatkv_in_transaction", default=False)


class Turn:
    """One transaction's place in the queues of its keys. It joins all of them atomically, so no cycle can form."""

    def __init__(self, io: Runtime, bucket: Hashable) -> None:
        self._io, self._bucket = io, bucket
        self._exempt = _nested.get()  # The transaction around it may have the turn.
        self._queues: list[Hashable] = []
        self._flags: tuple[Flag, Flag] | None = None  # it has started; it has ended

    @contextmanager
    def running(self) -> Iterator[None]:
        token = _nested.set(True)
        try:
            yield
        finally:
            _nested.reset(token)

    def would_overtake(self, keys: Collection[str]) -> bool:
        """Report whether a commit of these keys should join a queue instead."""
        if self._exempt or self._flags:
            return False
        last = self._io.local().turns
        return any((self._bucket, key) in last for key in keys)

    async def take(self, keys: Collection[str], attempt: float, end: float) -> bool:
        """Wait for the earlier transactions, at most until `end`. Return False if there is no new turn to take.

        `attempt` is how long the caller's last attempt took. On a slow link, theirs take that long too.
        """
        if self._exempt or self._flags or not keys:
            return False
        local = self._io.local()
        self._queues = [(self._bucket, key) for key in keys]
        self._flags = self._io.flag(), self._io.flag()
        with local.mutex:
            earlier = {local.turns[queue] for queue in self._queues if queue in local.turns}
            local.turns.update(dict.fromkeys(self._queues, self._flags))
        for started, ended in earlier:
            await started.wait(end - monotonic())
            await ended.wait(min(max(TURN_MAX, 2 * attempt), end - monotonic()))
        self._flags[0].set()
        return bool(earlier)

    def end(self) -> None:
        if not self._flags:
            return
        for flag in self._flags:
            flag.set()
        local = self._io.local()
        with local.mutex:
            for queue in self._queues:
                if local.turns.get(queue) is self._flags:
                    del local.turns[queue]
