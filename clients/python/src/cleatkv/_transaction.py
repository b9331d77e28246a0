"""Optimistic transactions: read, compute, and commit only if nothing that was read has changed."""

import itertools
import random
import re
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator
from contextlib import contextmanager
from math import inf
from time import monotonic
from typing import Any, Protocol, TypeVar

from ._api import (
    INCOMPLETE_BATCH,
    LEASE_ENDED,
    REQUEST_TIMEOUT,
    RETRY_PAUSE,
    WRONG_REVISION,
    Api,
    Entry,
    Reading,
    Reply,
    Step,
    actual_revision,
    error_code,
    settled,
    write_timeout,
)
from ._errors import Error, Timeout
from ._plain import Connection, Plain
from ._transport import Unavailable
from ._turns import Turn
from ._values import LEASE_HEADER, TTL_HEADER, UNSET, Duration, Leased, encode, int64, lifetime

T = TypeVar("T")

COMMIT_TIMEOUT = 10.0  # for a call without a timeout

# A fenced write expects its key's revision, so that a delayed copy cannot undo a later write. After this many attempts
# it goes without, because other writers of the key could starve it.
GUARDED_ATTEMPTS = 4

# A batch is incomplete after a reconnect, but also if one of its messages is denied.
INCOMPLETE_BATCHES_MAX = 3

# The longest pause after a conflict doubles, and then starts over. If it stayed at its maximum, the caller that has
# waited longest would get the fewest attempts.
BACKOFF_MIN, BACKOFF_STEPS = 0.002, 8


class Fence(Protocol):
    """The lock under which a transaction commits."""

    @property
    def key(self) -> str: ...
    def require_held(self, revision: int = 0) -> None: ...
    async def commit(self, steps: list[Step], timeout: float) -> Reply: ...


class Changed(Exception):
    """A key has changed since it was read."""


class Transaction:
    """One run of the function that `update` calls. If a method fails, the run fails, even if the function goes on."""

    def __init__(self, bucket: Api, reading: Reading, fence: Fence | None, timeout: float) -> None:
        self._timeout = min(timeout, REQUEST_TIMEOUT)  # of each read
        self._bucket, self._reading, self._fence = bucket, reading, fence
        self._prefetched: dict[str, Entry] = {}
        self._reads: dict[str, Entry] = {}
        self._writes: dict[str, Step] = {}
        self._failure: Exception | None = None
        self._ended = False
        self._adding = 0  # calls of add that have yet to write; a commit without them would be partial

    async def get(self, key: str) -> bytes | None:
        """Return a key's value, including this transaction's own writes, or None. The key must not change meanwhile."""
        with self._using(key, writing=False):
            if key not in self._writes and key not in self._reads:
                entry = self._prefetched.get(key) or await self._bucket.get(key, self._reading.direct, self._timeout)
                self._reads.setdefault(key, entry)  # Concurrent gets of a key must agree.
                return self._reads[key].value
            return self._current(key).value

    def put(
        self,
        key: str,
        value: bytes | str | None = None,
        *,
        json: Any = UNSET,
        ttl: Duration | None = None,
        lease: Leased | str | None = None,
    ) -> None:
        """Set a key's value when the transaction commits. The key loses a TTL or a lease that is not given again."""
        with self._using(key, writing=True):
            self._put(key, encode(value, json), lifetime(ttl, lease))

    def add(self, key: str, amount: int = 1, *, ttl: Duration | None = None) -> Coroutine[Any, Any, int]:
        """Add to a counter, and return its new value. The key keeps its lease, and its own TTL unless one is given."""
        self._adding += 1
        return self._add(key, amount, ttl)

    async def _add(self, key: str, amount: int, ttl: Duration | None) -> int:
        await self.get(key)
        self._adding -= 1
        with self._using(key, writing=True):
            _, value, headers = self._current(key)  # A concurrent add may have written it since the get.
            if value is not None and not re.fullmatch(rb"\s*[-+]?\d{1,64}\s*", value):
                raise Error(f"cannot add to {key}: the value is not a 64-bit integer")
            before = int(value or 0)
            total = before + int64(amount, "amount")
            if min(before, total) < -(2**63) or max(before, total) >= 2**63:
                raise Error(f"cannot add to {key}: the counter would overflow")
            kept = {name: headers[name] for name in (TTL_HEADER, LEASE_HEADER) if name in headers}
            self._put(key, b"%d" % total, kept | lifetime(ttl, None))
            return total

    def delete(self, key: str) -> None:
        """Delete a key when the transaction commits."""
        with self._using(key, writing=True):
            self._writes[key] = Step("delete", key)

    def _put(self, key: str, value: bytes, headers: dict[str, str]) -> None:
        self._bucket.require_lasting(key, headers)
        self._writes[key] = Step("put", key, value=value, headers=headers)

    def _current(self, key: str) -> Entry:
        """Return the state of a key that has been read or written."""
        if write := self._writes.get(key):
            return Entry(0, write.value if write.operation == "put" else None, write.headers)
        return self._reads[key]

    @contextmanager
    def _using(self, key: str, writing: bool) -> Iterator[None]:
        """Check a key, and record the failure of the method that uses it."""
        try:
            if self._ended:
                raise ValueError("a transaction was used after its function had returned")
            self._bucket.subject(key)
            if writing and self._fence and key == self._fence.key:
                raise ValueError(f"cannot write {key}: it is the lock's own key; keep data in another")
            yield
        except Exception as error:
            self._failure = self._failure or error
            raise

    async def _fetch(self, keys: Iterable[str]) -> dict[str, Entry]:
        return await self._bucket.get_all(keys, self._reading.direct, self._timeout)

    def _changed_keys(self) -> set[str]:
        """Return the keys for which it competes: those that it has both read and written."""
        return self._reads.keys() & self._writes.keys()

    async def _validate(self, always: bool = False) -> None:
        """Read the keys again. If none has changed, all had their values together at the time of the last read."""
        reads = dict(self._reads)
        if len(reads) < 2 and not self._fence and not always:
            return
        latest = await self._fetch(reads.keys() | ({self._fence.key} if self._fence else set()))
        if self._fence:
            self._fence.require_held(latest[self._fence.key].revision)
        if any(latest[key].revision != entry.revision for key, entry in reads.items()):
            raise Changed

    async def _steps(self, guarded: bool) -> list[Step]:
        """Return the writes, with a condition for every key that was read."""
        revisions: dict[str, int | None] = {key: entry.revision for key, entry in self._reads.items()}
        if guarded:
            unread = [key for key in self._writes if key not in revisions]
            found = await self._bucket.io.gather(self._bucket.revision(key, self._timeout) for key in unread)
            revisions.update(zip(unread, found, strict=True))
        checks = [Step("check", key, revision) for key, revision in revisions.items() if key not in self._writes]
        return checks + [write._replace(revision=revisions.get(key)) for key, write in self._writes.items()]


class Queued(Exception):
    """Other transactions of this process are waiting for a key that the commit would change."""


class Update:
    """The attempts of one transaction."""

    def __init__(self, bucket: Api, fence: Fence | None, timeout: Duration | None) -> None:
        bucket.transport.check()
        self._bucket, self._fence, self._limit = bucket, fence, bucket.limit(timeout)
        self._turn = Turn(bucket.io, (bucket.api, bucket.name))
        self._timeout = self._limit  # of each request in this attempt, so that a slow function can still commit
        self._conflicts = 0
        self._incomplete = 0

    async def run(self, work: Callable[[Transaction], Awaitable[T]]) -> T:
        try:
            return await self._run(work)
        finally:
            self._turn.end()

    async def _run(self, work: Callable[[Transaction], Awaitable[T]]) -> T:
        end, reading = monotonic() + self._limit, None
        contended: list[str] = []
        for attempt in itertools.count():
            if self._fence:
                self._fence.require_held()
            began, self._timeout = monotonic(), write_timeout(end, self._limit)
            try:
                reading = reading or await self._bucket.open(min(self._timeout, REQUEST_TIMEOUT))
                tx = Transaction(self._bucket, reading, self._fence, self._timeout)
                # A transaction starves if its reads take longer than the gaps between a competitor's commits, so a
                # retry makes them in one round trip. Only every other one does, because a slow function may read its
                # contended key last.
                if attempt % 2 == 1:
                    tx._prefetched = await tx._fetch(contended)
                return await self._attempt(tx, work)
            except (Changed, Queued) as error:
                obstacle, contended = "its keys kept changing", list(tx._reads)
                pause = random.uniform(0, BACKOFF_MIN * 2 ** (self._conflicts % BACKOFF_STEPS))
                self._conflicts += isinstance(error, Changed)
                if await self._turn.take(tx._changed_keys(), monotonic() - began, end):
                    pause = 0
            except Unavailable as error:
                obstacle, pause, reading = str(error), RETRY_PAUSE, None  # The bucket may have been edited or deleted.
            if monotonic() + pause >= end:
                break
            if pause:
                await self._bucket.io.sleep(pause)
        raise Timeout(f"cannot update {self._bucket.name} within {self._limit} s: {obstacle}")

    async def _attempt(self, tx: Transaction, work: Callable[[Transaction], Awaitable[T]]) -> T:
        try:
            try:
                with self._turn.running():
                    result = await work(tx)
            finally:
                tx._ended = True
        except Exception as error:
            if tx._failure and tx._failure is not error:
                raise tx._failure from error
            if not tx._failure:
                await tx._validate()  # The error may come from values that never existed together.
            raise
        if tx._failure:
            raise tx._failure
        if tx._adding:
            raise ValueError("a transaction's function returned without awaiting tx.add")
        # With stale reads, only a commit can tell whether the reads were current.
        if tx._writes or (tx._reading.stale and (tx._reads or self._fence)):
            await self._commit(tx)
        else:
            await tx._validate()
        return result

    async def _commit(self, tx: Transaction) -> None:
        if self._turn.would_overtake(tx._changed_keys()):
            raise Queued
        steps = await tx._steps(guarded=self._fence is not None and self._conflicts < GUARDED_ATTEMPTS)
        timeout = COMMIT_TIMEOUT if self._timeout == inf else self._timeout
        reply = await (self._fence or self._bucket).commit(steps, timeout)
        if "error" not in reply:
            return
        if error_code(reply) == WRONG_REVISION:
            if self._fence:
                self._fence.require_held((await tx._fetch([self._fence.key]))[self._fence.key].revision)
            for step in steps:  # The server protects a lock by refusing even its current revision.
                if LEASE_HEADER in step.headers and step.revision and step.revision == actual_revision(reply):
                    raise Error(f"cannot write {step.key}: the key is a lock")
            raise Changed
        if error_code(reply) == LEASE_ENDED:  # If add has kept that lease, its key has changed as well.
            await tx._validate(always=True)
        if error_code(reply) == INCOMPLETE_BATCH:
            self._incomplete += 1
            cause = "a part of the transaction was lost, or the user may not access one of its keys"
            if self._incomplete < INCOMPLETE_BATCHES_MAX:
                raise Unavailable(cause)
            raise self._bucket.denied(f"cannot update {self._bucket.name}: {cause}")
        raise self._bucket.failure(f"update {self._bucket.name}", settled(reply))


async def update(
    nc: Connection,
    bucket: str,
    work: Callable[[Transaction], Awaitable[T]],
    *,
    timeout: Duration | None = None,
    domain: str | None = None,
    switch_servers: bool = False,
) -> T:
    """Run `work`, commit its writes atomically if no key that it has read has changed, and return its result.

    After a conflict or an outage, `work` runs again, so it must have no other effects. `timeout` limits the retries
    and each request, but does not interrupt `work`. An unconfirmed commit is never repeated, and raises OutcomeUnknown.
    After that or a cancellation, the writes may be stored; after any other exception, they are not.
    """
    return await Update(Api(Plain(nc, switch_servers), bucket, domain), None, timeout).run(work)
