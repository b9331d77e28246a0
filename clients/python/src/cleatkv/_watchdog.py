"""Distinguishes a hung server from a slow link. Pings alone cannot, because they wait behind a large value."""

import struct
import sys
from contextlib import suppress

from ._layers import Broken
from ._wire import Wire

PING_INTERVAL = 0.75
SILENCE_MAX = 2.6

# Fewer bytes can be pongs, or writes in flight to a hung server, whose kernel still acknowledges them.
READ_MIN, QUEUE_MIN = 512, 8192


class Hung(Broken):
    """The server is silent, so no late reply will come from it."""

    def __init__(self) -> None:
        super().__init__("the server is silent")


class Watchdog:
    """Samples the traffic of a connection, and adds pings to its output."""

    def __init__(self, wire: Wire, descriptor: int) -> None:
        self._wire, self._descriptor = wire, descriptor
        self._pinged = 0.0
        self._read = self._deliveries = self._queued = 0

    def check(self, now: float, paused: bool) -> bool:
        """Report whether a large message is in transit, or raise Hung. `paused` means that the caller has not run."""
        wire, queued = self._wire, _unacknowledged(self._descriptor)
        sending = QUEUE_MIN < queued < self._queued
        receiving = wire.bytes_read - self._read > READ_MIN and wire.deliveries == self._deliveries
        self._read, self._deliveries, self._queued = wire.bytes_read, wire.deliveries, queued
        if sending:
            wire.heard = now
        elif paused:  # The server has had no ping to answer.
            wire.heard = max(wire.heard, now - PING_INTERVAL)
        if now - wire.heard > SILENCE_MAX:
            raise Hung
        if now - max(wire.heard, self._pinged) >= PING_INTERVAL:
            wire.out += b"PING\r\n"
            self._pinged = now
        return sending or receiving


def _unacknowledged(descriptor: int) -> int:
    """Return the bytes in the kernel's send queue, or 0 if that is not known."""
    if sys.platform == "linux":
        import fcntl
        import termios

        with suppress(OSError, ValueError):  # The socket is closed.
            return int(struct.unpack("i", fcntl.ioctl(descriptor, termios.TIOCOUTQ, bytes(4)))[0])
    return 0
