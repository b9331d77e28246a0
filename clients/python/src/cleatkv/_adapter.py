"""What the adapters for frameworks share. Like them, it uses only the public API."""

import hashlib
import math
import re
from collections.abc import Callable, Hashable, Mapping, Sequence
from datetime import timedelta
from typing import Any, TypeVar

import cleatkv
import cleatkv.sync

T = TypeVar("T")

KEY_MAX = 1000
TTL_MAX = 100 * 365 * 86400

# Expired values must not fill a retention window, and nobody resumes a watch of a cache after an hour.
SETTINGS: cleatkv.BucketSettings = {"retain": 0, "compact_after": timedelta(hours=1)}


def encode_key(text: str, secret: bool = False) -> str:
    """Return a key for any text. A hash has two tokens, so it differs from every other result."""
    data = text.encode(errors="surrogatepass")
    encoded = cleatkv.key(data)
    if secret or len(encoded) > KEY_MAX:
        return cleatkv.key("sha256", hashlib.sha256(data).hexdigest())
    return encoded


def whole_ttl(seconds: float) -> int:
    """Round a TTL up to one that a key can have."""
    return max(math.ceil(min(seconds, TTL_MAX)), 1)


def parse_location(location: str | Sequence[str], bucket: str) -> tuple[tuple[str, ...], str]:
    """Return the URLs and the bucket of "[cleat://][USER:PASSWORD@]HOST:PORT,...[/BUCKET]"."""
    urls = []
    for url in re.split("[,;]", location) if isinstance(location, str) else location:
        url = url.strip().removeprefix("cleat://")
        if not url.startswith(("ws://", "wss://")) and (found := re.fullmatch(r"(.*[^/])/([-\w]*)", url)):
            url, bucket = found[1], found[2] or bucket
        urls.append(url)
    return tuple(urls), bucket


class Store:
    """A bucket that is opened at its first use, so that a program can start during an outage."""

    def __init__(self, location: str | Sequence[str], bucket: str, options: Mapping[str, Any]) -> None:
        self._options = dict(options)
        self._urls, name = parse_location(location, bucket)
        self._name, self._domain = self._options.pop("bucket", name), self._options.pop("domain", None)
        if unknown := self._options.keys() - cleatkv.sync.LoginOptions.__optional_keys__ - {"timeout"}:
            known = ", ".join(sorted({"bucket", "domain", "timeout", *cleatkv.sync.LoginOptions.__optional_keys__}))
            raise TypeError(f"unknown option {min(unknown)!r}; cleat's options are {known}")
        # Django makes a backend for each thread or request. They share one client.
        identity = self._urls, self._name, self._domain, tuple(sorted(self._options.items()))
        self._open = _opened.setdefault(identity, {})

    def use(self, call: Callable[[cleatkv.sync.Bucket], T]) -> T:
        try:
            return call(self._open.get("bucket") or self._bucket())
        except cleatkv.NotFound as error:  # An operator has deleted the bucket, perhaps to empty it.
            if isinstance(error, cleatkv.OutcomeUnknown):
                raise
            return call(self._bucket())

    def _bucket(self) -> cleatkv.sync.Bucket:
        """It takes no lock, so that during an outage each caller waits only for its own timeout."""
        if "client" not in self._open:
            client = cleatkv.sync.connect(self._urls, **self._options)
            if self._open.setdefault("client", client) is not client:
                client.close()
        bucket: cleatkv.sync.Bucket = self._open["client"].bucket(
            self._name, create=True, domain=self._domain, **SETTINGS
        )
        self._open["bucket"] = bucket
        return bucket


_opened: dict[Hashable, dict[str, Any]] = {}
