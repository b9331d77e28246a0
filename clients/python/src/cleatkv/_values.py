"""Checks and encodes the values, durations and leases of writes."""

import re
from datetime import timedelta
from json import dumps
from typing import Any, Final, Protocol

TTL_HEADER = "Nats-TTL"
LEASE_HEADER = "Cleat-Lease"

TTL_MAX = 100 * 365 * 86400  # The server counts nanoseconds in 64 bits.

Duration = float | timedelta

# The default of `json`, for which None is a value.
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
    return value.encode() if isinstance(value, str) else bytes(memoryview(value))


def seconds(duration: Duration) -> float:
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def ttl_seconds(ttl: Duration) -> int:
    whole = seconds(ttl)
    if isinstance(whole, bool) or not 1 <= whole <= TTL_MAX or whole % 1 != 0:
        raise ValueError(f"invalid ttl {ttl}: use whole seconds, from 1 second to 100 years")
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
