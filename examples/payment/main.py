"""Pays the order in its argument exactly once, however often it is retried or started within 30 days."""

import asyncio
import os
import sys
from datetime import timedelta

import cleatkv


async def pay(bank: cleatkv.Bucket, order: str) -> None:
    async def once(tx: cleatkv.Transaction) -> None:
        if await tx.get(f"payment.{order}") is None:  # Otherwise, an earlier attempt was stored.
            tx.put(f"payment.{order}", "done", ttl=timedelta(days=30))
            await tx.add("paid", 30)

    while True:
        try:
            return await bank.update(once)
        except (cleatkv.OutcomeUnknown, cleatkv.Timeout) as error:
            print("retrying:", error, file=sys.stderr)


async def main() -> None:
    if len(sys.argv) != 2:
        sys.exit("usage: python3 main.py ORDER")
    async with cleatkv.connect(os.environ.get("NATS_URL", "127.0.0.1:4222")) as client:
        await pay(await client.bucket("bank"), sys.argv[1])


asyncio.run(main())
