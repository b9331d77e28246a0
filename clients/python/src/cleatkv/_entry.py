"""The value of a key."""

import json
from typing import Any, NamedTuple


class Entry(NamedTuple):
    """A key's value at a revision."""

    key: str
    value: bytes
    revision: int

    def string(self) -> str:
        return self.value.decode()

    def json(self) -> Any:
        return json.loads(self.value)
