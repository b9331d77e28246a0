"""Distributed locks with fencing tokens on a cleat server."""

from ._contender import Connection
from ._errors import KeyOccupied, LockBusy, LockError, LockLost, LockTimeout, LockUnsupported, OutcomeUnknown
from ._lock import Lock, lock, try_lock

__all__ = [
    "Connection",
    "KeyOccupied",
    "Lock",
    "LockBusy",
    "LockError",
    "LockLost",
    "LockTimeout",
    "LockUnsupported",
    "OutcomeUnknown",
    "lock",
    "try_lock",
]
