"""Distributed locks with fencing tokens, and transactions, on a cleat server."""

from ._bucket import Connection
from ._errors import KeyOccupied, LockBusy, LockError, LockLost, LockTimeout, LockUnsupported, OutcomeUnknown
from ._lock import Lock, lock, try_lock
from ._transaction import Transaction, update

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
    "Transaction",
    "lock",
    "try_lock",
    "update",
]
