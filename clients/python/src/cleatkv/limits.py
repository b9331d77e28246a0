"""A storage for the fixed windows of `limits`, Flask-Limiter and slowapi. See docs/frameworks.md.

Importing this module registers the URI "cleat://HOST:PORT,HOST:PORT".
"""

import time
from math import inf
from typing import Any

import limits.storage

import cleatkv

from ._adapter import Store, encode_key, whole_ttl

__all__ = ["Storage"]


class Storage(limits.storage.Storage):
    """A window is a counter that keeps its deadline, so it ends by the server's clock."""

    STORAGE_SCHEME = ["cleat"]  # noqa: RUF012

    def __init__(self, uri: str, wrap_exceptions: bool = False, **options: Any) -> None:
        super().__init__(uri, wrap_exceptions=wrap_exceptions)
        self._store = Store(uri, "limits", options)

    @property
    def base_exceptions(self) -> type[Exception]:
        return cleatkv.Error

    def incr(self, key: str, expiry: int, amount: int = 1) -> int:
        return self._store.use(lambda b: b.increment(encode_key(key), amount, ttl=whole_ttl(expiry), keep_expiry=True))

    def get(self, key: str) -> int:
        return int(self._store.use(lambda b: b.get(encode_key(key))) or 0)

    def get_expiry(self, key: str) -> float:
        remaining = self._store.use(lambda b: b.ttl(encode_key(key)))
        return time.time() + (0 if remaining is None or remaining == inf else remaining)

    def check(self) -> bool:
        try:
            self.get("check")
        except (cleatkv.Error, limits.errors.StorageError):
            return False
        return True

    def reset(self) -> int:
        return self._store.use(lambda b: b.delete_matching(">"))

    def clear(self, key: str) -> None:
        self._store.use(lambda b: b.delete(encode_key(key)))
