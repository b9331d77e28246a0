"""`client.nc`: a second connection, of nats-py, for everything that is not a call of this package."""

import asyncio
from contextlib import suppress
from time import monotonic
from typing import Any
from urllib.parse import ParseResult, urlparse

from nats.errors import ConnectionClosedError, Error, NoServersError

from ._errors import OutcomeUnknown
from ._line import Target
from ._login import LoginOptions
from ._owned import Owned
from ._private import PersistentClient, drop_abandoned_socket
from ._runtime import LOOP, Job
from ._transport import Refused, Unavailable

# The client's own connection detects a hung server. These pings only find a socket that has died alone.
PING_INTERVAL = 10
RECONNECT_PAUSE = 0.25

_UNCONFIRMED = "the server has not confirmed all messages that were published through client.nc"


class Companion(PersistentClient):
    """Its first use opens it. Until then, it reports the state of the client's own connection.

    It knows only the address to which that connection goes, and follows its moves. So it needs no lookup, and leaves a
    hung server as soon.
    """

    def __init__(self, link: Owned) -> None:
        super().__init__()
        self.__link = link
        self.__opening: Job | None = None
        self.__confirming: Job | None = None
        self.__opened = False
        self.__epoch = 1  # of the link's socket that it has last followed
        self.__reconnects = 0  # its own, when the link was last connected
        self.__published = self.__confirmed = 0
        self.__doubted = 0  # the messages up to this one may have been lost with a socket
        link.ticked = self.__follow

    @property
    def is_connected(self) -> bool:
        return super().is_connected if self.__opening else self.__link.connected

    @property
    def is_reconnecting(self) -> bool:
        return super().is_reconnecting if self.__opening else not self.__link.connected and not self.is_closed

    @property
    def is_closed(self) -> bool:
        return super().is_closed if self.__opening else self.__link.is_closed

    @property
    def connected_url(self) -> ParseResult | None:
        if self.__opening:
            return super().connected_url
        return urlparse(_url(target)) if (target := self.__link.target) else None

    @property
    def max_payload(self) -> int:
        return super().max_payload if self.__opened else self.__link.max_payload

    def new_inbox(self) -> str:
        return self.__link.settings.new_inbox()

    async def publish(
        self, subject: str, payload: bytes = b"", reply: str = "", headers: dict[str, str] | None = None
    ) -> None:
        await self.__ready()
        await super().publish(subject, payload, reply, headers)
        self.__published += not reply  # A request has its own confirmation.

    async def request(self, *args: Any, **options: Any) -> Any:
        await self.__ready()
        return await super().request(*args, **options)

    async def subscribe(self, *args: Any, **options: Any) -> Any:
        await self.__ready()
        return await super().subscribe(*args, **options)

    async def flush(self, *args: Any, **options: Any) -> None:
        await self.__ready()
        await super().flush(*args, **options)

    async def rtt(self, *args: Any, **options: Any) -> float:
        await self.__ready()
        return await super().rtt(*args, **options)

    async def drain(self) -> None:
        if self.__opened:
            await super().drain()
        await self.close()

    async def close(self) -> None:
        """Deliver what was published, or raise OutcomeUnknown. Close the client in either case."""
        link = self.__link
        if link.owner.forked:
            return
        link.check()
        try:
            delivered = await self.__deliver()
        finally:
            try:
                await self.__shut()
            finally:
                await link.close()
        if not delivered:
            raise OutcomeUnknown(_UNCONFIRMED)

    async def report(self, error: Exception) -> None:
        if self.__link.connected:  # Otherwise, the link reports the same outage.
            self.__link.report(error)

    async def __ready(self) -> None:
        link = self.__link
        link.check()
        if self.__opened:
            return
        end = monotonic() + link.timeout
        try:
            await link.ready(end)
        except Refused as error:
            raise ConnectionClosedError from error
        except Unavailable as error:
            raise NoServersError from error
        assert link.target
        self.__opening = self.__opening or LOOP.spawn(self.__open(link.target))
        await LOOP.join(self.__opening, end - monotonic())
        if not self.__opened:
            raise NoServersError from self.last_error

    async def __open(self, target: Target) -> None:
        settings = self.__link.settings
        login = {name: value for name, value in settings.options.items() if name in LoginOptions.__optional_keys__}
        if settings.secure:
            login["tls"] = settings.tls
        try:
            await self.connect(
                _url(target),
                max_reconnect_attempts=-1,
                reconnect_time_wait=RECONNECT_PAUSE,  # type: ignore[arg-type]
                ping_interval=PING_INTERVAL,
                error_cb=self.report,
                disconnected_cb=self.__disconnected,
                **login | self.__options(target) | {"dont_randomize": True},
            )
        except Exception as error:
            self.__link.report(error)
            self.__opening = None
        else:
            self.__opened, self.__reconnects = True, self.stats["reconnects"]

    def __options(self, target: Target) -> dict[str, Any]:
        settings = self.__link.settings
        secrets = {"user": None, "password": None, "token": None} | settings.secrets(target.endpoint)
        return secrets | {"tls_hostname": settings.tls_hostname(target.endpoint)}

    async def __disconnected(self) -> None:
        if self.__confirming:
            self.__confirming.cancel()
        if self.__confirmed < self.__published and not self.is_closed:
            self.__doubted = self.__published
            self.__link.report(OutcomeUnknown(f"the connection was lost; {_UNCONFIRMED}"))

    def __follow(self) -> None:
        link, target = self.__link, self.__link.target
        drop_abandoned_socket(self)
        if not target:
            return
        moved, self.__epoch = link.epoch != self.__epoch, link.epoch
        if not self.__opening:
            self.stats["reconnects"] += moved
            return
        if [server.uri for server in self.server_pool] != [urlparse(_url(target))]:
            with suppress(Error):  # It is closed between the attempts of its first connect.
                self.set_server_pool([_url(target)])
                self.options.update(self.__options(target))
        if moved and self.__opened:
            stayed = self.stats["reconnects"] == self.__reconnects
            if stayed or self.connected_url != urlparse(_url(target)):
                LOOP.spawn(self.force_reconnect())
        self.__reconnects = self.stats["reconnects"]
        self.__start_confirming()

    def __start_confirming(self) -> None:
        idle = not self.__confirming or self.__confirming.done()
        if idle and self.__confirmed < self.__published and self.is_connected:
            self.__confirming = LOOP.spawn(self.__confirm())

    async def __confirm(self) -> None:
        published = self.__published
        with suppress(Error, OSError):
            for _ in range(2):  # The first ping can overtake the messages in nats-py's buffer.
                await super().flush(2 * PING_INTERVAL)
            if self.is_connected:
                self.__confirmed = published

    async def __deliver(self) -> bool:
        """A failover that was over before the close does not count. It has been reported, and is usual in core NATS."""
        end, reported = monotonic() + self.__link.timeout, self.__doubted if self.is_connected else self.__confirmed
        if self.is_closed:
            return True
        while self.__confirmed < self.__published and monotonic() < end and not self.is_closed:
            self.__start_confirming()
            await asyncio.sleep(0.005)
        return self.__confirmed == self.__published and self.__doubted <= reported

    async def __shut(self) -> None:
        if not self.__opening:
            return
        for job in self.__opening, self.__confirming:
            if job:
                job.cancel()
        if self.__confirmed < self.__published:  # nats-py would wait for a hung server to take them.
            await self.force_reconnect()
            await asyncio.sleep(0)
            drop_abandoned_socket(self)
        await LOOP.join(LOOP.spawn(self.__close_socket()), 1)

    async def __close_socket(self) -> None:
        with suppress(Exception):  # It has failed already.
            await super().close()


def _url(target: Target) -> str:
    endpoint = target.endpoint
    if endpoint.websocket:  # A proxy needs the name.
        return f"{endpoint.scheme}://{endpoint.netloc()}{endpoint.path}"
    return f"{endpoint.scheme}://{endpoint.netloc(target.host)}"
