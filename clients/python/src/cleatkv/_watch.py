"""Watches: each change of the keys that match a filter, as an event."""

from collections import deque
from time import monotonic
from typing import Any, Self

from ._core import CLAIM_SUFFIX, FIRST_READ_TIMEOUT, RELOAD_TIMEOUT, RETRY_PAUSE, Core
from ._entry import Event, event_of
from ._errors import Error, NotFound, Timeout, WrongContext
from ._feed import Changes, Feed, Incomplete, Position, StateFeed
from ._transport import Delivery, Unavailable
from ._view import REFUSAL_PAUSE

MISSED = Event("missed", "", None, 0)

# The server does not deliver a value that has expired, or that a stream purge has removed.
_WITHHELD = "a value came and went before it was delivered"


class EventFeed(Feed):
    """Turns changes and removals into events.

    `live` has the revision of each key with a value, because the server also reports the removal of a marker.
    """

    def __init__(self, core: Core, position: Position, live: dict[str, int], events: deque[Event]) -> None:
        super().__init__(core, position)
        self._live, self._events = live, events
        self._awaited: set[int] = set()  # revisions whose removal has overtaken them

    def _event(self, event: dict[str, Any]) -> None:
        for removal in event.get("keys", ()):
            if removal["seq"] > self._last and not removal["subject"].endswith(CLAIM_SUFFIX):
                self._awaited.add(removal["seq"])
        super()._event(event)

    def _change(self, key: str, value: bytes | None, revision: int, pending: int, delivery: Delivery) -> None:
        self._awaited.discard(revision)
        reason = delivery.headers.get("Nats-Marker-Reason")  # Such a marker stands for the removal before it.
        self._remove_before(revision, key if reason else "")
        if self._live.pop(key, None) is None and reason == "MaxAge":
            raise Incomplete(_WITHHELD)
        if value is not None:
            self._live[key] = revision
        self._events.append(event_of(key, value, revision, delivery.headers))
        self._mark(revision)  # A feed that resumes here reports the later removals again.

    def _settle(self) -> None:
        self._last = max([self._last, *(removal["after"] for removal in self._removals)])
        self._remove_before(self._last + 1, "")

    def _remove_before(self, revision: int, marked: str) -> None:
        due = 0
        while due < len(self._removals) and self._removals[due]["after"] < revision:
            removal, due = self._removals[due], due + 1
            key = removal["subject"][self._prefix :]
            if removal["seq"] in self._awaited:
                raise Incomplete(_WITHHELD)
            if key != marked and key in self._live and self._live[key] <= removal["seq"]:
                if removal.get("single"):
                    raise Incomplete("an older value may be current again")
                del self._live[key]
                self._events.append(Event("delete" if removal.get("purged") else "expire", key, None, 0))
        del self._removals[:due]


class Watch:
    """An iterator of events, for one reader. It receives only while it is being read, so a slow reader needs no memory.

    `error` says why it cannot receive at the moment, and is None otherwise. It resumes by itself.
    """

    def __init__(self, core: Core, filter: str, initial: bool) -> None:
        self.error: Error | None = None
        self._core, self._filter, self._initial = core, filter, initial
        self._events: deque[Event] = deque()
        self._live: dict[str, int] = {}
        self._position: Position | None = None  # None until the keys are loaded
        self._feed: Feed | None = None
        self._closed = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event:
        """Wait for the next event, also through an outage. Closing the watch or its client ends the iteration."""
        core = self._core
        core.link.check()
        while not self._closed and not self._events and not core.link.is_closed:
            try:
                if self.error and not self._feed:
                    await core.reload(RELOAD_TIMEOUT)
                await self._advance(FIRST_READ_TIMEOUT)
                self.error = None
            except Unavailable as error:
                self.error = Timeout(f"the watch of {core.name} > {self._filter} is interrupted: {error}")
                await self._recover(isinstance(error, Incomplete), RETRY_PAUSE)
            except WrongContext:
                raise
            except Error as error:
                self.error = error
                resuming = self._position is not None
                await self._recover(True, 0 if resuming else REFUSAL_PAUSE)
                if not resuming and not isinstance(error, NotFound) and not core.link.is_closed:
                    raise
        if self._closed or not self._events:
            await self.close()
            raise StopAsyncIteration
        return self._events.popleft()

    async def close(self) -> None:
        self._closed = True
        await self._drop_feed()

    async def _open(self, limit: float) -> Self:
        """The timeout restarts with each progress, as that of a view."""
        self._core.link.check()
        end, obstacle = monotonic() + limit, "the server has not answered"
        try:
            while not isinstance(self._feed, EventFeed):
                feed, received = self._feed, self._feed.received if self._feed else 0
                if (self._feed or self._core.link).overdue(end):
                    raise Timeout(f"cannot start a watch within {limit} s: {obstacle}")
                try:
                    await self._advance(min(FIRST_READ_TIMEOUT, max(end - monotonic(), RETRY_PAUSE)))
                except Unavailable as error:
                    obstacle = str(error)
                    await self._recover(True, RETRY_PAUSE)
                    await self._core.reload(end - monotonic())
                    self._events.clear()
                else:
                    if feed and feed.received > max(received, 1):
                        end = monotonic() + limit
        except BaseException:
            await self.close()
            raise
        return self

    async def _advance(self, timeout: float) -> None:
        """Take one step: open a feed, receive from it, or end it. One feed loads the keys, and another follows them."""
        core, feed = self._core, self._feed
        if feed:
            try:
                await feed.receive()
            finally:
                if isinstance(feed, EventFeed):
                    self._position = feed.position
            if feed.due or (isinstance(feed, StateFeed) and self._position):
                await self._drop_feed()
            return
        if self._position:
            feed = EventFeed(core, self._position, self._live, self._events)
        else:
            feed = StateFeed(core, None, dict, self._loaded)
        try:
            await feed.open(self._filter, timeout, values=self._initial or self._position is not None)
        except BaseException:
            await feed.close()
            raise
        self._feed = feed
        if self._closed:
            await self._drop_feed()

    def _loaded(self, changes: Changes, replace: bool, position: Position) -> None:
        if not replace:  # The next feed delivers these changes one by one.
            return
        values = sorted((stored[1], key, stored[0]) for key, stored in changes.items() if stored)
        self._position, self._live = position, {key: revision for revision, key, _ in values}
        if self._initial:
            self._events.extend(Event("put", key, value, revision) for revision, key, value in values)

    async def _recover(self, incomplete: bool, pause: float) -> None:
        await self._drop_feed()
        if incomplete and self._position:
            self._position = None
            self._events.append(MISSED)
        if not self._events and not self._closed:
            await self._core.io.sleep(pause)

    async def _drop_feed(self) -> None:
        feed, self._feed = self._feed, None
        if feed:
            await feed.close()
