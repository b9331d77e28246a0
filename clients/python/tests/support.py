"""What the tests share. scripts/clients.sh runs them against the installed package and real servers."""

import asyncio
import os
import unittest
from collections.abc import Awaitable, Callable
from typing import Any

from connection import connect
from nats.aio.client import Client

from cleat_lock import lock

LONG = 3600  # No test can pass because such a lock expires.


class Hanging:
    """A connection whose batches are not delivered until `resume`, as on a hung server, if `hangs` selects them."""

    def __init__(self, nc: Client, hangs: Callable[[dict[str, str]], Awaitable[bool]]) -> None:
        self.nc, self.hangs = nc, hangs
        self.members: list[tuple[str, bytes, dict[str, str]]] = []
        self.delayed: list[list[tuple[str, bytes, dict[str, str]]]] = []

    def __getattr__(self, name: str) -> Any:
        return getattr(self.nc, name)

    async def publish(self, subject: str, payload: bytes, *, headers: dict[str, str]) -> None:
        self.members.append((subject, payload, headers))

    async def request(self, subject: str, payload: bytes, *, timeout: float, headers: Any = None) -> Any:
        if not headers or "Nats-Batch-Commit" not in headers:
            return await self.nc.request(subject, payload, timeout=timeout, headers=headers)
        batch, self.members = [*self.members, (subject, payload, headers)], []
        self.delayed.append(batch)
        if await self.hangs(headers):
            raise TimeoutError
        return await self._deliver(self.delayed.pop())

    async def resume(self) -> list[bytes]:
        """Deliver the delayed batches, and return their replies."""
        delayed, self.delayed = self.delayed, []
        return [(await self._deliver(batch)).data for batch in delayed]

    async def _deliver(self, batch: list[tuple[str, bytes, dict[str, str]]]) -> Any:
        for subject, payload, headers in batch[:-1]:
            await self.nc.publish(subject, payload, headers=headers)
        subject, payload, headers = batch[-1]
        return await self.nc.request(subject, payload, timeout=10, headers=headers)


class ServerTest(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self) -> None:
        asyncio.get_running_loop().set_debug(False)
        self.nc = await self.login("app")

    async def login(self, user: str, server: str = "NATS_URL") -> Client:
        async def ignore(_: Exception) -> None:
            pass

        nc = await connect([os.environ[server]], user=user, password="pw", error_cb=ignore)
        self.addAsyncCleanup(nc.close)
        return nc

    async def get(self, key: str) -> bytes:
        return (await self.nc.request(f"$JS.API.DIRECT.GET.KV_py.$KV.py.{key}", b"", timeout=10)).data

    async def put(self, key: str, value: str) -> None:
        await self.nc.request(f"$KV.py.{key}", value.encode(), timeout=10)

    async def delete(self, key: str) -> None:
        await self.nc.request(f"$KV.py.{key}", b"", timeout=10, headers={"KV-Operation": "DEL"})

    async def assert_free(self, key: str) -> None:
        async with lock(self.nc, "py", key, timeout=10):
            pass
