"""Ships an order under a lock. Its writes are fenced: they commit only while it holds the lock."""

import asyncio
import os
import time

import cleatkv


def print_labels(held: cleatkv.Lock) -> None:
    # Nothing cancels a thread, so it checks the lock before each step.
    for _ in range(3):
        if held.held:
            time.sleep(0.1)  # one step


async def main() -> None:
    async with cleatkv.connect(os.environ.get("NATS_URL", "127.0.0.1:4222")) as client:
        orders = await client.bucket("orders")
        async with orders.lock("lock.42", timeout=30) as held:
            await asyncio.to_thread(print_labels, held)
            await held.put("status.42", "shipped")
            await held.update(lambda tx: tx.add("shipments", 1))


asyncio.run(main())
