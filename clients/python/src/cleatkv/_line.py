"""One blocking socket to a server, and its handshake."""

import os
import socket
from collections.abc import Callable
from contextlib import suppress
from time import monotonic
from typing import NamedTuple
from weakref import WeakSet

from ._layers import Broken, Layer, Tls, WebSocket
from ._login import Endpoint, Settings
from ._transport import TICK, Delivery
from ._watchdog import Hung, Watchdog
from ._wire import Wire

CHUNK = 1 << 16

Address = tuple[str, int]


class Misconfigured(Broken):
    """The options do not allow a login to this server."""


class Target(NamedTuple):
    """One address of a URL."""

    endpoint: Endpoint
    host: str

    @property
    def address(self) -> Address:
        return self.host, self.endpoint.port


class Line:
    """Its methods raise Broken. An exception from a signal handler passes unchanged, and leaves the line unusable."""

    def __init__(self, target: Target, timeout: float) -> None:
        self.target, self.wire, self.opened = target, Wire(), monotonic()
        try:
            self.socket = socket.socket(socket.AF_INET6 if ":" in target.host else socket.AF_INET)
        except OSError as error:
            raise _broken(error) from error
        try:
            self.socket.settimeout(timeout)
            self.socket.connect(target.address)
            self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self.socket.settimeout(TICK)
        except BaseException as error:
            self.socket.close()
            if isinstance(error, OSError):
                raise _broken(error) from error
            raise
        self.watchdog = Watchdog(self.wire, self.socket.fileno())
        if hasattr(os, "fork"):
            self._descriptor, self._identity = self.socket.fileno(), os.fstat(self.socket.fileno())
            _lines.add(self)

    def greet(self, settings: Settings, end: float, checkpoint: Callable[[], None]) -> None:
        """Wait for the server's INFO. Only that shows that it runs, because its kernel accepts connections."""
        endpoint = self.target.endpoint
        if settings.tls_first or (endpoint.websocket and settings.secure):
            self._add(Tls(settings.tls, settings.tls_hostname(endpoint)), end, checkpoint)
        if endpoint.websocket:
            self._add(WebSocket(endpoint.netloc(), endpoint.path), end, checkpoint)
        self._await(lambda: bool(self.wire.info), end, checkpoint)

    def login(self, settings: Settings, end: float, checkpoint: Callable[[], None]) -> None:
        endpoint, info = self.target.endpoint, self.wire.info
        if not self.wire.layers and (settings.secure or info.get("tls_required")):
            if not info.get("tls_required") and not info.get("tls_available"):
                raise Misconfigured("TLS is required, but the server does not offer it")
            info.pop("connect_urls", None)  # Nothing has authenticated them.
            self._add(Tls(settings.tls, settings.tls_hostname(endpoint)), end, checkpoint)
        self.wire.out += settings.connect_line(endpoint, info)
        self.ping(end, checkpoint)

    def ping(self, end: float, checkpoint: Callable[[], None]) -> None:
        pongs = self.wire.pongs
        self.wire.out += b"PING\r\n"
        self._await(lambda: self.wire.pongs > pongs, end, checkpoint)

    def send(self, data: bytes, stalled: Callable[[], None]) -> None:
        """After Broken, the server has not received the end of the data. `stalled` is called about once a tick."""
        data = self.wire.seal(data)
        while data:
            try:
                sent = self.socket.send(data)
            except OSError as error:
                if not _timed_out(error):
                    raise _broken(error) from error
                sent = 0
            if sent == len(data):
                return
            data = memoryview(data)[sent:]  # type: ignore[assignment]
            stalled()

    def receive(self) -> list[Delivery]:
        """Return what arrives within a tick. Call it only if `wire.failure` is not set."""
        try:
            data = self.socket.recv(CHUNK)
        except OSError as error:
            if not _timed_out(error) and not isinstance(error, BlockingIOError):
                self.wire.failure = _broken(error)
            return []
        return self.wire.feed(data)

    def catch_up(self) -> None:
        """Process what has arrived, without waiting."""
        self.socket.settimeout(0)
        read = -1
        while read != self.wire.bytes_read and not self.wire.failure:
            read = self.wire.bytes_read
            self.receive()
        self.socket.settimeout(TICK)
        if self.wire.failure:
            raise self.wire.failure

    def close(self) -> None:
        self.socket.close()

    def _add(self, layer: Layer, end: float, checkpoint: Callable[[], None]) -> None:
        self.wire.layers.append(layer)
        self._await(lambda: layer.ready, end, checkpoint)

    def _await(self, condition: Callable[[], bool], end: float, checkpoint: Callable[[], None]) -> None:
        def check() -> None:
            checkpoint()
            if monotonic() > end:
                raise Hung

        while not condition():
            try:
                self.send(b"", check)
            except Hung:
                raise
            except Broken:
                self.catch_up()  # The server may have said why it has closed the connection.
                raise
            read = self.wire.bytes_read
            self.receive()
            if self.wire.failure:
                raise self.wire.failure
            if read == self.wire.bytes_read:
                check()


def _timed_out(error: OSError) -> bool:
    return error.args == ("timed out",)


def _broken(error: OSError) -> Broken:
    """An error without a number is not the socket's. An alarm's handler may have raised TimeoutError."""
    if error.errno is None and not _timed_out(error):
        raise error
    return Broken(str(error))


_lines: WeakSet[Line] = WeakSet()


def _disown_sockets() -> None:
    """Replace the parent's sockets in the child of a fork, whose event loop or greenlets would read its replies."""
    for line in list(_lines):
        with suppress(OSError):  # The socket is closed.
            if os.path.samestat(os.fstat(line._descriptor), line._identity):
                with socket.socket(type=socket.SOCK_DGRAM) as silent:
                    silent.setblocking(False)
                    os.dup2(silent.fileno(), line._descriptor, inheritable=False)
    _lines.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_disown_sockets)
