"""Locks with fencing tokens, and transactions, on the program's own nats-py connection. The code is in cleatkv."""

from cleatkv._errors import Error, KeyOccupied, LockBusy, Lost, OutcomeUnknown, Timeout, Unsupported
from cleatkv._lock import Lock, lock, try_lock
from cleatkv._plain import Connection
from cleatkv._transaction import Transaction, update

LockError = Error
LockLost = Lost
LockTimeout = Timeout
LockUnsupported = Unsupported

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
