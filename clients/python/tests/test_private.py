"""Each test fails if nats-py changes a private name that cleatkv/_private.py uses."""

import asyncio
import os
from contextlib import suppress
from urllib.parse import ParseResult, urlparse

from support import ServerTest
from test_client import ignore, until

from cleatkv._private import PatchedClient, drop_abandoned_socket


class PrivateTest(ServerTest):
    async def asyncSetUp(self) -> None:
        asyncio.get_running_loop().set_debug(False)
        self.hung: set[asyncio.StreamReader] = set()
        self.readers: list[asyncio.StreamReader] = []
        self.ended = asyncio.Event()
        proxy = await asyncio.start_server(self.relay, "127.0.0.1", 0)
        self.addCleanup(proxy.close)
        self.addCleanup(self.ended.set)
        self.port = proxy.sockets[0].getsockname()[1]

    async def relay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async def copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
            with suppress(OSError):
                while (data := await source.read(65536)) and source not in self.hung:
                    target.write(data)
            if source in self.hung:
                await self.ended.wait()
            target.close()

        url = urlparse(os.environ["NATS_URL"])
        self.readers.append(reader)
        self.addCleanup(writer.transport.abort)
        with suppress(asyncio.CancelledError):
            replies, server = await asyncio.open_connection(url.hostname, url.port)
            self.addCleanup(server.transport.abort)
            await asyncio.gather(copy(reader, server), copy(replies, writer))

    async def patched(self) -> PatchedClient:
        async def choose(urls: list[ParseResult]) -> tuple[int, str]:
            return [url.port for url in urls].index(self.port), "127.0.0.1"

        nc = PatchedClient(choose)
        # Only the chosen address is dialed, so the name need not exist.
        await nc.connect(
            [f"nats://cleat.invalid:{self.port}"], user="admin", password="pw", error_cb=ignore, pending_size=0
        )
        self.addAsyncCleanup(nc.close)
        return nc

    async def hang(self, nc: PatchedClient, megabytes: int) -> None:
        """Fill the socket's buffers, and begin to reconnect."""
        self.hung.update(self.readers)
        for _ in range(megabytes):
            await nc.publish("unsent", bytes(10**6))
        await asyncio.sleep(0.1)
        await nc.publish("unsent", b"")
        await nc.force_reconnect()

    async def test_chosen_address_socket_and_bytes(self) -> None:
        nc = await self.patched()
        self.assertEqual((nc.connected_url.hostname, nc.socket().getpeername()[1]), ("cleat.invalid", self.port))
        before = nc.bytes_read
        await nc.flush()
        self.assertGreaterEqual(nc.bytes_read - before, len("PONG\r\n"))

    async def test_unsent_bytes_neither_block_nor_reach_the_next_server(self) -> None:
        nc = await self.patched()
        unsent = await nc.subscribe("unsent")
        await self.hang(nc, 30)
        await until(lambda: nc.is_connected)
        await nc.publish("unsent", b"new")
        self.assertEqual((await unsent.next_msg(10)).data, b"new")

    async def test_error_of_the_server_reconnects(self) -> None:
        nc = await self.patched()
        await nc.publish("a" * 5000)
        await until(lambda: nc.stats["reconnects"] == 1 and nc.is_connected)

    async def test_abandoned_socket_of_a_plain_client(self) -> None:
        os.environ["PROXY_URL"] = f"nats://127.0.0.1:{self.port}"
        nc = await self.login("admin", "PROXY_URL")
        nc._max_pending_size = 0  # A publish would wait for the hung server.
        await self.hang(nc, 30)
        await until(lambda: drop_abandoned_socket(nc) or nc.is_connected)
