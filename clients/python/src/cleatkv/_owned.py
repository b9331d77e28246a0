"""The transport of `connect`: the asyncio client's own connection."""

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from time import monotonic
from typing import Any

from ._dial import Dialer, Race, backoff
from ._errors import Error, Timeout
from ._layers import Broken
from ._line import CHUNK, Line, Target
from ._login import Settings
from ._runtime import LOOP, Job
from ._shared import Mailbox, Shared
from ._transport import TICK, Message, Refused, Unavailable, cut_off
from ._watchdog import Hung
from ._wire import Ended, denial_in, publishes

log = logging.getLogger("cleatkv")

STABLE_AFTER = 1.0  # The client backs off after a connection that has lasted less.


class Owned(Shared):
    """It reconnects after every error. `ticked` is called ten times a second, and after each connect."""

    def __init__(self, settings: Settings, timeout: float) -> None:
        super().__init__(settings.new_inbox(), timeout)
        self.settings, self.dialer = settings, Dialer(settings)
        self.ticked: Callable[[], None] = lambda: None
        self.socket: _Socket | None = None
        self._connects = self._max_payload = 0
        self._keeper: Job | None = None
        self._race: Race | None = None
        self._reported = ""

    @property
    def connected(self) -> bool:
        return self.socket is not None and not self._closed

    @property
    def epoch(self) -> int:
        return self._connects

    @property
    def max_payload(self) -> int:
        return self._max_payload

    @property
    def moves(self) -> bool:
        return True

    @property
    def target(self) -> Target | None:
        return self.socket.line.target if self.socket else None

    async def open(self) -> None:
        try:
            await self.ready(monotonic() + self.timeout)
        except BaseException as error:
            await self.close()
            if not isinstance(error, Unavailable | Refused):
                raise
            cause = self.dialer.failure or "no server has answered"
            refusal = self._race.refusal if self._race else None
            raise refusal or Timeout(f"cannot connect within {self.timeout} s: {cause}") from None

    def send(self, messages: Sequence[Message], reply: str) -> None:
        if not self.socket:
            raise Unavailable("no server is connected")
        # Tasks that were woken together write together, so that the server stores their writes with one fsync.
        self.socket.write(publishes(messages, reply), len(self._pending) > 1 or self.socket.received > 1)

    def report(self, error: Exception) -> None:
        """Pass an error of the connection to the program's callback, or else log it, unless it is a repetition."""
        if "error_cb" in self.settings.options:
            self._call("error_cb", error)
        elif repr(error) != self._reported:
            self._reported = repr(error)
            log.warning("NATS connection error: %s", str(error) or type(error).__name__)

    async def _subscribe(self, box: Mailbox) -> None:
        if self.socket:
            self.socket.write(_sub(box))

    async def _unsubscribe(self, box: Mailbox) -> None:
        if self.socket:
            self.socket.write(b"UNSUB %b\r\n" % box.sid)

    async def _start(self) -> None:
        self._keeper = LOOP.spawn(self._keep_connected())

    async def _stop(self) -> None:
        if self._keeper:
            self._keeper.cancel()
            await LOOP.join(self._keeper)
        if self._connects:
            for callback in "disconnected_cb", "closed_cb":
                if job := self._call(callback):
                    await LOOP.join(job, 1)  # It may be waiting for this close.

    def _inspect(self, now: float, paused: bool) -> bool:
        self.ticked()
        if not (socket := self.socket):
            return False
        self.dialer.learn(socket.line)
        try:
            busy = socket.line.watchdog.check(now, paused)
        except Hung as error:
            socket.end(error)
            return False
        socket.write(b"")
        return busy

    def _explained(self, text: str) -> str:
        return self.dialer.explained(text)

    async def _keep_connected(self) -> None:
        unstable = 0
        while not self.is_closed:
            began = monotonic()
            try:
                line = await self._dial()
                began = monotonic()
                await self._serve(line)
            except Exception as error:
                if self.is_closed or (isinstance(error, Error) and not self._connects):
                    self._closed = True
                    return
                self.dialer.failure = error
                self.report(error)
            unstable = unstable + 1 if monotonic() - began < STABLE_AFTER else 0
            await asyncio.sleep(backoff(min(unstable, 3)) if unstable > 1 else 0)

    async def _dial(self) -> Line:
        loop, lines, won = asyncio.get_running_loop(), list[Line](), LOOP.flag()

        def receive(line: Line) -> None:
            lines.append(line)
            loop.call_soon_threadsafe(won.set)

        race = self._race = Race(self.dialer, receive)
        reported = self.dialer.failure
        try:
            race.start()
            while not race.over.is_set() and not self.is_closed:
                await won.wait(TICK)
                if lines:
                    break
                if (refusal := race.poll()) and not self._connects:
                    raise refusal
                if (failure := self.dialer.failure) and failure is not reported:
                    reported = failure
                    self.report(failure)
            if not lines:
                raise Broken(self._explained("no server has answered"))
            return lines.pop()
        finally:
            race.over.set()
            for line in lines:
                line.close()

    async def _serve(self, line: Line) -> None:
        """Use a connection until it ends, and raise the cause."""
        socket = _Socket(self, line)
        try:
            await asyncio.get_running_loop().create_connection(lambda: socket, sock=line.socket)
        except BaseException:
            line.close()
            raise
        try:
            if not socket.ended.done():
                self._adopt(socket)
            error = await asyncio.shield(socket.ended)
        finally:
            if not self.owner.forked:
                socket.end(Broken("the connection was closed"))
        self.dialer.learn(line)
        self.dialer.failed(line.target.address, error)
        if isinstance(error, Hung):
            self._fail_all(str(error))
        self._call("disconnected_cb")
        raise error

    def _adopt(self, socket: "_Socket") -> None:
        self.socket, self._max_payload = socket, socket.wire.info.get("max_payload", 0)
        self._connects += 1
        self._reported, self.dialer.failure = "", None
        socket.write(f"SUB {self._inbox}.* 0\r\n".encode() + b"".join(map(_sub, self._boxes.values())))
        self._wake()
        self.ticked()
        if self._connects > 1:
            self._call("reconnected_cb")

    def _violated(self, violation: str) -> None:
        if denial := denial_in(violation):
            self._denials[denial] += 1
        self.dialer.failure = Broken(violation.lower())
        self.report(self.dialer.failure)

    def _call(self, name: str, *args: Any) -> Job | None:
        """Run one of the program's callbacks in a task of its own, where it can neither delay nor end a reconnect."""

        async def call() -> None:
            try:
                await self.settings.options[name](*args)
            except Exception:
                log.exception("%s has failed", name)

        return LOOP.spawn(call()) if name in self.settings.options else None


def _sub(box: Mailbox) -> bytes:
    return b"SUB %b %b\r\n" % (box.subject.encode(), box.sid)


class _Socket(asyncio.BufferedProtocol):
    """A line that has passed to the event loop."""

    transport: asyncio.Transport

    def __init__(self, link: Owned, line: Line) -> None:
        self.line, self.wire = line, line.wire
        self.ended: asyncio.Future[Exception] = asyncio.get_running_loop().create_future()
        self.received = 0  # messages in the last read
        self._link = link
        self._unsent: list[bytes] = []
        self._buffer = memoryview(bytearray(CHUNK))  # asyncio would allocate 256 KiB for each read.
        line.socket.setblocking(False)

    def write(self, data: bytes, later: bool = False) -> None:
        """`later` gathers the writes of one turn of the loop into one system call."""
        if later:
            if not self._unsent:
                asyncio.get_running_loop().call_soon(self._flush)
            self._unsent.append(data)
            return
        if self._unsent:
            data, self._unsent = b"".join([*self._unsent, data]), []
        if self.ended.done():
            return
        try:
            if data := self.wire.seal(data):
                self.transport.write(data)
        except Broken as error:
            self.end(error)

    def end(self, error: Exception) -> None:
        if self.ended.done():
            return
        if self._link.socket is self:
            self._link.socket = None
        if isinstance(error, Ended):
            # A server that stops still executes what it receives, so the requests in the buffers must reach it.
            with suppress(Broken):
                self.transport.write(self.wire.seal(b"".join(self._unsent)))
            self.transport.close()
            asyncio.get_running_loop().call_later(self._link.timeout, self._abort)
        else:
            self.transport.abort()
        self.ended.set_result(error)

    def connection_made(self, transport: Any) -> None:
        self.transport = transport

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        wire, link, isolated = self.wire, self._link, False
        deliveries = wire.feed(self._buffer[:nbytes].tobytes())
        self.received = len(deliveries)
        for delivery in deliveries:
            link._receive(delivery)
            if delivery.headers and cut_off(delivery):
                isolated = True
        while wire.violations:
            link._violated(wire.violations.pop(0))
        if wire.failure:
            self.end(wire.failure)
        elif isolated:
            self.end(Broken("the server is cut off from its cluster"))
        elif wire.out:
            self.write(b"")

    def eof_received(self) -> None:
        self.end(Ended())

    def connection_lost(self, error: Exception | None) -> None:
        if not self.ended.done():
            if self._link.socket is self:
                self._link.socket = None
            self.ended.set_result(error or Broken("the connection was lost"))

    def _flush(self) -> None:
        if not self._link.owner.forked:
            self.write(b"")

    def _abort(self) -> None:
        if self.transport.get_write_buffer_size():
            self.transport.abort()
