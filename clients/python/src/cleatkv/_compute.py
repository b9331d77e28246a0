"""Get or compute: many callers in many processes cause one computation.

One caller in each process competes. It claims the computation with a leased key, and the others poll. A lock would
not do, because a bucket with a TTL cannot keep one.
"""

import inspect
import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from time import monotonic

from ._core import CLAIM_SUFFIX, KEY_MAX, Core
from ._errors import Conflict, Error, Timeout
from ._lease import grant, renew, revoke
from ._transport import Unavailable
from ._values import LEASE_HEADER, encode

CLAIM_TTL = 10
POLL_MIN, POLL_MAX = 0.01, 0.25
REVOKE_WAIT = 0.25

Compute = Callable[[], bytes | str | Awaitable[bytes | str]]


class Computation:
    """One call of get_or_set."""

    def __init__(self, core: Core, key: str, compute: Compute, headers: dict[str, str], limit: float) -> None:
        core.subject(key)
        if len(key + CLAIM_SUFFIX) > KEY_MAX:
            raise ValueError(f"invalid key of {len(key)} characters: the limit is {KEY_MAX - len(CLAIM_SUFFIX)}")
        core.require_lasting(key, headers)
        self._core, self._key, self._compute, self._headers = core, key, compute, headers
        self._limit, self._end = limit, monotonic() + limit

    async def run(self) -> bytes:
        core = self._core
        name = core.link, core.api, core.name, self._key
        while (value := await self._get(self._key)) is None:
            computations, mine = core.io.local().computations, core.io.flag()
            first = computations.setdefault(name, mine)
            if first is not mine:
                await first.wait(self._left())
                continue
            try:
                return await self._compete()
            finally:
                del computations[name]
                mine.set()
        return value

    def _left(self) -> float:
        left = round(self._end - monotonic(), 3)
        if left <= 0:
            name = f"{self._core.name} > {self._key}"
            raise Timeout(f"cannot get {name} within {self._limit} s: another caller is still computing it")
        return left

    def _request_limit(self) -> float:
        return min(self._left(), self._core.link.timeout)

    async def _get(self, key: str) -> bytes | None:
        return (await self._core.read(key, self._request_limit())).value

    async def _compete(self) -> bytes:
        pause, value = POLL_MIN, None
        while value is None:
            if await self._get(self._key + CLAIM_SUFFIX) is None:
                value = await self._claim()
            if value is None:
                await self._core.io.sleep(min(random.uniform(0.5, 1) * pause, self._left()))
                pause, value = min(2 * pause, POLL_MAX), await self._get(self._key)
        return value

    async def _claim(self) -> bytes | None:
        """Return the value, or None if another process was faster."""
        core = self._core
        action = f"compute {core.name} > {self._key}"
        lease = await core.persist(action, partial(grant, core, CLAIM_TTL), self._request_limit())
        renewals = core.io.spawn(self._keep(lease))
        try:
            try:
                headers = {LEASE_HEADER: lease}
                await core.publish("claim", self._key + CLAIM_SUFFIX, b"", headers, "absent", self._request_limit())
            except Conflict:
                return None
            value = await self._get(self._key)  # An earlier claim may have ended since the last read.
            return await self._fill() if value is None else value
        finally:
            renewals.cancel()
            await revoke(core, lease, CLAIM_TTL, REVOKE_WAIT)

    async def _fill(self) -> bytes:
        core, result = self._core, self._compute()
        value = encode(await result if inspect.isawaitable(result) else result)
        limit = min(self._limit, core.link.timeout)
        try:
            await core.publish("put", self._key, value, dict(self._headers), "absent", limit)
        except Conflict:  # That value is newer than the start of this computation.
            newer = (await core.read(self._key, limit)).value
            return value if newer is None else newer
        return value

    async def _keep(self, lease: str) -> None:
        """A lost claim only allows a second computation, so it does not interrupt this one."""
        with suppress(Error):
            while True:
                await self._core.io.sleep(CLAIM_TTL / 5)
                with suppress(Unavailable):
                    await renew(self._core, lease, CLAIM_TTL / 5)
