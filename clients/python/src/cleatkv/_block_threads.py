"""Finds the threads that may be working for a block. Canceling the block does not stop them."""

import asyncio
import gc
import sys
import threading
from time import monotonic
from types import FrameType

POLL_INTERVAL = 0.02


def _current_frames() -> dict[int, FrameType]:
    if sys.version_info >= (3, 12) or not gc.isenabled():
        return sys._current_frames()
    gc.disable()  # On Python 3.11, a collection during the call can deadlock (CPython issue 106883).
    try:
        return sys._current_frames()
    finally:
        gc.enable()


def _jobs() -> dict[int | None, object]:
    """Return, by thread, an object that stands for its current job. An idle worker of a thread pool has none."""
    # Without the GIL, reading another thread's frames can crash. Each thread then counts as one job.
    if not getattr(sys, "_is_gil_enabled", lambda: True)():
        return {thread.ident: thread for thread in threading.enumerate() if thread is not threading.current_thread()}
    jobs: dict[int | None, object] = {}
    for thread, innermost in _current_frames().items():
        if thread != threading.get_ident() and (job := _job(innermost)):
            jobs[thread] = job
    return jobs


def _job(frame: FrameType) -> FrameType | None:
    called = None
    while frame.f_back:
        if frame.f_code.co_name == "_worker" and frame.f_globals.get("__name__") == "concurrent.futures.thread":
            return called
        called, frame = frame, frame.f_back
    return frame


class BlockThreads:
    """Python does not record who has started a thread or a pool's job, so all that began during the block count."""

    def __init__(self) -> None:
        self._unrelated = _jobs()

    def include_caller(self) -> None:
        """Count the calling thread's job, even if it is older than the block."""
        self._unrelated.pop(threading.get_ident(), None)

    def running(self) -> set[object]:
        return {job for thread, job in _jobs().items() if job is not self._unrelated.get(thread)}


async def ended_within(jobs: set[object], seconds: float) -> bool:
    end = monotonic() + seconds
    while jobs and not jobs.isdisjoint(_jobs().values()):
        if monotonic() >= end:
            return False
        await asyncio.sleep(POLL_INTERVAL)
    return True
