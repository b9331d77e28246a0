"""Registers the address of a service for as long as it runs."""

import asyncio
import os
import signal

import cleatkv


async def main() -> None:
    stopped = asyncio.Event()
    for stop in signal.SIGINT, signal.SIGTERM:
        asyncio.get_running_loop().add_signal_handler(stop, stopped.set)
    async with cleatkv.connect(os.environ.get("NATS_URL", "127.0.0.1:4222")) as client:
        services = await client.bucket("services")
        async with services.register("members.api1", "10.0.0.1:8080"):
            print("registered")
            await stopped.wait()


asyncio.run(main())
