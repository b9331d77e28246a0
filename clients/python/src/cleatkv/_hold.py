"""One hold of a lock, and its fenced commits."""

from ._api import Reply, Step
from ._contender import Contender, Grant
from ._errors import Lost
from ._renewals import Renewals


class Hold(Renewals):
    """The renewals of a lock, and the writes that depend on its token."""

    def __init__(self, contender: Contender, grant: Grant) -> None:
        super().__init__(contender.bucket.io, contender.name, contender.ttl, grant.sent, self._renew_lock)
        self.key, self.token = contender.key, grant.token
        self._contender, self._lease = contender, grant.lease

    def require_held(self, revision: int = 0) -> None:
        """Raise Lost if the hold has ended, or if the lock's key was seen at a `revision` after the token."""
        if revision > self.token:  # A lower one may be a stale read. If not, the next renewal finds out.
            self.lose("its key was changed")
        super().require_held()

    async def commit(self, steps: list[Step], timeout: float) -> Reply:
        """Send a batch that is stored only if the lock still has this token."""
        self.require_held()
        fenced = [Step("fence", self.key, self.token), *steps]
        try:
            return await self._contender.bucket.commit(fenced, timeout, self.outcome)
        except BaseException:
            # The batch may still arrive. Only the end of this token keeps such a write from undoing a later one.
            if any(step.revision is None for step in steps):
                self.lose("a write with an unknown outcome could undo later writes")
            raise

    async def confirm(self, timeout: float) -> bool:
        """Report whether the server has confirmed the token, and raise Lost if it has another."""
        try:
            return await self._renew_lock(timeout)
        except Lost as error:
            self.lose(str(error))
            raise self.loss() from None

    async def _renew_lock(self, timeout: float = 0) -> bool:
        status = await self._contender.renew(timeout or self._contender.ttl)
        if status and (status.get("token") != self.token or status.get("lease") != self._lease):
            raise Lost("its key was changed, or its lease was ended")
        return bool(status)
