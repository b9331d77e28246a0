"""The exceptions of this package. An invalid argument raises ValueError instead."""


class LockError(Exception):
    """A lock, a fenced write or a transaction has failed."""


class LockBusy(LockError):
    """try_lock found the lock taken."""


class LockTimeout(LockError, TimeoutError):
    """The lock was not acquired in time, or the transaction ran out of time and wrote nothing."""


class LockLost(LockError):
    """The lock is no longer held. Earlier writes of its block may have been stored."""


class LockUnsupported(LockError):
    """The server or the bucket cannot keep this lock, or has no transactions."""


class KeyOccupied(LockError):
    """The key holds data, which a lock never replaces."""


class OutcomeUnknown(LockError):
    """A fenced write or a transaction was not confirmed, and may have been stored."""
