"""Keeps a local copy of the settings below "web.", and prints them after each change."""

import asyncio
import os

import cleatkv


async def main() -> None:
    async with cleatkv.connect(os.environ.get("NATS_URL", "127.0.0.1:4222")) as client:
        fleet = await client.bucket("fleet")
        async with fleet.view("web.>") as view:
            async for settings in view:
                for key, value in settings.items():
                    print(f"{key} = {value.decode()}")


asyncio.run(main())
