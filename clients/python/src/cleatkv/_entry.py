"""What reads return."""

import json
from collections.abc import Mapping
from typing import Any, Literal, NamedTuple


class Entry(NamedTuple):
    """A key's value at a revision."""

    key: str
    value: bytes
    revision: int

    def string(self) -> str:
        return self.value.decode()

    def json(self) -> Any:
        return json.loads(self.value)


class Event(NamedTuple):
    """A change of a key. Only a put has a value. A removal that has left no marker has revision 0.

    The kind "missed" has no key. It means that a watch has missed changes, and starts over.
    """

    kind: Literal["put", "delete", "expire", "missed"]
    key: str
    value: bytes | None
    revision: int

    def string(self) -> str:
        return self._put_value().decode()

    def json(self) -> Any:
        return json.loads(self._put_value())

    def _put_value(self) -> bytes:
        if self.value is None:
            raise ValueError(f"an event of the kind {self.kind!r} has no value")
        return self.value


class Count(NamedTuple):
    """A counter after an increment. `remaining` is the seconds until it expires, infinity, or None if unknown."""

    value: int
    revision: int
    remaining: float | None


def event_of(key: str, value: bytes | None, revision: int, headers: Mapping[str, str]) -> Event:
    """Return the event of a stored revision. A marker has no value."""
    if value is not None:
        return Event("put", key, value, revision)
    expired = headers.get("Nats-Marker-Reason") == "MaxAge" or headers.get("Cleat-Lease-End") == "expired"
    return Event("expire" if expired else "delete", key, None, revision)
