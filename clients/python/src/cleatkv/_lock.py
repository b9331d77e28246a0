"""A held lock, and the context managers that acquire and release it."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from weakref import WeakValueDictionary

from ._api import (
    INCOMPLETE_BATCH,
    WRONG_REVISION,
    Api,
    Connection,
    Reply,
    Step,
    actual_revision,
    error_code,
)
from ._block_threads import BlockThreads, ended_within
from ._contender import Contender, Grant, spawn
from ._errors import Lost, Timeout
from ._hold import Hold
from ._transaction import GUARDED_ATTEMPTS, T, Transaction, Update
from ._values import encode

VALUE_BYTES_MAX = 4096
REVISIONS_MAX = 1024


class Lock:
    """A held lock. Its token is higher than that of every earlier holder."""

    def __init__(self, contender: Contender, grant: Grant) -> None:
        self.token = grant.token
        self._contender = contender
        self._threads = BlockThreads()
        self._hold = Hold(contender, grant)
        self._revisions: dict[str, int] = {}  # of recent puts, which saves the next put of a key one request
        self._turns: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()  # keep the puts of a key in order

    @property
    def held(self) -> bool:
        """Whether work may continue. Threads and code that does not await must check it, as nothing cancels them."""
        self._threads.include_caller()  # First, so that a release knows of every thread that has seen True.
        return self._hold.held

    async def put(self, key: str, value: bytes | str) -> int:
        """Write another key of the bucket only if the lock still has this token, and return the new revision.

        After OutcomeUnknown or a cancellation, the value may still be stored, but not after a later write of the key.
        """
        self._contender.bucket.subject(key)  # It refuses an invalid key.
        if key == self._contender.key:
            raise ValueError(f"cannot write {key}: it is the lock's own key; keep data in another")
        write = Step("put", key, value=encode(value))
        async with self._turns.setdefault(key, asyncio.Lock()):
            reply = await self._put_guarded(write)
        if error_code(reply) == WRONG_REVISION:
            self._hold.lose("its key was changed")
            raise self._hold.loss()
        if error_code(reply) == INCOMPLETE_BATCH:
            cause = f"the token check was lost, or the user may not read {self._contender.name}"
            raise self._contender.bucket.denied(f"cannot write {key}: {cause}")
        if "error" in reply:
            raise self._contender.bucket.failure(f"write {key}", reply)
        if len(self._revisions) >= REVISIONS_MAX:
            self._revisions.clear()
        self._revisions[key] = reply["seq"]
        return int(reply["seq"])

    async def update(self, work: Callable[[Transaction], Awaitable[T]], *, timeout: float | None = None) -> T:
        """Like the function `update`, but commit only if the lock still has this token. Otherwise raise Lost."""
        return await Update(self._contender.bucket, self._hold, timeout).run(work)

    async def _put_guarded(self, write: Step) -> Reply:
        """Send a put that expects the key's revision. A refusal names the revision, so this needs no read access.

        The refusal could also be about the token. The last attempt expects nothing else, and so settles that.
        """
        revision: int | None = self._revisions.get(write.key, 0)
        attempts = 0
        while True:
            reply = await self._hold.commit([write._replace(revision=revision)], min(self._contender.ttl, 30))
            if error_code(reply) != WRONG_REVISION or revision is None:
                return reply
            attempts += 1
            revision = actual_revision(reply) if attempts < GUARDED_ATTEMPTS else None


def lock(
    nc: Connection,
    bucket: str,
    key: str,
    *,
    ttl: float = 10,
    timeout: float | None = None,
    value: str = "",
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
    return locked(Contender(Api(nc, bucket, domain, switch_servers), key, ttl), timeout, value, once=False)


def try_lock(
    nc: Connection,
    bucket: str,
    key: str,
    *,
    ttl: float = 10,
    timeout: float | None = None,
    value: str = "",
    domain: str | None = None,
    switch_servers: bool = False,
) -> AbstractAsyncContextManager[Lock]:
    """Like lock, but raise LockBusy if the lock is taken. By default, wait one TTL for the server's answer."""
    contender = Contender(Api(nc, bucket, domain, switch_servers), key, ttl)
    return locked(contender, ttl if timeout is None else timeout, value, once=True)


@asynccontextmanager
async def locked(contender: Contender, timeout: float | None, value: str, once: bool) -> AsyncIterator[Lock]:
    if contender.ttl < 1 or contender.ttl % 1 != 0:
        raise ValueError(f"invalid ttl {contender.ttl}: use whole seconds, at least 1")
    if timeout is not None and not timeout > 0:
        raise ValueError(f"invalid timeout {timeout}: use seconds above 0, or call try_lock")
    if len(value.encode()) > VALUE_BYTES_MAX:
        raise ValueError(f"the value of a lock has at most {VALUE_BYTES_MAX} bytes")
    held, interrupted = None, False
    try:
        held = Lock(contender, await _acquire(contender, timeout, value, once))
        with held._hold.outcome.block():
            async with held._hold.block():
                yield held
    except BaseException as error:
        interrupted = isinstance(error, Lost | TimeoutError) or not isinstance(error, Exception)
        raise
    finally:
        # An interrupted block has not waited for its threads, even if it has caught the cancellation.
        threads = held._threads.running() if held and (interrupted or held._hold.canceled_from_outside) else set()
        # The release has its own task, so it continues after this wait, and after a cancellation.
        await asyncio.wait([spawn(_release(contender, threads))], timeout=5 if held else 0.5)


async def _release(contender: Contender, threads: set[object]) -> None:
    """Release once the threads have ended. If they take longer than the TTL, the lock has expired."""
    if await ended_within(threads, contender.ttl):
        await contender.release()


async def _acquire(contender: Contender, timeout: float | None, value: str, once: bool) -> Grant:
    try:
        async with asyncio.timeout(timeout) as scope:
            return await contender.acquire(value, once)
    except TimeoutError:
        if scope.expired():
            raise Timeout(f"cannot lock {contender.name} within {timeout} s: {contender.obstacle}") from None
        raise
