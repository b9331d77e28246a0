"""Changes a counter with one request."""

import asyncio
import os

import cleatkv


async def main() -> None:
    async with cleatkv.connect(os.environ.get("NATS_URL", "127.0.0.1:4222")) as client:
        stock = await client.bucket("stock")
        print("Python:", await stock.increment("apples", -2))


asyncio.run(main())
