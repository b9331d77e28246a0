"""TLS and WebSocket without I/O, so that a connection can pass from the thread that dials it to an event loop."""

import base64
import os
import ssl
import struct
from typing import Protocol

RECORD_MAX = 1 << 14
RESPONSE_MAX = 1 << 16


class Broken(Exception):
    """A connection has failed."""


class Layer(Protocol):
    ready: bool  # its handshake is complete
    ended: bool  # the server has ended its stream, and may still read

    def encode(self, data: bytes) -> bytes:
        """Return what to send, including the layer's own messages."""

    def decode(self, data: bytes) -> bytes: ...


class Tls:
    """Unlike an SSLSocket, it also works with a context that is older than gevent's patches."""

    def __init__(self, context: ssl.SSLContext, hostname: str) -> None:
        self.ready = self.ended = False
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._ssl = context.wrap_bio(self._incoming, self._outgoing, server_hostname=hostname)
        self.decode(b"")

    def encode(self, data: bytes) -> bytes:
        rest = memoryview(data)
        try:
            while rest:
                rest = rest[self._ssl.write(rest) :]
        except ssl.SSLError as error:
            raise Broken(str(error)) from error
        return self._outgoing.read()

    def decode(self, data: bytes) -> bytes:
        self._incoming.write(data)
        parts = []
        try:
            if not self.ready:
                self._ssl.do_handshake()
                self.ready = True
            while (self._incoming.pending or self._ssl.pending()) and not self.ended:
                parts.append(self._ssl.read(RECORD_MAX))
                self.ended = not parts[-1]
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLZeroReturnError:
            self.ended = True
        except ssl.SSLError as error:
            raise Broken(str(error)) from error
        return b"".join(parts)


class WebSocket:
    """The client's side of RFC 6455, without extensions. NATS ignores the boundaries of frames."""

    BINARY, CLOSE, PING, PONG = 2, 8, 9, 10

    def __init__(self, host: str, path: str) -> None:
        self.ready = self.ended = False
        self._buffer = b""
        self._payload = 0  # the bytes of the current data frame that have yet to arrive
        self._out = (
            f"GET {path} HTTP/1.1\r\nHost: {host}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
            f"Sec-WebSocket-Key: {base64.b64encode(os.urandom(16)).decode()}\r\nSec-WebSocket-Version: 13\r\n\r\n"
        ).encode()

    def encode(self, data: bytes) -> bytes:
        out, self._out = self._out, b""
        return out + _frame(self.BINARY, data) if data else out

    def decode(self, data: bytes) -> bytes:
        data, parts, at = self._buffer + data, [], 0
        if not self.ready:
            at = self._upgrade(data)
        while self.ready and at < len(data):
            if self._payload:
                parts.append(data[at : at + self._payload])
                at, self._payload = at + len(parts[-1]), self._payload - len(parts[-1])
            elif size := self._begin_frame(data[at : at + 127]):
                at += size
            else:
                break
        self._buffer = data[at:]
        return b"".join(parts)

    def _upgrade(self, data: bytes) -> int:
        """Return the size of the HTTP response, or 0 if it is incomplete."""
        response, complete, _ = data.partition(b"\r\n\r\n")
        status, ended, _ = data.partition(b"\r\n")
        if (ended and not status.startswith(b"HTTP/1.1 101")) or len(response) > RESPONSE_MAX:
            raise Broken(f"the server has not accepted a WebSocket: {status[:60]!r}")
        self.ready = bool(complete)
        return len(response) + len(complete) if complete else 0

    def _begin_frame(self, data: bytes) -> int:
        """Consume the header of a data frame, or a whole control frame. Return its size, or 0 if it is incomplete."""
        if len(data) < 2:
            return 0
        opcode, length = data[0] & 0x0F, data[1] & 0x7F
        size = 2 + (length if opcode >= self.CLOSE else {126: 2, 127: 8}.get(length, 0))
        if len(data) < size:
            return 0
        if opcode == self.PING:
            self._out += _frame(self.PONG, data[2:size])
        elif opcode == self.CLOSE:
            self.ended = True
        elif opcode < self.CLOSE:
            self._payload = int.from_bytes(data[2:size]) if size > 2 else length
        return size


def _frame(opcode: int, data: bytes) -> bytes:
    size, mask = len(data), os.urandom(4)
    if size < 126:
        header = struct.pack("!BB", 0x80 | opcode, 0x80 | size)
    elif size < 1 << 16:
        header = struct.pack("!BBH", 0x80 | opcode, 0x80 | 126, size)
    else:
        header = struct.pack("!BBQ", 0x80 | opcode, 0x80 | 127, size)
    masked = int.from_bytes(data) ^ int.from_bytes((mask * (size // 4 + 1))[:size])
    return header + mask + masked.to_bytes(size)
