"""The runtime of cleatkv.sync. Its awaits block instead of suspending, so a coroutine runs to its end in one step.

A job is a thread, which gevent makes a greenlet. There is no event loop. The names in `threading` and `time` are looked
up at each use, because gevent may patch them after this import.
"""

import os
import threading
import time
from asyncio import CancelledError
from collections.abc import Awaitable, Iterable
from contextlib import suppress
from contextvars import ContextVar
from math import inf
from typing import Any, TypeVar

from ._runtime import Flag, Job, Local, Runtime, Work, finite
from ._transport import TICK

T = TypeVar("T")

_current: ContextVar["_Thread | None"] = ContextVar("cleatkv_job", default=None)


def run(work: Awaitable[T]) -> T:
    """Run shared logic on the calling thread."""
    coroutine: Any = work
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return stop.value  # type: ignore[no-any-return]
    coroutine.close()
    raise RuntimeError("cleatkv.sync has awaited something that needs an event loop")


def checkpoint() -> None:
    """End a canceled job. A thread cannot be interrupted, so every wait calls this."""
    job = _current.get()
    if job and (job.canceled.is_set() or job.done()):
        raise CancelledError


class _Thread:
    def __init__(self, work: Work[None]) -> None:
        self.canceled, self.ended, self._pid = threading.Event(), threading.Event(), os.getpid()
        threading.Thread(target=self._run, args=(work,), daemon=True, name="cleatkv").start()

    def cancel(self) -> None:
        if not self.done():
            self.canceled.set()

    def done(self) -> bool:
        return self._pid != os.getpid() or self.ended.is_set()  # A job stays with the parent of a fork.

    def _run(self, work: Work[None]) -> None:
        _current.set(self)
        try:
            with suppress(CancelledError):
                run(work)
        finally:
            self.ended.set()


class _Flag:
    def __init__(self) -> None:
        self._event = threading.Event()

    def set(self) -> None:
        self._event.set()

    def is_set(self) -> bool:
        return self._event.is_set()

    async def wait(self, timeout: float = inf) -> None:
        end = time.monotonic() + timeout
        # On Windows, Ctrl-C does not interrupt a wait.
        while (left := end - time.monotonic()) > 0 and not self._event.wait(min(left, 5 * TICK)):
            checkpoint()


class _Threads:
    def __init__(self) -> None:
        self._locals: dict[int, Local] = {}  # by process

    def task(self) -> None:
        return None

    def local(self) -> Local:
        pid = os.getpid()
        return self._locals.get(pid) or self._locals.setdefault(pid, Local())

    def flag(self) -> Flag:
        return _Flag()

    async def sleep(self, seconds: float) -> None:
        job = _current.get()
        (job.canceled.wait if job else time.sleep)(max(seconds, 0))
        checkpoint()

    async def gather(self, calls: Iterable[Work[T]]) -> list[T]:
        return [await call for call in calls]

    def spawn(self, work: Work[None]) -> Job:
        return _Thread(work)

    async def join(self, job: Any, timeout: float = inf) -> None:
        if not job.done():
            job.ended.wait(finite(timeout))


THREADS: Runtime = _Threads()
