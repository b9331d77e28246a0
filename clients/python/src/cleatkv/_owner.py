"""Keeps an asyncio connection with its process and its event loop. Anywhere else, it would mix up or miss replies."""

import asyncio
import os
from math import inf
from time import monotonic
from typing import Any

from ._errors import WrongContext
from ._private import origin

FORKED = "the connection was opened before a fork; connect in each process, or use cleatkv.sync"
OTHER_LOOP = "the connection belongs to another event loop; connect on each loop, or use cleatkv.sync"

_forked_at = -inf


def _note_fork() -> None:
    global _forked_at
    _forked_at = monotonic()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_note_fork)


class Owner:
    """The process and the event loop of a connection's first use."""

    def __init__(self) -> None:
        self._pid = os.getpid()
        self._loop: asyncio.AbstractEventLoop | None = None

    @property
    def forked(self) -> bool:
        return self._pid != os.getpid()

    def check(self) -> asyncio.AbstractEventLoop:
        if self._pid != os.getpid():
            raise WrongContext(FORKED)
        loop = asyncio.get_running_loop()
        if self._loop is not loop:
            if self._loop:
                raise WrongContext(OTHER_LOOP)
            self._loop = loop
        return loop


def check_origin(nc: Any) -> None:
    """Check a connection that the program has opened itself, and that this package may not have seen before."""
    if found := origin(nc):
        loop, opened = found
        if opened < _forked_at:
            raise WrongContext(FORKED)
        if loop is not asyncio.get_running_loop():
            raise WrongContext(OTHER_LOOP)
