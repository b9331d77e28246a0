"""Distinguishes a hung server from a slow link. nats-py's pings cannot, because they wait behind a large value."""

import struct
import sys
from contextlib import suppress
from time import monotonic
from typing import Any

from ._private import PatchedClient

PING_INTERVAL = 0.75
SILENCE_MAX = 2.6

# Fewer bytes can be pongs, or writes in flight to a hung server, whose kernel still acknowledges them.
READ_MIN, QUEUE_MIN = 512, 8192


class Watchdog:
    """Samples the traffic of a connection."""

    def __init__(self, nc: PatchedClient) -> None:
        self._nc = nc
        self._alive = monotonic()
        self._read = self._messages = self._queued = 0

    def check(self, now: float, paused: bool) -> bool:
        """Report whether a large message is in transit. `paused` means that this process has not run for a while."""
        nc = self._nc
        read, messages, queued = nc.bytes_read, nc.stats["in_msgs"], _unacknowledged(nc.socket())
        sending = QUEUE_MIN < queued < self._queued
        receiving = read - self._read > READ_MIN and messages == self._messages
        if read != self._read or sending or not nc.is_connected:
            self._alive = now
        elif paused:  # The server has had no ping to answer.
            self._alive = max(self._alive, now - PING_INTERVAL)
        self._read, self._messages, self._queued = read, messages, queued
        return sending or receiving

    def hung(self, now: float) -> bool:
        return now - self._alive > SILENCE_MAX


def _unacknowledged(socket: Any) -> int:
    """Return the bytes in the kernel's send queue, or 0 if that is not known."""
    if sys.platform == "linux" and socket:
        import fcntl
        import termios

        with suppress(OSError, ValueError):  # The socket is closed.
            return int(struct.unpack("i", fcntl.ioctl(socket.fileno(), termios.TIOCOUTQ, bytes(4)))[0])
    return 0
