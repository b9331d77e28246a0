"""Checks and encodes the values, durations and leases of writes."""

import re
from datetime import timedelta
from json import dumps
from typing import Any, Final, Protocol

TTL_HEADER = "Nats-TTL"
LEASE_HEADER = "Cleat-Lease"

NANOSECONDS = 10**9
TTL_MAX = 100 * 365 * 86400  # The server counts nanoseconds in 64 bits.

Duration = float | timedelta

# The default of `json`, for which None is a value, and of `revision`, for which it is a mistake.
UNSET: Final[Any] = object()


class Leased(Protocol):
    @property
    def id(self) -> str: ...


def encode(value: bytes | str | None, json: Any = UNSET) -> bytes:
    if json is not UNSET:
        if value is not None:
            raise TypeError("pass either a value or json=, not both")
        return dumps(json, allow_nan=False, separators=(",", ":")).encode()
    if value is None:
        raise TypeError("a value must be bytes or a string; pass other data as json=")
    if type(value) is bytes:
        return value
    return value.encode() if isinstance(value, str) else bytes(memoryview(value))


def seconds(duration: Duration) -> float:
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def timeout_seconds(timeout: Duration) -> float:
    if isinstance(timeout, bool) or not seconds(timeout) > 0:
        raise ValueError(f"invalid timeout {timeout}: use seconds above 0")
    return seconds(timeout)


def ttl_seconds(ttl: Duration, what: str = "ttl") -> int:
    whole = seconds(ttl)
    if isinstance(whole, bool) or not 1 <= whole <= TTL_MAX or whole % 1 != 0:
        raise ValueError(f"invalid {what} {ttl}: use whole seconds, from 1 second to 100 years")
    return int(whole)


def lifetime(ttl: Duration | None, lease: Leased | str | None) -> dict[str, str]:
    """Return the headers that end a written key."""
    headers = {}
    if ttl is not None:
        headers[TTL_HEADER] = f"{ttl_seconds(ttl)}s"
    if lease is not None:
        headers[LEASE_HEADER] = lease if isinstance(lease, str) else lease.id
        if not re.fullmatch(r"[!-~]{1,64}", headers[LEASE_HEADER]):
            raise ValueError(f"invalid lease {lease!r}")
    return headers


def int64(number: int, what: str) -> int:
    if type(number) is not int or not -(2**63) <= number < 2**63:
        raise ValueError(f"invalid {what} {number!r}: use a 64-bit integer")
    return number


def expected(revision: int) -> int | None:
    """Return the revision that a write requires, or None if it has no condition."""
    if revision is UNSET:
        return None
    if revision is None:
        raise TypeError("revision=None would overwrite any value; call create for a missing key, or omit revision")
    if int64(revision, "revision") < 0:
        raise ValueError(f"invalid revision {revision}: it is negative")
    return revision
