"""The calls of an open bucket."""

import base64
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from contextlib import AbstractAsyncContextManager
from functools import partial
from json import dumps
from math import inf
from time import monotonic
from typing import Any, NamedTuple, TypeVar

from . import _many
from ._api import NO_MESSAGE, UPGRADE_INCOMPLETE, Reply, direct_reply, error_code, settled
from ._api import Entry as State
from ._compute import Computation, Compute
from ._core import CLAIM_SUFFIX, Core
from ._entry import Count, Entry, Event, event_of
from ._errors import Conflict, Unsupported
from ._feed import check_filter
from ._lease import Lease, leased
from ._lock import Lock, locked
from ._opening import Opening
from ._register import Registration
from ._transaction import Transaction, Update
from ._transport import Message, Unavailable
from ._values import (
    LEASE_HEADER,
    NANOSECONDS,
    UNSET,
    Duration,
    encode,
    expected,
    int64,
    lifetime,
    timeout_seconds,
    ttl_seconds,
)
from ._view import View
from ._watch import Watch

T = TypeVar("T")

# A page of a range should take at most PAGE_TIME, because the connection's lock renewals wait behind it.
PAGE_TIME, PAGE_BYTES_MIN, PAGE_BYTES_MAX = 0.4, 32 << 10, 900 << 10

# One touch without a responder proves nothing, because the server may have just started.
UNSERVED_MAX = 5

INVALID_JSON = 10025  # the answer of 0.13 to an option that it does not know


class Leader(NamedTuple):
    """The holder of a lock."""

    value: str
    token: int


class Bucket:
    """An open bucket. It needs no closing.

    A call retries through an outage until its `timeout`, and then raises Timeout. A write that was sent but not
    confirmed raises OutcomeUnknown instead, and is not repeated. Writes return the new revision.
    """

    def __init__(self, core: Core) -> None:
        self.name = core.name
        self._core = core

    async def get(self, key: str, *, timeout: Duration | None = None) -> bytes | None:
        """Return a key's value, or None if it is missing, deleted or expired."""
        return (await self._core.read(key, timeout)).value

    async def entry(self, key: str, *, timeout: Duration | None = None) -> Entry | None:
        """Like get, but with the revision."""
        revision, value, _ = await self._core.read(key, timeout)
        return None if value is None else Entry(key, value, revision)

    async def get_many(self, keys: Iterable[str], *, timeout: Duration | None = None) -> dict[str, bytes]:
        """Return the keys that have a value. Up to 1,024 keys and 8 MiB are read at one moment."""
        return await _many.get_many(self._core, keys, self._core.limit(timeout))

    async def get_or_set(
        self, key: str, compute: Compute, *, ttl: Duration | None = None, timeout: Duration | None = None
    ) -> bytes:
        """Return a key's value. If it has none, one caller among all processes stores the result of `compute`.

        The others wait, by default as long as that takes. If `compute` raises an exception, the next caller computes.
        """
        limit = inf if timeout is None else timeout_seconds(timeout)
        return await Computation(self._core, key, compute, lifetime(ttl, None), limit).run()

    async def ttl(self, key: str, *, timeout: Duration | None = None) -> float | None:
        """Return the seconds until a key expires, infinity if it never does, or None if it is missing."""
        core, action = self._core, f"read the TTL of {self.name} > {key}"
        core.subject(key)

        async def attempt(wait: float) -> float | None:
            _, value, headers = await core.get(key, core.direct, wait, {"Cleat-Expiry": "1"})
            if value is None:
                return None
            if headers.get("Cleat-Expiry") == "never":
                return inf
            if "Cleat-Remaining" in headers:
                return float(headers["Cleat-Remaining"])
            if not core.mirror and (LEASE_HEADER in headers or "Cleat-Session" in headers):
                raise Unavailable("the leader has not reported the time of the key's lease")
            raise Unsupported(f"cannot {action}: it is not known here; if the key is a copy, ask its origin")

        return await core.persist(action, attempt, timeout)

    async def history(self, key: str, *, timeout: Duration | None = None) -> list[Event]:
        """Return the revisions that the bucket's history has of a key, oldest first."""
        core, events = self._core, list[Event]()
        subject = core.subject(key)

        async def following(wait: float) -> State:
            request = {"seq": events[-1].revision + 1 if events else 1, "next_by_subj": subject}
            if not core.direct:
                return core.entry(await core.get_stored(request, wait), "read", key)
            message = Message(f"{core.api}DIRECT.GET.KV_{self.name}", dumps(request).encode())
            return core.entry(direct_reply(await core.repeatable(message, wait, core.values)), "read", key)

        async def attempt(wait: float) -> list[Event]:
            last = await core.get(key, core.direct, wait)  # A busy key would otherwise never end.
            while (not events or events[-1].revision < last.revision) and (state := await following(wait)).revision:
                events.append(event_of(key, state.value, state.revision, state.headers))
            return events if last.revision else []

        return await core.persist(f"read the history of {self.name} > {key}", attempt, timeout)

    async def put(
        self,
        key: str,
        value: bytes | str | None = None,
        *,
        json: Any = UNSET,
        ttl: Duration | None = None,
        lease: Lease | str | None = None,
        revision: int = UNSET,
        timeout: Duration | None = None,
    ) -> int:
        """Store a value. The key loses a TTL or a lease that is not given again.

        With `revision`, raise Conflict unless the key is at that revision.
        """
        return await self._core.publish(
            "put", key, encode(value, json), lifetime(ttl, lease), expected(revision), timeout
        )

    async def put_many(
        self,
        values: Mapping[str, bytes | str],
        *,
        ttl: Duration | None = None,
        lease: Lease | str | None = None,
        timeout: Duration | None = None,
    ) -> int:
        """Store values, and return the last revision. Up to 1,000 keys and 15 MiB are stored atomically."""
        return await _many.put_many(self._core, values, lifetime(ttl, lease), self._core.limit(timeout))

    async def create(
        self,
        key: str,
        value: bytes | str | None = None,
        *,
        json: Any = UNSET,
        ttl: Duration | None = None,
        lease: Lease | str | None = None,
        timeout: Duration | None = None,
    ) -> int:
        """Like put, but raise Conflict if the key has a value."""
        return await self._core.publish("create", key, encode(value, json), lifetime(ttl, lease), "absent", timeout)

    async def delete(self, key: str, *, revision: int = UNSET, timeout: Duration | None = None) -> int:
        """Delete a key, which need not exist. Its history stays."""
        return await self._core.publish("delete", key, b"", {"KV-Operation": "DEL"}, expected(revision), timeout)

    async def delete_matching(self, filter: str, *, timeout: Duration | None = None) -> int:
        """Delete the keys that match a filter, and return their number. It is not atomic, and spares later writes."""
        return await _many.delete_matching(self._core, check_filter(filter), self._core.limit(timeout))

    async def purge(
        self, key: str, *, ttl: Duration | None = None, revision: int = UNSET, timeout: Duration | None = None
    ) -> int:
        """Delete a key and its history. `ttl` also removes the delete marker after that time."""
        headers = lifetime(ttl, None) | {"KV-Operation": "PURGE", "Nats-Rollup": "sub"}
        return await self._core.publish("purge", key, b"", headers, expected(revision), timeout)

    async def touch(self, key: str, *, ttl: Duration | None = None, timeout: Duration | None = None) -> bytes | None:
        """Like get, but also restart the key's TTL, or replace it with `ttl`. A missing key stays missing."""
        core, action, unserved = self._core, f"touch {self.name} > {key}", 0
        core.subject(key)
        body = dumps({} if ttl is None else {"ttl": ttl_seconds(ttl) * NANOSECONDS}).encode()
        message = Message(f"{core.api}CLEAT.TOUCH.{self.name}.{key}", body)

        async def attempt(wait: float) -> bytes | None:
            nonlocal unserved
            core.require_origin(action)
            try:
                if ttl is None:
                    reply = direct_reply(await core.repeatable(message, wait, core.values))
                else:  # A late copy could undo a longer TTL, so it is not repeated.
                    reply = await core.write([message], wait, key, decode=direct_reply, lane=core.values)
                return core.entry(reply, "touch", key).value
            except Unavailable as error:
                if "no responders" not in str(error):
                    raise
                await core.load(wait)  # It fails if the server answers nothing else either.
                unserved += 1
                if unserved < UNSERVED_MAX:
                    raise
                raise Unsupported(f"cannot {action}: upgrade the servers to cleat 0.13 or later") from None

        return await core.persist(action, attempt, timeout, once=ttl is not None)

    async def increment(
        self,
        key: str,
        amount: int = 1,
        *,
        ttl: Duration | None = None,
        keep_expiry: bool = False,
        must_exist: bool = False,
        timeout: Duration | None = None,
    ) -> int:
        """Add to a counter, and return its new value. A missing key counts as 0, or raises Conflict with `must_exist`.

        It restarts the key's TTL: `ttl`, or else its own. With `keep_expiry`, an existing key keeps its deadline, and
        `ttl` applies only to a new one. The key keeps its lease.
        """
        count = await self.count(key, amount, ttl=ttl, keep_expiry=keep_expiry, must_exist=must_exist, timeout=timeout)
        return count.value

    async def count(
        self,
        key: str,
        amount: int = 1,
        *,
        ttl: Duration | None = None,
        keep_expiry: bool = False,
        must_exist: bool = False,
        timeout: Duration | None = None,
    ) -> Count:
        """Like increment, but also return the revision, and the time until the key expires."""
        core, action = self._core, f"increment {self.name} > {key}"
        core.subject(key)
        core.require_origin(action)
        if not must_exist:  # An existing key keeps its owner.
            core.require_lasting(key, {})
        request = {"amount": int64(amount, "amount")} | ({} if ttl is None else {"ttl": ttl_seconds(ttl) * NANOSECONDS})
        options = {name: True for name, on in (("keep_expiry", keep_expiry), ("must_exist", must_exist)) if on}
        message = Message(f"{core.api}CLEAT.INCR.{self.name}.{key}", dumps(request | options).encode())

        async def attempt(wait: float) -> Reply:
            return settled(await core.write([message], wait, key))

        reply = await core.persist(action, attempt, timeout, once=True)
        if error_code(reply) == NO_MESSAGE:
            raise Conflict(f"cannot {action}: the key has no value")
        if options and error_code(reply) in (INVALID_JSON, UPGRADE_INCOMPLETE):
            raise Unsupported(f"cannot {action}: {min(options)} needs a complete upgrade to cleat 0.14 or later")
        if "error" in reply:
            raise core.failure(action, reply)
        remaining = reply["remaining"] / NANOSECONDS if "remaining" in reply else None
        return Count(int(reply["value"]), reply["revision"], inf if reply.get("expiry") == "never" else remaining)

    async def range(
        self, filter: str = ">", *, after: str = "", timeout: Duration | None = None
    ) -> AsyncIterator[Entry]:
        """Yield the keys that match a filter, in byte order. Keys can change between its pages."""
        core, action, size = self._core, f"list {self.name} > {check_filter(filter)}", PAGE_BYTES_MIN
        while True:
            subject, began = f"CLEAT.RANGE.KV_{self.name}.{core.key_prefix}{filter}", monotonic()
            request = {"after": after, "values": True, "limit": 10_000, "max_bytes": size}
            page = await core.persist(action, partial(core.call, action, subject, request, lane=core.values), timeout)
            fits = size * PAGE_TIME / max(monotonic() - began, PAGE_TIME / 4)
            size = min(max(int(fits), PAGE_BYTES_MIN), PAGE_BYTES_MAX)
            for key in page.get("keys") or ():
                if not key["key"].endswith(CLAIM_SUFFIX):
                    yield Entry(key["key"], base64.b64decode(key.get("value") or ""), key["revision"])
            after = page.get("next", "")
            if not after:
                return

    async def update(self, work: Callable[[Transaction], Awaitable[T]], *, timeout: Duration | None = None) -> T:
        """Run `work`, commit its writes atomically if no key that it has read has changed, and return its result.

        After a conflict or an outage, `work` runs again, so it must have no other effects.
        """
        return await Update(self._core, None, timeout).run(work)

    def view(self, filter: str = ">", *, timeout: Duration | None = None) -> Opening[View]:
        """Load the keys that match a filter, and follow them. `timeout` does not limit a load that makes progress."""
        check_filter(filter)
        limit = self._core.limit(timeout)
        return Opening(lambda: View(self._core, filter)._open(limit))

    def watch(self, filter: str = ">", *, initial: bool = True, timeout: Duration | None = None) -> Opening[Watch]:
        """Receive each change of the keys that match a filter, in order. `initial` begins with their values, as puts.

        `timeout` is for the start, as in a view.
        """
        check_filter(filter)
        limit = self._core.limit(timeout)
        return Opening(lambda: Watch(self._core, filter, initial)._open(limit))

    def lock(
        self, key: str, *, value: bytes | str = "", ttl: Duration = 10, timeout: Duration | None = None
    ) -> AbstractAsyncContextManager[Lock]:
        """Wait for a lock, by default forever, and hold it during a block. A loss cancels the block, and raises Lost.

        `value` names the holder for `observe`. Others take over one `ttl` after the last renewal.
        """
        return locked(self._core, key, ttl, timeout, value, once=False)

    def try_lock(
        self, key: str, *, value: bytes | str = "", ttl: Duration = 10, timeout: Duration | None = None
    ) -> AbstractAsyncContextManager[Lock]:
        """Like lock, but raise LockBusy, which is a Conflict, if the lock is taken."""
        return locked(self._core, key, ttl, self._core.limit(timeout), value, once=True)

    async def observe(self, key: str, *, timeout: Duration | None = None) -> AsyncIterator[Leader | None]:
        """Yield the holder of a lock, or None, now and after each change. A slow reader skips to the latest."""
        self._core.subject(key)
        shown: object = UNSET
        async with self.view(key, timeout=timeout) as view:
            async for snapshot in view:
                entry = snapshot.entry(key)
                leader = Leader(entry.value.decode(errors="replace"), entry.revision) if entry else None
                if leader != shown:
                    shown = leader
                    yield leader

    def lease(self, ttl: Duration = 10, *, timeout: Duration | None = None) -> AbstractAsyncContextManager[Lease]:
        """Keep a lease during a block, and then delete its keys. A loss cancels the block, and raises Lost."""
        return leased(self._core, ttl_seconds(ttl), self._core.limit(timeout))

    def register(
        self,
        key: str,
        value: bytes | str | None = None,
        *,
        json: Any = UNSET,
        ttl: Duration = 10,
        timeout: Duration | None = None,
    ) -> Opening[Registration]:
        """Keep a key until the registration is closed, or one `ttl` after the process dies.

        If the key is lost, it is written again. The latest registration of a key wins; an earlier one waits.
        """
        self._core.subject(key)
        data, whole = encode(value, json), ttl_seconds(ttl)
        return Opening(lambda: Registration(self._core, key, data, whole)._open(timeout))
