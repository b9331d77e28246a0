"""The lock requests of one contender; see "Lock requests" in cleat's docs/protocol.md."""

import asyncio
import json
import uuid
from collections.abc import Coroutine
from contextlib import suppress
from time import monotonic
from typing import Any, NamedTuple

from ._api import NO_BUCKET, RETRY_PAUSE, Api, Reply, error_code, temporary
from ._errors import Error, KeyOccupied, LockBusy, Timeout, Unsupported

NANOSECONDS = 10**9
FIRST_TIMEOUT = 2.0

# A move can lead to the same server again, so a refused renewal does not wait for the next one.
RENEWAL_ATTEMPTS = 3

# The event loop keeps only weak references to tasks.
_background: set[asyncio.Task[None]] = set()


class Grant(NamedTuple):
    """A confirmed hold. Its lease lasts at least one TTL from the time `sent`."""

    token: int
    lease: str
    sent: float


def spawn(work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
    task = asyncio.create_task(work)
    _background.add(task)
    task.add_done_callback(_background.discard)
    return task


class Contender:
    """One acquisition. Its id is never used again, so a delayed request cannot affect another."""

    def __init__(self, bucket: Api, key: str, ttl: float) -> None:
        bucket.subject(key)  # It refuses an invalid key.
        self.bucket, self.key, self.ttl = bucket, key, ttl
        self.name = f"{bucket.name} > {key}"
        self.obstacle = "the server has not answered"  # why the lock has not been acquired yet
        self._id = uuid.uuid4().hex
        self._unanswered = 0  # acquires that may still reach the server
        self._joined = False
        self._unserved = 0  # acquires without a responder, although the bucket answered

    async def acquire(self, value: str, once: bool) -> Grant:
        """Repeat the request, which keeps the place in the queue, until the lock is held."""
        request: dict[str, Any] = {"id": self._id, "ttl": int(self.ttl) * NANOSECONDS, "value": value, "try": once}
        wait, timeout, stale_grants = 0.0, FIRST_TIMEOUT, 0
        while True:
            sent = monotonic()
            self._unanswered += 1
            reply = await self._ask(f"CLEAT.LOCK.ACQUIRE.{self.bucket.name}.{self.key}", request, wait + timeout)
            if not reply:
                timeout = min(2 * timeout, max(self.ttl / 2, FIRST_TIMEOUT), 30)
                await self._check_server()
                await asyncio.sleep(RETRY_PAUSE)
                continue
            self._unanswered -= 1
            self._joined |= "lease" in reply
            self._check_reply(reply)
            match reply.get("state"):
                case "busy":
                    raise self._failure(LockBusy, "it is taken")
                case "held" if monotonic() - sent < self.ttl / 2:
                    return Grant(reply["token"], reply["lease"], sent)
                case "held":  # Too little of the lease is left to start work. The next request renews it.
                    stale_grants += 1
                    if stale_grants == 3:
                        raise self._failure(Timeout, "replies take more than half of the TTL; raise the TTL")
                case "waiting":
                    self.obstacle = "it is taken"
                    wait = min(self.ttl / 5, 5)
                    request["wait"] = int(wait * NANOSECONDS)
                    # If the bucket is restored and forgets its holder, these make the server wait for that holder.
                    request.setdefault("epoch", reply["epoch"])
                    request["holder_ttl"] = max(request.get("holder_ttl", 0), reply.get("holder_ttl", 0))
                case _:
                    self.obstacle = reply.get("error", {}).get("description", "the place in the queue was lost")
                    await asyncio.sleep(RETRY_PAUSE)

    async def renew(self) -> Reply:
        """Return the contender's status, which is empty if it is not known."""
        request = {"locks": [{"key": self.key, "id": self._id}]}
        for _ in range(RENEWAL_ATTEMPTS if self.bucket.switch_servers else 1):
            reply = await self._ask(f"CLEAT.LOCK.RENEW.{self.bucket.name}", request, self.ttl)
            if not temporary(reply):
                break
        return {"state": "lost"} if error_code(reply) == NO_BUCKET else reply.get("locks", [{}])[0]

    async def release(self) -> None:
        """Retry until the server has answered, or the lease has expired anyway."""
        # A hung server may still deliver an unanswered acquire. A final release makes the cluster ignore it.
        final = self._unanswered > 0
        if not final and not self._joined:
            return
        end, timeout = monotonic() + max(self.ttl, 60 if final else 0), FIRST_TIMEOUT
        with suppress(Error):  # The connection is closed or denied, so the lease expires.
            while monotonic() < end:
                request = {"id": self._id, "final": True} if final else {"id": self._id}
                reply = await self._ask(f"CLEAT.LOCK.RELEASE.{self.bucket.name}.{self.key}", request, timeout)
                if reply and not temporary(reply):
                    return
                timeout = min(2 * timeout, 10)
                await asyncio.sleep(RETRY_PAUSE)

    async def _ask(self, subject: str, request: object, timeout: float) -> Reply:
        """Return an empty reply if there was none, and raise Error if there never will be one."""
        nc, subject = self.bucket.nc, self.bucket.api + subject
        earlier = nc.last_error
        try:
            return dict(json.loads((await self.bucket.request(subject, json.dumps(request).encode(), timeout)).data))
        except Exception as error:
            if refusal := self.bucket.refusal(subject, earlier, error):
                raise self.bucket.failure(f"lock {self.name}", refusal) from error
            self.obstacle = f"the server has not answered ({str(error) or type(error).__name__})"
            return {}

    async def _check_server(self) -> None:
        """Distinguish an outage from nats-server, which ignores lock requests, and from an older cleat."""
        if self._joined:
            return
        no_responders = "no responders" in self.obstacle
        info: Reply = {}
        with suppress(Error):  # A user can lock without this permission.
            info = await self._ask(f"STREAM.INFO.KV_{self.bucket.name}", {}, FIRST_TIMEOUT)
        if not info or temporary(info) or info.get("error", {}).get("code") == 403:
            return
        self._check_reply(info)
        if no_responders:  # Once proves nothing, because the server may have just started.
            self._unserved += 1
        if "cleat_history" not in info or self._unserved > 1:
            self._unanswered = 0  # There is nothing to release.
            raise self._failure(Unsupported, "the server must be cleat 0.11 or later")

    def _check_reply(self, reply: Reply) -> None:
        """Raise Error if repeating an acquire will not help."""
        if reply.get("reason") == "occupied":
            advice = "the key holds data, which a lock never replaces; lock another key, or delete this one"
            raise self._failure(KeyOccupied, advice)
        if "error" in reply and not temporary(reply):
            raise self.bucket.failure(f"lock {self.name}", reply)

    def _failure(self, kind: type[Error], cause: str) -> Error:
        return kind(f"cannot lock {self.name}: {cause}")
