"""Finds the threads that may be working for a block. Canceling the block does not stop them."""

import asyncio
import sys
import threading
from time import monotonic
from types import FrameType

POLL_INTERVAL = 0.02


def _jobs() -> dict[int, FrameType]:
    """Return, by thread, a frame that lasts as long as its job. An idle worker of a thread pool has none."""
    jobs = {}
    for thread, innermost in sys._current_frames().items():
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

    def running(self) -> set[FrameType]:
        return {job for thread, job in _jobs().items() if job is not self._unrelated.get(thread)}


async def ended_within(jobs: set[FrameType], seconds: float) -> bool:
    end = monotonic() + seconds
    while jobs and not jobs.isdisjoint(_jobs().values()):
        if monotonic() >= end:
            return False
        await asyncio.sleep(POLL_INTERVAL)
    return True
