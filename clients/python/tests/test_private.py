"""Each test fails if nats-py changes a private name that cleatkv/_private.py uses."""

import asyncio
import os
import time

from relay import Relay
from support import ServerTest
from test_client import ignore, until

import cleatkv
from cleatkv._private import drop_abandoned_socket, origin


class PrivateTest(ServerTest):
    async def test_origin(self):
        began = time.monotonic()
        loop, opened = origin(await self.login("app"))
        self.assertIs(loop, asyncio.get_running_loop())
        self.assertTrue(began <= opened <= time.monotonic())

    async def test_error_of_the_server_reconnects(self):
        async with cleatkv.connect(os.environ["NATS_URL"], user="admin", password="pw", error_cb=ignore) as client:
            nc = client.nc
            subscription = await nc.subscribe("survivor")
            await nc.publish("a" * 5000, reply="r")
            await until(lambda: nc.stats["reconnects"] == 1 and nc.is_connected)
            await nc.publish("survivor", b"new")
            self.assertEqual((await subscription.next_msg(10)).data, b"new")

    async def test_abandoned_socket_of_a_plain_client(self):
        relay = Relay(self)
        os.environ["PROXY_URL"] = relay.url
        nc = await self.login("admin", "PROXY_URL")
        nc.set_server_pool([os.environ["NATS_URL"]])
        nc._max_pending_size, relay.hung = 0, True  # A publish would wait for the hung server.
        for _ in range(30):
            await nc.publish("unsent", bytes(10**6))
        await asyncio.sleep(0.1)
        await nc.force_reconnect()
        await until(lambda: drop_abandoned_socket(nc) or nc.is_connected)
