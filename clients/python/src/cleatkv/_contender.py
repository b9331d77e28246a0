"""The lock requests of one contender; see "Lock requests" in cleat's docs/protocol.md."""

import json
import os
import uuid
from contextlib import suppress
from math import inf
from time import monotonic
from typing import Any, NamedTuple

from ._api import NO_BUCKET, RETRY_PAUSE, Api, Reply, error_code, json_reply, temporary
from ._errors import Error, KeyOccupied, LockBusy, Timeout, Unsupported
from ._transport import Message, Refused, Unanswered, Unavailable
from ._values import NANOSECONDS

FIRST_TIMEOUT = 2.0

# A move can lead to the same server again, so a refused renewal does not wait for the next one.
RENEWAL_ATTEMPTS = 3


class Grant(NamedTuple):
    """A confirmed hold. Its lease lasts at least one TTL from the time `sent`."""

    token: int
    lease: str
    sent: float


class Contender:
    """One acquisition. Its id is never used again, so a delayed request cannot affect another."""

    def __init__(self, bucket: Api, key: str, ttl: float) -> None:
        bucket.subject(key)  # It refuses an invalid key.
        self.bucket, self.key, self.ttl = bucket, key, ttl
        self.name = f"{bucket.name} > {key}"
        self._obstacle = "the server has not answered"  # why the lock has not been acquired yet
        self._pid = os.getpid()
        self._id = uuid.uuid4().hex
        self._unanswered = 0  # acquires that may still reach the server
        self._joined = False
        self._unserved = 0  # acquires without a responder, although the bucket answered

    async def acquire(self, value: str, once: bool, limit: float) -> Grant:
        """Repeat the request, which keeps the place in the queue, until the lock is held."""
        request: dict[str, Any] = {"id": self._id, "ttl": int(self.ttl) * NANOSECONDS, "value": value, "try": once}
        wait, timeout, stale_grants = 0.0, FIRST_TIMEOUT, 0
        subject, end = f"CLEAT.LOCK.ACQUIRE.{self.bucket.name}.{self.key}", monotonic() + limit
        while (sent := monotonic()) < end:
            self._unanswered += 1
            obstacle, reply = self._obstacle, await self._ask(subject, request, min(wait + timeout, end - sent))
            if not reply and end < sent + wait + FIRST_TIMEOUT and self._joined:  # The reply was not due yet.
                self._obstacle = obstacle
            if not reply:
                timeout = min(2 * timeout, max(self.ttl / 2, FIRST_TIMEOUT), 30)
                await self._check_server(end)
                await self._pause(end)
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
                    self._obstacle = "it is taken"
                    wait = min(self.ttl / 5, 5)
                    request["wait"] = int(wait * NANOSECONDS)
                    # If the bucket is restored and forgets its holder, these make the server wait for that holder.
                    request.setdefault("epoch", reply["epoch"])
                    request["holder_ttl"] = max(request.get("holder_ttl", 0), reply.get("holder_ttl", 0))
                case _:
                    self._obstacle = reply.get("error", {}).get("description", "the place in the queue was lost")
                    await self._pause(end)
        raise Timeout(f"cannot lock {self.name} within {limit} s: {self._obstacle}")

    async def renew(self, timeout: float) -> Reply:
        """Return the contender's status, which is empty if it is not known."""
        request = {"locks": [{"key": self.key, "id": self._id}]}
        for _ in range(RENEWAL_ATTEMPTS if self.bucket.transport.moves else 1):
            reply = await self._ask(f"CLEAT.LOCK.RENEW.{self.bucket.name}", request, timeout)
            if not temporary(reply):
                break
        return {"state": "lost"} if error_code(reply) == NO_BUCKET else reply.get("locks", [{}])[0]

    async def release(self) -> None:
        """Retry until the server has answered, or the lease has expired anyway."""
        # A hung server may still deliver an unanswered acquire. A final release makes the cluster ignore it.
        final = self._unanswered > 0
        if not final and not self._joined:
            return
        if self._pid != os.getpid():  # The child of a fork is leaving the block of its parent, which has the lock.
            return
        end, timeout = monotonic() + max(self.ttl, 60 if final else 0), FIRST_TIMEOUT
        with suppress(Error):  # The connection is closed or denied, so the lease expires.
            while monotonic() < end:
                request = {"id": self._id, "final": True} if final else {"id": self._id}
                reply = await self._ask(f"CLEAT.LOCK.RELEASE.{self.bucket.name}.{self.key}", request, timeout)
                if reply and not temporary(reply):
                    return
                timeout = min(2 * timeout, 10)
                await self._pause(inf)

    async def _ask(self, subject: str, request: object, timeout: float) -> Reply:
        """Return an empty reply if there was none, and raise Error if there never will be one."""
        message = Message(self.bucket.api + subject, json.dumps(request).encode())
        try:
            return json_reply(await self.bucket.transport.exchange([message], timeout))
        except Refused as error:
            raise self.bucket.refused(f"lock {self.name}", error) from error
        except (Unavailable, Unanswered, json.JSONDecodeError) as error:
            self._obstacle = f"the server has not answered ({error})"
            return {}

    async def _pause(self, end: float) -> None:
        await self.bucket.io.sleep(min(RETRY_PAUSE, end - monotonic()))

    async def _check_server(self, end: float) -> None:
        """Distinguish an outage from nats-server, which ignores lock requests, and from an older cleat."""
        if self._joined or monotonic() >= end:
            return
        no_responders = "no responders" in self._obstacle
        info: Reply = {}
        with suppress(Error):  # A user can lock without this permission.
            info = await self._ask(f"STREAM.INFO.KV_{self.bucket.name}", {}, min(FIRST_TIMEOUT, end - monotonic()))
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
