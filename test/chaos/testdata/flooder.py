"""A client of TestTransfersAfterFailover, which inserts the manual's connection.

When its input ends, it fills the socket's buffers, and must still reconnect.
"""

import asyncio
import sys


async def main() -> None:
    # CONNECT
    print("ready", flush=True)
    await asyncio.to_thread(sys.stdin.read)
    while not nc.stats["reconnects"]:
        if nc.is_connected:
            await nc.publish("flood", bytes(10**6))
        await asyncio.sleep(0.05)
    os._exit(0)


asyncio.run(main())
