"""The result of a call that opens something."""

from collections.abc import Awaitable, Callable, Generator
from typing import Any, Generic, Protocol, TypeVar


class Closable(Protocol):
    async def close(self) -> None: ...


R = TypeVar("R", bound=Closable)


class Opening(Generic[R]):
    """Use it in `async with`, or await it and call `close` on the result."""

    def __init__(self, open: Callable[[], Awaitable[R]]) -> None:
        self.open = open

    def __await__(self) -> Generator[Any, None, R]:
        return self.open().__await__()

    async def __aenter__(self) -> R:
        self._resource = await self.open()
        return self._resource

    async def __aexit__(self, *_: object) -> None:
        await self._resource.close()
