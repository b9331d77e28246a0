"""The Python client of cleat: keys, transactions, locks, leases and live views. See docs/python.md."""

from cleat_lock import KeyOccupied, Lock, LockBusy, OutcomeUnknown, Transaction
from cleat_lock._errors import Conflict, Denied, LockError, LockLost, LockTimeout, LockUnsupported, NotFound

from ._bucket import Bucket, Leader
from ._connect import Client, ConnectOptions, connect
from ._entry import Entry
from ._lease import Lease
from ._register import Registration
from ._view import Snapshot, View

Error = LockError
Timeout = LockTimeout
Lost = LockLost
Unsupported = LockUnsupported

__all__ = [
    "Bucket",
    "Client",
    "Conflict",
    "ConnectOptions",
    "Denied",
    "Entry",
    "Error",
    "KeyOccupied",
    "Leader",
    "Lease",
    "Lock",
    "LockBusy",
    "Lost",
    "NotFound",
    "OutcomeUnknown",
    "Registration",
    "Snapshot",
    "Timeout",
    "Transaction",
    "Unsupported",
    "View",
    "connect",
]
