"""The exceptions of this package. An invalid argument raises ValueError instead."""


class Error(Exception):
    """A call has failed."""


class Conflict(Error):
    """The key is not in the state that the call requires."""


class NotFound(Error):
    """The bucket does not exist."""


class Denied(Error):
    """The login was refused, or the user lacks a permission."""


class WrongContext(Error, RuntimeError):
    """An asyncio connection was used in the child of a fork, or on another event loop. Nothing was sent."""


class LockBusy(Conflict):
    """try_lock found the lock taken."""


class Timeout(Error, TimeoutError):
    """A call has run out of time, and has written nothing."""


class Lost(Error):
    """The lock or lease is no longer held. Earlier writes of its block may have been stored."""


class Unsupported(Error):
    """The server or the bucket lacks a feature that the call needs."""


class KeyOccupied(Conflict):
    """The key holds data, which a lock never replaces."""


class OutcomeUnknown(Error):
    """A write was not confirmed, and may have been stored."""


# Tracebacks and pickles use the public names.
for _kind in list(globals().values()):
    if isinstance(_kind, type) and issubclass(_kind, Error):
        _kind.__module__ = "cleatkv"
