"""A held lock, and the context managers that acquire and release it."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from math import inf
from time import monotonic
from typing import Any

from ._api import (
    INCOMPLETE_BATCH,
    RETRY_PAUSE,
    WRONG_REVISION,
    Api,
    Reply,
    Step,
    actual_revision,
    error_code,
    settled,
    write_timeout,
)
from ._block_threads import BlockThreads, ended_within
from ._contender import Contender, Grant
from ._errors import Lost, Timeout
from ._hold import Hold
from ._plain import Connection, Plain
from ._runtime import Flag
from ._transaction import GUARDED_ATTEMPTS, INCOMPLETE_BATCHES_MAX, T, Transaction, Update
from ._transport import Unavailable
from ._values import UNSET, Duration, Leased, encode, expected, lifetime, timeout_seconds, ttl_seconds

VALUE_BYTES_MAX = 4096
REVISIONS_MAX = 1024

# How long a block waits for its release, which continues in the background. A timeout should hardly be exceeded. After
# Ctrl-C, the process may be about to end, and a blocking waiter first needs a new socket.
RELEASE_WAIT, WITHDRAWAL_WAIT, TIMED_OUT_WAIT = 5.0, 0.5, 0.25


class Lock:
    """A held lock. Its token is higher than that of every earlier holder."""

    def __init__(self, contender: Contender, grant: Grant) -> None:
        self.token = grant.token
        self._contender = contender
        self._threads = BlockThreads() if contender.bucket.io.task() else None  # A blocking block awaits its own.
        self._hold = Hold(contender, grant)
        self._revisions: dict[str, int] = {}  # of recent puts, which saves the next put of a key one request
        self._puts: dict[str, list[Flag]] = {}  # those in progress, by key; they are stored in this order

    @property
    def held(self) -> bool:
        """Whether work may continue. Threads and code that does not await must check it, as nothing cancels them."""
        if self._threads:
            self._threads.include_caller()  # First, so that a release knows of every thread that has seen True.
        return self._hold.held

    def check(self) -> None:
        """Raise Lost unless the lock lasts for at least another quarter of its TTL."""
        if not self.held:
            raise self._hold.loss()

    async def put(
        self,
        key: str,
        value: bytes | str | None = None,
        *,
        json: Any = UNSET,
        ttl: Duration | None = None,
        lease: Leased | str | None = None,
        revision: int = UNSET,
        timeout: Duration | None = None,
    ) -> int:
        """Like a bucket's put of another key, but only if the lock still has this token. Otherwise raise Lost.

        After OutcomeUnknown or a cancellation, the value may still be stored, but not after a later write of the key.
        """
        bucket = self._contender.bucket
        bucket.subject(key)  # It refuses an invalid key.
        if key == self._contender.key:
            raise ValueError(f"cannot write {key}: it is the lock's own key; keep data in another")
        write = Step("put", key, expected(revision), encode(value, json), lifetime(ttl, lease))
        bucket.require_lasting(key, write.headers)
        bucket.transport.check()
        limit, done, mutex = bucket.limit(timeout), bucket.io.flag(), bucket.io.local().mutex
        end = monotonic() + limit
        with mutex:
            puts = self._puts.setdefault(key, [])
            puts.append(done)
        try:
            while monotonic() < end and (previous := _before(done, puts)):
                await previous.wait(end - monotonic())
            reply = await self._put(write, end, limit)
        finally:
            with mutex:
                puts.remove(done)
                if not puts:
                    del self._puts[key]
            done.set()
        if "error" in reply:
            raise bucket.failure(f"write {key}", reply)
        if len(self._revisions) >= REVISIONS_MAX:
            self._revisions.clear()
        self._revisions[key] = reply["seq"]
        return int(reply["seq"])

    async def update(self, work: Callable[[Transaction], Awaitable[T]], *, timeout: Duration | None = None) -> T:
        """Like a bucket's update, but commit only if the lock still has this token. Otherwise raise Lost."""
        return await Update(self._contender.bucket, self._hold, timeout).run(work)

    async def _put(self, write: Step, end: float, limit: float) -> Reply:
        """Repeat a put that was certainly not stored, until it is, or is refused for good."""
        bucket, obstacle, incomplete = self._contender.bucket, "an earlier put of the key is still in flight", 0
        while monotonic() < end:
            try:
                reply = settled(await self._put_guarded(write, end, limit))
                if error_code(reply) != INCOMPLETE_BATCH:
                    return reply
                obstacle = f"the token check was lost, or the user may not read {self._contender.name}"
                incomplete += 1
                if incomplete == INCOMPLETE_BATCHES_MAX:
                    raise bucket.denied(f"cannot write {write.key}: {obstacle}")
            except Unavailable as error:
                obstacle = str(error)
            await bucket.io.sleep(min(RETRY_PAUSE, end - monotonic()))
        raise Timeout(f"cannot write {write.key} within {limit} s: {obstacle}")

    async def _put_guarded(self, write: Step, end: float, limit: float) -> Reply:
        """Send a put that expects the key's revision. A refusal names the revision, so this needs no read access.

        The refusal could also be about the token. The last attempt expects nothing else, and so settles that. If the
        caller has given the revision, a renewal does.
        """
        revision: int | None = self._revisions.get(write.key, 0) if write.revision is None else write.revision
        attempts = 0
        while True:
            timeout = min(self._contender.ttl, 30, write_timeout(end, limit))
            reply = await self._hold.commit([write._replace(revision=revision)], timeout)
            if error_code(reply) != WRONG_REVISION:
                return reply
            if write.revision is not None:
                if not await self._hold.confirm(timeout):
                    raise Unavailable("the server has not confirmed the lock")
                return reply
            if revision is None:
                self._hold.lose("its key was changed")
                raise self._hold.loss()
            attempts += 1
            revision = actual_revision(reply) if attempts < GUARDED_ATTEMPTS else None


def _before(put: Flag, puts: list[Flag]) -> Flag | None:
    queue = puts.copy()  # Other threads change it.
    index = queue.index(put)
    return queue[index - 1] if index else None


def lock(
    nc: Connection,
    bucket: str,
    key: str,
    *,
    ttl: Duration = 10,
    timeout: Duration | None = None,
    value: bytes | str = "",
    domain: str | None = None,
    switch_servers: bool = False,
) -> AbstractAsyncContextManager[Lock]:
    """Wait for a lock, in order of arrival, and hold it during an `async with` block.

    A loss cancels the block before the lock can expire, and raises Lost. Others take over `ttl` seconds after the
    last renewal. After `timeout` seconds, the wait raises Timeout. `value` names the holder in listings. `domain`
    is the JetStream domain of the bucket. `switch_servers` reconnects when the server is cut off from its cluster,
    which fails the connection's other pending requests.

    No exception undoes the block's earlier writes. If one of them is unconfirmed, Lost is an OutcomeUnknown too.
    """
    return locked(Api(Plain(nc, switch_servers), bucket, domain), key, ttl, timeout, value, once=False)


def try_lock(
    nc: Connection,
    bucket: str,
    key: str,
    *,
    ttl: Duration = 10,
    timeout: Duration | None = None,
    value: bytes | str = "",
    domain: str | None = None,
    switch_servers: bool = False,
) -> AbstractAsyncContextManager[Lock]:
    """Like lock, but raise LockBusy if the lock is taken. By default, wait one TTL for the server's answer."""
    api = Api(Plain(nc, switch_servers), bucket, domain)
    return locked(api, key, ttl, ttl if timeout is None else timeout, value, once=True)


def locked(
    bucket: Api, key: str, ttl: Duration, timeout: Duration | None, value: bytes | str, once: bool
) -> AbstractAsyncContextManager[Lock]:
    data = encode(value)
    if len(data) > VALUE_BYTES_MAX:
        raise ValueError(f"the value of a lock has at most {VALUE_BYTES_MAX} bytes")
    limit = inf if timeout is None else timeout_seconds(timeout)
    return _block(Contender(bucket, key, ttl_seconds(ttl)), limit, data.decode(), once)


@asynccontextmanager
async def _block(contender: Contender, limit: float, value: str, once: bool) -> AsyncIterator[Lock]:
    contender.bucket.transport.check()
    io, held, interrupted, wait = contender.bucket.io, None, False, WITHDRAWAL_WAIT
    try:
        held, wait = Lock(contender, await contender.acquire(value, once, limit)), RELEASE_WAIT
        with held._hold.outcome.block():
            async with held._hold.block():
                yield held
    except BaseException as error:
        interrupted = isinstance(error, Lost | TimeoutError) or not isinstance(error, Exception)
        if isinstance(error, KeyboardInterrupt | SystemExit):
            wait = RELEASE_WAIT
        elif isinstance(error, Timeout) and not held:
            wait = TIMED_OUT_WAIT
        raise
    finally:
        # An interrupted block has not waited for its threads, even if it has caught the cancellation.
        threads = set()
        if held and held._threads and (interrupted or held._hold.canceled_from_outside):
            threads = held._threads.running()
        # The release has its own job, so it continues after this wait, and after a cancellation.
        await io.join(io.spawn(_release(contender, threads)), wait)


async def _release(contender: Contender, threads: set[object]) -> None:
    """Release once the threads have ended. If they take longer than the TTL, the lock has expired."""
    if await ended_within(threads, contender.ttl):
        await contender.release()
