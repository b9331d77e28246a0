"""A client of TestTransfersAfterFailover. It must keep its lock for more than a TTL after its input has ended.

Usage: python3 holder.py KEY idle|flood
"""

import asyncio
import os
import sys

import nats
from cleat_lock import Transaction, lock

KEY, MODE = sys.argv[1:]


async def write(tx: Transaction) -> None:
    tx.put(KEY, "kept")


async def main() -> None:
    nc = await nats.connect(os.environ["NATS_URL"], max_reconnect_attempts=-1, ping_interval=1, pending_size=2**25)
    async with lock(nc, "bank", f"lock.{KEY}", switch_servers=True) as held:
        print("ready", flush=True)
        await asyncio.to_thread(sys.stdin.read)
        for _ in range(16 if MODE == "flood" else 0):
            await nc.publish("flood", bytes(10**6))
        await asyncio.sleep(11)
        await held.update(write)
    os._exit(0)


asyncio.run(main())
