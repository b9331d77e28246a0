"""A cache backend for Django, which also serves its sessions. See docs/frameworks.md."""

import pickle
from collections.abc import Iterable, Mapping, MutableMapping, Sequence
from functools import partial
from typing import Any, NoReturn

from asgiref.sync import sync_to_async
from django.contrib.sessions.backends.base import UpdateError
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache

import cleatkv
from cleatkv.sync import Bucket, Transaction

from ._adapter import Store, encode_key, whole_ttl

__all__ = ["Cache"]

# The key prefixes of Django's session engines. The second falls back to its database.
SESSIONS, DATABASE_SESSIONS = "django.contrib.sessions.cache", "django.contrib.sessions.cached_db"

TRANSACTION_KEYS_MAX = 1000


def _dump(value: Any) -> bytes:
    """An integer is stored as text, so that the server can increment it."""
    if type(value) is int and -(2**63) <= value < 2**63:
        return b"%d" % value
    return pickle.dumps(value, pickle.HIGHEST_PROTOCOL)


def _load(data: bytes) -> Any:
    return pickle.loads(data) if data.startswith(pickle.PROTO) else int(data)


def _is_session(key: object) -> bool:
    return isinstance(key, str) and key.startswith(SESSIONS) and not key.startswith(DATABASE_SESSIONS)


class _UnreadSession(MutableMapping[str, Any]):
    """Raises the error of a failed read at its first use.

    Django's session engine takes any exception from `get` for a missing session, which would log the user out.
    """

    def __init__(self, error: Exception) -> None:
        self._error = error

    def _fail(self, *_: object) -> NoReturn:
        raise self._error

    __getitem__ = __setitem__ = __delitem__ = __iter__ = __len__ = __reduce_ex__ = _fail


class Cache(BaseCache):  # type: ignore[misc]
    """LOCATION has the servers. OPTIONS has `bucket`, `domain`, and the options of cleatkv.sync.connect."""

    def __init__(self, location: str | Sequence[str], params: dict[str, Any]) -> None:
        super().__init__(params)
        self._store = Store(location, "django", params.get("OPTIONS", {}))
        # The session that was read last, and its revision or the error. Django reads one right before it saves it.
        self._session: tuple[str, int | Exception] | None = None

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        name = self._name(key, version)
        if _is_session(key):
            return self._get_session(name, default)
        data = self._store.use(lambda b: b.get(name))
        return default if data is None else _load(data)

    def set(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        name, ttl, session = self._name(key, version), self._ttl(timeout), self._session
        if ttl == 0:
            self._store.use(partial(_delete, name))
        elif session and session[0] == name:
            self._session = None
            self._store.use(partial(_save_session, name, _dump(value), ttl, session[1]))
        else:
            self._store.use(lambda b: b.put(name, _dump(value), ttl=ttl))

    def add(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        name, ttl = self._name(key, version), self._ttl(timeout)
        if ttl == 0:
            return self._store.use(lambda b: b.get(name)) is None
        try:
            self._store.use(lambda b: b.create(name, _dump(value), ttl=ttl))
        except cleatkv.Conflict:
            return False
        return True

    def touch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        name, ttl = self._name(key, version), self._ttl(timeout)
        if ttl == 0:
            return self._store.use(partial(_delete, name))
        if ttl is None:
            return self._store.use(lambda b: b.update(partial(_remove_ttl, name)))
        return self._store.use(lambda b: b.touch(name, ttl=ttl)) is not None

    def delete(self, key: Any, version: int | None = None) -> bool:
        self._session = None
        return self._store.use(partial(_delete, self._name(key, version)))

    def has_key(self, key: Any, version: int | None = None) -> bool:
        name = self._name(key, version)
        return self._store.use(lambda b: b.get(name)) is not None

    def incr(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        name = self._name(key, version)
        try:
            return self._store.use(lambda b: b.increment(name, delta, keep_expiry=True, must_exist=True))
        except cleatkv.Conflict:
            raise ValueError(f"Key '{key}' not found.") from None

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        names = {self._name(key, version): key for key in keys}
        return {names[name]: _load(data) for name, data in self._store.use(lambda b: b.get_many(names)).items()}

    def set_many(
        self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        ttl = self._ttl(timeout)
        if ttl == 0:
            self.delete_many(data, version)
        else:
            values = {self._name(key, version): _dump(value) for key, value in data.items()}
            self._store.use(lambda b: b.put_many(values, ttl=ttl))
        return []

    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        self._session = None
        self._store.use(partial(_delete_all, [self._name(key, version) for key in keys]))

    def clear(self) -> None:
        self._session = None
        self._store.use(lambda b: b.delete_matching(">"))

    # Django's versions of these take a request for each key, and its aincr is neither atomic nor keeps the deadline.

    async def aincr(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        return await sync_to_async(self.incr)(key, delta, version)

    async def ahas_key(self, key: Any, version: int | None = None) -> bool:
        return await sync_to_async(self.has_key)(key, version)

    async def aget_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        return await sync_to_async(self.get_many)(keys, version)

    async def aset_many(
        self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        return await sync_to_async(self.set_many)(data, timeout, version)

    async def adelete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        await sync_to_async(self.delete_many)(keys, version)

    def _name(self, key: Any, version: int | None) -> str:
        """A session's id is hashed, because errors name their key, and end up in logs."""
        secret = isinstance(key, str) and key.startswith(SESSIONS)
        return encode_key(self.make_and_validate_key(key, version=version), secret)

    def _ttl(self, timeout: Any) -> int | None:
        """Return None for a key that never expires, and 0 for one that has expired already."""
        seconds = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        if seconds is None:
            return None
        seconds = float(seconds)  # Django's Redis backend takes a string too.
        return whole_ttl(seconds) if seconds > 0 else 0

    def _get_session(self, name: str, default: Any) -> Any:
        try:
            entry = self._store.use(lambda b: b.entry(name))
        except Exception as error:
            self._session = name, error
            return _UnreadSession(error)
        self._session = (name, entry.revision) if entry else None
        return _load(entry.value) if entry else default


def _save_session(name: str, data: bytes, ttl: int | None, read: int | Exception, bucket: Bucket) -> None:
    """Replace a session that still exists. So neither a slow request nor a hung server's late write undoes a logout."""
    if isinstance(read, Exception):
        raise read

    def replace(tx: Transaction) -> None:
        if tx.get(name) is None:
            raise UpdateError
        tx.put(name, data, ttl=ttl)

    try:
        bucket.put(name, data, ttl=ttl, revision=read)
    except cleatkv.Conflict:
        bucket.update(replace)


def _remove_ttl(name: str, tx: Transaction) -> bool:
    data = tx.get(name)
    if data is not None:
        tx.put(name, data)
    return data is not None


def _delete(name: str, bucket: Bucket) -> bool:
    """Of several concurrent deletes, one returns True. A missing key gets no delete marker."""
    if not (entry := bucket.entry(name)):
        return False

    def remove(tx: Transaction) -> bool:
        if found := tx.get(name) is not None:
            tx.delete(name)
        return found

    try:
        bucket.delete(name, revision=entry.revision)
    except cleatkv.Conflict:
        return bucket.update(remove)
    return True


def _delete_all(names: list[str], bucket: Bucket) -> None:
    def remove(part: list[str], tx: Transaction) -> None:
        for name in part:
            tx.delete(name)

    for start in range(0, len(names), TRANSACTION_KEYS_MAX):
        bucket.update(partial(remove, names[start : start + TRANSACTION_KEYS_MAX]))
