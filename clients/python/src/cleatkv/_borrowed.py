"""The transport of Client(nc): the program's own nats-py connection."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from nats.aio.client import Client
from nats.aio.msg import Msg
from nats.aio.subscription import Subscription
from nats.errors import Error, MaxPayloadError, OutboundBufferLimitError

from ._failover import leave_if_cut_off, require_movable
from ._owner import check_origin
from ._private import drop_abandoned_socket
from ._shared import Mailbox, Shared
from ._transport import NO_HEADERS, Delivery, Lane, Message, Refused, Unanswered, Unavailable
from ._wire import denial_in


class Borrowed(Shared):
    def __init__(self, nc: Client, timeout: float, switch_servers: bool) -> None:
        if switch_servers:
            require_movable(nc)
        super().__init__(nc.new_inbox(), timeout)
        self._nc, self._moves = nc, switch_servers
        self._replies: Subscription | None = None
        self._feeds: dict[str, Subscription] = {}
        self._last_noted = nc.last_error

    @property
    def is_closed(self) -> bool:
        return super().is_closed or self._nc.is_closed or self._nc.is_draining  # A drain ends the subscriptions.

    @property
    def connected(self) -> bool:
        return self._replies is not None and self._nc.is_connected and not self.is_closed

    @property
    def epoch(self) -> int:
        return self._nc.stats["reconnects"]

    @property
    def max_payload(self) -> int:
        return self._nc.max_payload

    @property
    def moves(self) -> bool:
        return self._moves

    def check(self) -> None:
        if not self._monitor:
            check_origin(self._nc)
        super().check()

    async def exchange(
        self,
        messages: Sequence[Message],
        timeout: float,
        lane: Lane | None = None,
        once: bool = False,
        entries: list[Delivery] | None = None,
    ) -> Delivery:
        self.check()
        reply = await super().exchange(messages, timeout, lane, once, entries)
        if self._moves and not once:
            await leave_if_cut_off(self._nc, reply)
        return reply

    async def send(self, messages: Sequence[Message], reply: str) -> None:
        task = asyncio.current_task()
        assert task is not None
        cancellations = task.cancelling()
        for remaining, (subject, value, headers) in enumerate(messages, 1 - len(messages)):
            if not self.connected:
                raise Unavailable("no server is connected")
            try:
                await self._nc.publish(subject, value, "" if remaining else reply, dict(headers) or None)
            except MaxPayloadError as error:
                raise Refused(str(error)) from error
            except OutboundBufferLimitError as error:
                raise Unavailable(str(error)) from error
            except Exception as error:
                raise Unanswered(str(error) or type(error).__name__) from error
            if task.cancelling() > cancellations:  # nats-py has swallowed it while it waited for its buffer.
                raise asyncio.CancelledError

    async def _deliver(self, sid: bytes, message: Msg) -> None:
        self._receive(Delivery(message.subject, message.reply, message.data, message.headers or NO_HEADERS, sid))

    async def _subscribe(self, box: Mailbox) -> None:
        try:
            self._feeds[box.subject] = await self._nc.subscribe(box.subject, cb=partial(self._deliver, box.sid))
        except Error as error:
            raise Unavailable(str(error)) from error

    async def _unsubscribe(self, box: Mailbox) -> None:
        if subscription := self._feeds.pop(box.subject, None):
            with suppress(Error):
                await subscription.unsubscribe()

    async def _start(self) -> None:
        with suppress(Error):  # The connection is closing.
            self._replies = await self._nc.subscribe(f"{self._inbox}.*", cb=partial(self._deliver, b"0"))

    async def _stop(self) -> None:
        for box in list(self._boxes.values()):
            await self.drop(box)
        if self._replies:
            with suppress(Error):
                await self._replies.unsubscribe()

    def _inspect(self, now: float, paused: bool) -> bool:
        drop_abandoned_socket(self._nc)
        error = self._nc.last_error  # nats-py reports a denial only in this way.
        if error is not self._last_noted:
            self._last_noted = error
            if denial := denial_in(str(error)):
                self._denials[denial] += 1
        return False

    def _explained(self, text: str) -> str:
        error = self._nc.last_error
        return f"{text}; the last error was: {str(error) or type(error).__name__}" if error else text
