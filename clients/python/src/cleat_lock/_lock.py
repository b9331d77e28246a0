"""A held lock, and the context managers that acquire and release it."""

import asyncio
import uuid
from collections.abc import AsyncIterator, Coroutine
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from time import monotonic
from typing import Any

from ._contender import Connection, Contender, Grant, error_code, key_subject, reply_to
from ._errors import LockError, LockLost, LockTimeout, OutcomeUnknown

WRONG_REVISION = 10071
INCOMPLETE_BATCH = 10176
VALUE_BYTES_MAX = 4096

# A holder gives up after this part of the TTL, which leaves the rest for its work to stop.
VALID_PART = 0.75

# The event loop keeps only weak references to tasks.
_background: set[asyncio.Task[None]] = set()


class Lock:
    """A held lock. Its token is higher than that of every earlier holder."""

    def __init__(self, contender: Contender, grant: Grant) -> None:
        self.token = grant.token
        self._contender = contender
        self._lease = grant.lease
        self._deadline = grant.sent + VALID_PART * contender.ttl
        self._cause = "no renewal was confirmed in time"
        self._scope = asyncio.timeout(self._deadline - monotonic())  # cancels the holder's block

    @property
    def held(self) -> bool:
        """Whether work may continue. Threads and code that does not await must check it, as nothing cancels them."""
        return monotonic() < self._deadline and not self._scope.expired()

    async def put(self, key: str, value: bytes | str) -> int:
        """Write another key of the bucket only if the lock still has this token, and return the new revision."""
        c = self._contender
        subject = key_subject(c.bucket, key)
        if subject == c.subject:
            raise ValueError(f"cannot write {key}: it is the lock's own key; keep data in another")
        if not self.held:
            raise self._loss()
        data = value.encode() if isinstance(value, str) else value
        batch = uuid.uuid4().hex
        check = {
            "Nats-Batch-Id": batch,
            "Nats-Batch-Sequence": "1",
            "Nats-Expected-Stream": "cleat.check",
            "Nats-Expected-Last-Subject-Sequence": str(self.token),
        }
        commit = {"Nats-Batch-Id": batch, "Nats-Batch-Sequence": "2", "Nats-Batch-Commit": "1"}

        # One task sends both messages, because the server limits the batches that are open at the same time.
        async def send() -> object:
            await c.nc.publish(c.subject, b"", headers=check)
            return await c.nc.request(subject, data, timeout=min(c.ttl, 30), headers=commit)

        try:
            reply = await reply_to(send())
        except Exception as error:
            raise OutcomeUnknown(f"the write of {key} was not confirmed: {error!r}") from error
        if error_code(reply) == WRONG_REVISION:
            self._lose("its key was changed")
            raise self._loss()
        if error_code(reply) == INCOMPLETE_BATCH:
            raise LockError(f"cannot write {key}: the token check was lost, or the user may not read {c.name}")
        if "error" in reply:
            raise LockError(f"cannot write {key}: {reply['error']['description']}")
        return int(reply["seq"])

    @asynccontextmanager
    async def _holding(self) -> AsyncIterator[None]:
        renewals = _spawn(self._keep_renewing())
        try:
            async with self._scope:
                yield
            if not self.held:  # The block has ignored its cancellation, or has blocked the event loop.
                raise self._loss()
        except TimeoutError as error:
            if self._scope.expired():
                raise self._loss() from error
            raise
        finally:
            self._deadline, self._cause = 0, "it was released"
            renewals.cancel()

    async def _keep_renewing(self) -> None:
        # Renewals overlap, so that a slow or lost reply does not delay the next one.
        async with asyncio.TaskGroup() as renewals:
            while True:
                await asyncio.sleep(min(self._contender.ttl / 10, 5))
                if not self.held:
                    return
                renewals.create_task(self._renew())

    async def _renew(self) -> None:
        sent = monotonic()  # The TTL counts from here, because the reply may be delayed.
        try:
            status = await self._contender.renew()
        except LockError as error:
            self._lose(str(error))
            return
        if not status or not self.held:
            return
        if status.get("token") == self.token and status.get("lease") == self._lease:
            self._set_deadline(max(self._deadline, sent + VALID_PART * self._contender.ttl))
        else:
            self._lose("its key was changed, or its lease was ended")

    def _set_deadline(self, deadline: float) -> None:
        self._deadline = deadline
        self._scope.reschedule(asyncio.get_running_loop().time() + deadline - monotonic())

    def _lose(self, cause: str) -> None:
        if self.held:
            self._cause = cause
            self._set_deadline(0)

    def _loss(self) -> LockLost:
        return LockLost(f"{self._contender.name} is no longer held: {self._cause}")


def lock(
    nc: Connection, bucket: str, key: str, *, ttl: float = 10, timeout: float | None = None, value: str = ""
) -> AbstractAsyncContextManager[Lock]:
    """Wait for a lock, in order of arrival, and hold it during an `async with` block.

    A loss cancels the block before the lock can expire, and raises LockLost. Others take over `ttl` seconds after the
    last renewal. After `timeout` seconds, the wait raises LockTimeout. `value` names the holder in listings.
    """
    return _locked(Contender(nc, bucket, key, ttl), timeout, value, once=False)


def try_lock(
    nc: Connection, bucket: str, key: str, *, ttl: float = 10, timeout: float | None = None, value: str = ""
) -> AbstractAsyncContextManager[Lock]:
    """Like lock, but raise LockBusy if the lock is taken. By default, wait one TTL for the server's answer."""
    return _locked(Contender(nc, bucket, key, ttl), ttl if timeout is None else timeout, value, once=True)


@asynccontextmanager
async def _locked(contender: Contender, timeout: float | None, value: str, once: bool) -> AsyncIterator[Lock]:
    if contender.ttl < 1 or contender.ttl % 1 != 0:
        raise ValueError(f"invalid ttl {contender.ttl}: use whole seconds, at least 1")
    if timeout is not None and not timeout > 0:
        raise ValueError(f"invalid timeout {timeout}: use seconds above 0, or call try_lock")
    if len(value.encode()) > VALUE_BYTES_MAX:
        raise ValueError(f"the value of a lock has at most {VALUE_BYTES_MAX} bytes")
    held = None
    try:
        held = Lock(contender, await _acquire(contender, timeout, value, once))
        async with held._holding():
            yield held
    finally:
        # The release has its own task, so it continues after this wait, and after a cancellation.
        await asyncio.wait([_spawn(contender.release())], timeout=5 if held else 0.5)


async def _acquire(contender: Contender, timeout: float | None, value: str, once: bool) -> Grant:
    try:
        async with asyncio.timeout(timeout) as scope:
            return await contender.acquire(value, once)
    except TimeoutError:
        if scope.expired():
            raise LockTimeout(f"cannot lock {contender.name} within {timeout} s: {contender.obstacle}") from None
        raise


def _spawn(work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
    task = asyncio.create_task(work)
    _background.add(task)
    task.add_done_callback(_background.discard)
    return task
