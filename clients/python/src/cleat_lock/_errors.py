"""The exceptions of this package. An invalid argument raises ValueError instead."""


class LockError(Exception):
    """A lock or a fenced write has failed."""


class LockBusy(LockError):
    """try_lock found the lock taken."""


class LockTimeout(LockError, TimeoutError):
    """The lock was not acquired in time."""


class LockLost(LockError):
    """The lock is no longer held."""


class LockUnsupported(LockError):
    """The server or the bucket cannot keep this lock."""


class KeyOccupied(LockError):
    """The key holds data, which a lock never replaces."""


class OutcomeUnknown(LockError):
    """A fenced write was not confirmed, and may have been stored."""
