"""What the exception of a block says about the block's writes."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from ._errors import Conflict, Denied, Error, Lost, NotFound, OutcomeUnknown, Timeout


class LostOutcomeUnknown(Lost, OutcomeUnknown):
    """The lock is no longer held, and a write of its block may have been stored."""


class CallTimeoutOutcomeUnknown(Timeout, OutcomeUnknown):
    """A call has run out of time, and another write of the block may have been stored."""


class TimeoutOutcomeUnknown(OutcomeUnknown, TimeoutError):
    """A timeout has ended the block, and a write of the block may have been stored."""


class ConflictOutcomeUnknown(Conflict, OutcomeUnknown):
    """A condition has failed, and another write of the block may have been stored."""


class NotFoundOutcomeUnknown(NotFound, OutcomeUnknown):
    """The bucket does not exist, and a write of the block may have been stored."""


class DeniedOutcomeUnknown(Denied, OutcomeUnknown):
    """A call was denied, and another write of the block may have been stored."""


# Each replacement is caught by the handlers of the exception that it replaces. Other types belong to the program.
_ALSO_UNKNOWN: dict[type[BaseException], type[OutcomeUnknown]] = {
    Error: OutcomeUnknown,
    Lost: LostOutcomeUnknown,
    Timeout: CallTimeoutOutcomeUnknown,
    TimeoutError: TimeoutOutcomeUnknown,
    Conflict: ConflictOutcomeUnknown,
    NotFound: NotFoundOutcomeUnknown,
    Denied: DeniedOutcomeUnknown,
}

_enclosing: ContextVar[tuple["Outcome", ...]] = ContextVar("cleatkv_blocks", default=())


# Returns those of all blocks around the caller. Each can cancel a commit, whichever lock has fenced it, if any.
enclosing_outcomes = _enclosing.get


@contextmanager
def after_writes(stored: object) -> Iterator[None]:
    """If a call has `stored` something already, keep a later step's exception from claiming that it has not."""
    try:
        yield
    except Error as error:
        if not stored or isinstance(error, OutcomeUnknown):
            raise
        raise _ALSO_UNKNOWN.get(type(error), OutcomeUnknown)(f"{error}; an earlier part was stored") from error


class Outcome:
    """Remembers the unconfirmed writes of one block, so that neither a loss nor a later failure hides them."""

    def __init__(self) -> None:
        self.unconfirmed: set[object] = set()  # commits that are in flight, or have ended without a reply
        self._open = True

    @contextmanager
    def block(self) -> Iterator[None]:
        """If a write is unconfirmed, make the exception that leaves the block say so."""
        # The variable is never reset, because frameworks enter and leave a block in different contexts.
        _enclosing.set((*(outer for outer in _enclosing.get() if outer._open), self))
        try:
            yield
        except BaseException as error:
            if isinstance(error, OutcomeUnknown):
                raise
            # A loss may have replaced the exception of a write that was started outside the block.
            if not self.unconfirmed and not isinstance(error.__cause__, OutcomeUnknown):
                raise
            warning = "a write of the block was not confirmed, and may be stored"
            if kind := _ALSO_UNKNOWN.get(type(error)):
                raise kind(f"{str(error) or 'timed out'}; {warning}") from error
            error.add_note(f"cleatkv: {warning}")
            raise
        finally:
            self._open = False
