"""The exceptions of this package. An invalid argument raises ValueError instead."""


class LockError(Exception):
    """A call has failed."""


class Conflict(LockError):
    """The key is not in the state that the call requires."""


class NotFound(LockError):
    """The bucket does not exist."""


class Denied(LockError):
    """The login was refused, or the user lacks a permission."""


class LockBusy(Conflict):
    """try_lock found the lock taken."""


class LockTimeout(LockError, TimeoutError):
    """The lock was not acquired in time, or another call ran out of time and wrote nothing."""


class LockLost(LockError):
    """The lock or lease is no longer held. Earlier writes of its block may have been stored."""


class LockUnsupported(LockError):
    """The server or the bucket lacks a feature that the call needs."""


class KeyOccupied(Conflict):
    """The key holds data, which a lock never replaces."""


class OutcomeUnknown(LockError):
    """A write was not confirmed, and may have been stored."""
