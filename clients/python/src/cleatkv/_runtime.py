"""What the shared logic needs besides requests. It runs on asyncio, or on the threads of _blocking.py."""

import asyncio
import threading
from collections.abc import Coroutine, Hashable, Iterable
from contextlib import suppress
from math import inf
from typing import Any, Protocol, TypeVar
from weakref import WeakKeyDictionary

T = TypeVar("T")
Work = Coroutine[Any, Any, T]


class Job(Protocol):
    """A task, or a thread."""

    def cancel(self) -> object: ...
    def done(self) -> bool: ...


class Flag(Protocol):
    """An event whose wait also returns after a timeout."""

    def set(self) -> None: ...
    def is_set(self) -> bool: ...
    async def wait(self, timeout: float = inf) -> None: ...


class Local:
    """The state that all clients of one event loop, or all blocking clients of one process, share."""

    def __init__(self) -> None:
        self.mutex = threading.Lock()  # never held across a wait
        self.turns: dict[Hashable, Any] = {}
        self.computations: dict[Hashable, Flag] = {}


class Runtime(Protocol):
    def task(self) -> asyncio.Task[Any] | None:
        """Return the task that a loss cancels. A blocking caller has none."""

    def local(self) -> Local: ...
    def flag(self) -> Flag: ...
    async def sleep(self, seconds: float) -> None: ...
    async def gather(self, calls: Iterable[Work[T]]) -> list[T]: ...
    def spawn(self, work: Work[None]) -> Job: ...

    async def join(self, job: Any, timeout: float = inf) -> None:
        """Wait for a job. It continues after the timeout, and after a cancellation of the caller."""


def finite(timeout: float) -> float | None:
    return None if timeout == inf else max(timeout, 0)


class _LoopFlag(asyncio.Event):
    async def wait(self, timeout: float = inf) -> None:  # type: ignore[override]
        with suppress(TimeoutError):
            async with asyncio.timeout(finite(timeout)):
                await super().wait()


class _Loop:
    def __init__(self) -> None:
        self._background: set[asyncio.Task[None]] = set()  # The event loop keeps only weak references to tasks.
        self._locals: WeakKeyDictionary[asyncio.AbstractEventLoop, Local] = WeakKeyDictionary()

    def task(self) -> asyncio.Task[Any] | None:
        return asyncio.current_task()

    def local(self) -> Local:
        loop = asyncio.get_running_loop()
        return self._locals.get(loop) or self._locals.setdefault(loop, Local())

    def flag(self) -> Flag:
        return _LoopFlag()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def gather(self, calls: Iterable[Work[T]]) -> list[T]:
        return await asyncio.gather(*calls)

    def spawn(self, work: Work[None]) -> Job:
        task = asyncio.create_task(work)
        self._background.add(task)
        task.add_done_callback(self._background.discard)
        return task

    async def join(self, job: Any, timeout: float = inf) -> None:
        await asyncio.wait([job], timeout=finite(timeout))


LOOP: Runtime = _Loop()
