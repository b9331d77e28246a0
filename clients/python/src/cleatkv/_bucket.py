"""The calls of an open bucket."""

import base64
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from functools import partial
from json import dumps
from time import monotonic
from typing import Any, NamedTuple, TypeVar

from ._api import EXPECTED_REVISION, Message, Unavailable, direct_reply
from ._contender import NANOSECONDS, Contender
from ._core import Core, timeout_seconds
from ._entry import Entry
from ._errors import Unsupported
from ._feed import check_filter
from ._lease import Lease, leased
from ._lock import Lock, locked
from ._opening import Opening
from ._register import Registration
from ._transaction import Transaction, Update
from ._values import UNSET, Duration, encode, int64, lifetime, ttl_seconds
from ._view import View

T = TypeVar("T")

# A page of a range should take at most PAGE_TIME, because the connection's lock renewals wait behind it.
PAGE_TIME, PAGE_BYTES_MIN, PAGE_BYTES_MAX = 0.4, 32 << 10, 900 << 10

# One touch without a responder proves nothing, because the server may have just started.
UNSERVED_MAX = 5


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
        entry = await self.entry(key, timeout=timeout)
        return entry.value if entry else None

    async def entry(self, key: str, *, timeout: Duration | None = None) -> Entry | None:
        """Like get, but with the revision."""
        core = self._core
        core.subject(key)
        revision, value, _ = await core.persist(
            f"read {self.name} > {key}", lambda wait: core.get(key, core.direct, wait), timeout
        )
        return None if value is None else Entry(key, value, revision)

    async def put(
        self,
        key: str,
        value: bytes | str | None = None,
        *,
        json: Any = UNSET,
        ttl: Duration | None = None,
        lease: Lease | str | None = None,
        revision: int | None = None,
        timeout: Duration | None = None,
    ) -> int:
        """Store a value. The key loses a TTL or a lease that is not given again.

        With `revision`, raise Conflict unless the key is at that revision.
        """
        return await self._write("put", key, encode(value, json), lifetime(ttl, lease), revision, timeout)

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
        headers = lifetime(ttl, lease) | {EXPECTED_REVISION: "absent"}
        return await self._write("create", key, encode(value, json), headers, None, timeout)

    async def delete(self, key: str, *, revision: int | None = None, timeout: Duration | None = None) -> int:
        """Delete a key, which need not exist. Its history stays."""
        return await self._write("delete", key, b"", {"KV-Operation": "DEL"}, revision, timeout)

    async def purge(
        self, key: str, *, ttl: Duration | None = None, revision: int | None = None, timeout: Duration | None = None
    ) -> int:
        """Delete a key and its history. `ttl` also removes the delete marker after that time."""
        headers = lifetime(ttl, None) | {"KV-Operation": "PURGE", "Nats-Rollup": "sub"}
        return await self._write("purge", key, b"", headers, revision, timeout)

    async def touch(self, key: str, *, ttl: Duration | None = None, timeout: Duration | None = None) -> bytes | None:
        """Like get, but also restart the key's TTL, or replace it with `ttl`. A missing key stays missing."""
        core, action, unserved = self._core, f"touch {self.name} > {key}", 0
        core.subject(key)
        body = dumps({} if ttl is None else {"ttl": ttl_seconds(ttl) * NANOSECONDS}).encode()
        message = Message(f"{core.api}CLEAT.TOUCH.{self.name}.{key}", body, {})

        async def attempt(wait: float) -> bytes | None:
            nonlocal unserved
            core.require_origin(action)
            try:
                if ttl is None:
                    reply = direct_reply(await core.repeatable(message.subject, body, wait))
                else:  # A late copy could undo a longer TTL, so it is not repeated.
                    reply = await core.write([message], wait, key, decode=direct_reply)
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
        self, key: str, amount: int = 1, *, ttl: Duration | None = None, timeout: Duration | None = None
    ) -> int:
        """Add to a counter, and return its new value. A missing key counts as 0.

        Every increment restarts the key's TTL: `ttl`, or else its own. The key keeps its lease.
        """
        core, action = self._core, f"increment {self.name} > {key}"
        core.subject(key)
        request = {"amount": int64(amount, "amount")} | ({} if ttl is None else {"ttl": ttl_seconds(ttl) * NANOSECONDS})
        message = Message(f"{core.api}CLEAT.INCR.{self.name}.{key}", dumps(request).encode(), {})
        return int((await core.persist(action, partial(core.store, action, key, message), timeout, once=True))["value"])

    async def range(
        self, filter: str = ">", *, after: str = "", timeout: Duration | None = None
    ) -> AsyncIterator[Entry]:
        """Yield the keys that match a filter, in byte order. Keys can change between its pages."""
        core, action, size = self._core, f"list {self.name} > {check_filter(filter)}", PAGE_BYTES_MIN
        while True:
            subject, began = f"CLEAT.RANGE.KV_{self.name}.{core.key_prefix}{filter}", monotonic()
            request = {"after": after, "values": True, "limit": 10_000, "max_bytes": size}
            page = await core.persist(action, partial(core.call, action, subject, request), timeout)
            fits = size * PAGE_TIME / max(monotonic() - began, PAGE_TIME / 4)
            size = min(max(int(fits), PAGE_BYTES_MIN), PAGE_BYTES_MAX)
            for key in page.get("keys") or ():
                yield Entry(key["key"], base64.b64decode(key.get("value") or ""), key["revision"])
            after = page.get("next", "")
            if not after:
                return

    async def update(self, work: Callable[[Transaction], Awaitable[T]], *, timeout: Duration | None = None) -> T:
        """Run `work`, commit its writes atomically if no key that it has read has changed, and return its result.

        After a conflict or an outage, `work` runs again, so it must have no other effects.
        """
        limit = self._core.link.timeout if timeout is None else timeout_seconds(timeout)
        return await Update(self._core, None, limit).run(work)

    def view(self, filter: str = ">", *, timeout: Duration | None = None) -> Opening[View]:
        """Load the keys that match a filter, and follow them. `timeout` does not limit a load that makes progress."""
        check_filter(filter)
        limit = self._core.link.timeout if timeout is None else timeout_seconds(timeout)
        return Opening(lambda: View(self._core, filter)._open(limit))

    def lock(
        self, key: str, *, value: bytes | str = "", ttl: Duration = 10, timeout: Duration | None = None
    ) -> AbstractAsyncContextManager[Lock]:
        """Wait for a lock, by default forever, and hold it during a block. A loss cancels the block, and raises Lost.

        `value` names the holder for `observe`. Others take over one `ttl` after the last renewal.
        """
        limit = None if timeout is None else timeout_seconds(timeout)
        return locked(Contender(self._core, key, ttl_seconds(ttl)), limit, encode(value).decode(), once=False)

    def try_lock(
        self, key: str, *, value: bytes | str = "", ttl: Duration = 10, timeout: Duration | None = None
    ) -> AbstractAsyncContextManager[Lock]:
        """Like lock, but raise LockBusy, which is a Conflict, if the lock is taken."""
        limit = self._core.link.timeout if timeout is None else timeout_seconds(timeout)
        return locked(Contender(self._core, key, ttl_seconds(ttl)), limit, encode(value).decode(), once=True)

    async def observe(self, key: str) -> AsyncIterator[Leader | None]:
        """Yield the holder of a lock, or None, now and after each change. A slow reader skips to the latest."""
        self._core.subject(key)
        shown: object = UNSET
        async with self.view(key) as view:
            async for snapshot in view:
                entry = snapshot.entry(key)
                leader = Leader(entry.value.decode(errors="replace"), entry.revision) if entry else None
                if leader != shown:
                    shown = leader
                    yield leader

    def lease(self, ttl: Duration = 10, *, timeout: Duration | None = None) -> AbstractAsyncContextManager[Lease]:
        """Keep a lease during a block, and then delete its keys. A loss cancels the block, and raises Lost."""
        return leased(self._core, ttl_seconds(ttl), timeout)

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

    async def _write(
        self, verb: str, key: str, value: bytes, headers: dict[str, str], revision: int | None, timeout: Duration | None
    ) -> int:
        core, action = self._core, f"{verb} {self.name} > {key}"
        if revision is not None:
            if int64(revision, "revision") < 0:
                raise ValueError(f"invalid revision {revision}: it is negative")
            headers[EXPECTED_REVISION] = str(revision)
        message = Message(core.write_prefix + core.subject(key), value, headers)
        return int((await core.persist(action, partial(core.store, action, key, message), timeout, once=True))["seq"])
