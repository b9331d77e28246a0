"""The transport of cleat_lock: the `request` of the program's own connection, in any version of nats-py."""

import asyncio
from collections.abc import Sequence
from typing import Any, Protocol

from nats.errors import ConnectionDrainingError, MaxPayloadError, NoRespondersError, OutboundBufferLimitError

from ._failover import leave_if_cut_off, require_movable
from ._owner import Owner, check_origin
from ._private import drop_abandoned_socket
from ._runtime import LOOP
from ._transport import (
    NO_HEADERS,
    TICK,
    Delivery,
    Forbidden,
    Lane,
    Message,
    NoResponders,
    Refused,
    Unanswered,
    Unavailable,
)
from ._wire import denial_in, denies


class Connection(Protocol):
    """The part of nats-py's client that cleat_lock uses."""

    @property
    def is_closed(self) -> bool: ...
    @property
    def last_error(self) -> Exception | None: ...
    async def publish(self, subject: str, payload: bytes, *, headers: dict[str, str]) -> None: ...
    async def request(self, subject: str, payload: bytes, *, timeout: float, headers: Any = None) -> Any: ...


class Plain:
    """It has no subscription of its own, so it also works while the connection drains."""

    io = LOOP

    def __init__(self, nc: Connection, switch_servers: bool) -> None:
        if switch_servers:
            require_movable(nc)
        self.moves = switch_servers
        self._nc, self._owner = nc, Owner()

    @property
    def max_payload(self) -> int:
        return getattr(self._nc, "max_payload", 0)

    def check(self) -> None:
        self._owner.check()
        check_origin(self._nc)

    async def exchange(
        self, messages: Sequence[Message], timeout: float, lane: Lane | None = None, once: bool = False
    ) -> Delivery:
        self.check()
        nc, earlier = self._nc, self._nc.last_error
        if nc.is_closed:
            raise Refused("the connection is closed")
        if not once:
            drop_abandoned_socket(nc)
        try:
            reply = await self._request(messages, timeout)
        except (MaxPayloadError, ConnectionDrainingError) as error:
            raise Refused(str(error)) from error
        except NoRespondersError as error:
            raise NoResponders from error
        except OutboundBufferLimitError as error:
            raise Unavailable(str(error)) from error
        except Exception as error:
            # nats-py lets a denied request time out, and reports the denial on the connection.
            if nc.last_error is not earlier and denies(denial_in(str(nc.last_error)), messages[-1].subject):
                raise Forbidden(str(nc.last_error)) from error
            raise Unanswered(str(error) or type(error).__name__) from error
        delivery = Delivery(reply.subject, "", reply.data, reply.headers or NO_HEADERS)
        if self.moves and not once:
            await leave_if_cut_off(nc, delivery)
        return delivery

    async def _request(self, messages: Sequence[Message], timeout: float) -> Any:
        """Use a task, because nats-py drops some cancellations, and its timeout omits the wait for a full buffer."""
        *members, last = messages

        # One task sends all messages, because the server limits the batches that are open at the same time.
        async def send() -> Any:
            for member in members:
                await self._nc.publish(member.subject, member.value, headers=dict(member.headers))
            return await self._nc.request(last.subject, last.value, timeout=timeout, headers=dict(last.headers) or None)

        task = asyncio.create_task(send())
        try:
            await asyncio.wait([task], timeout=timeout + TICK)
            if not task.done():
                raise TimeoutError
            return task.result()
        finally:
            task.cancel()
            task.add_done_callback(lambda _: task.cancelled() or task.exception())
