"""A client of TestTransfers that uses clients/python. It reports each outcome, and stops when its input ends.

Usage: python3 teller.py URL COUNTER
"""

import asyncio
import random
import sys
from collections.abc import Awaitable
from contextlib import suppress

import nats
from cleat_lock import LockLost, LockTimeout, OutcomeUnknown, Transaction, lock, update

ACCOUNTS = [f"account.{i}" for i in range(10)]
URL, COUNTER = sys.argv[1:]


async def transfer(tx: Transaction) -> None:
    amount = random.randrange(1, 100)
    for key, change in (random.choice(ACCOUNTS), -amount), (random.choice(ACCOUNTS), amount), (COUNTER, 1):
        tx.put(key, str(int(await tx.get(key) or 0) + change))


async def total(tx: Transaction) -> int:
    return sum(int(value or 0) for value in await asyncio.gather(*map(tx.get, ACCOUNTS)))


async def report(transaction: Awaitable[None]) -> None:
    try:
        await transaction
        print("confirmed", flush=True)
    except OutcomeUnknown:
        print("unknown", flush=True)
    except asyncio.CancelledError:
        print("unknown", flush=True)
        raise


async def main() -> None:
    nc = await nats.connect(URL, max_reconnect_attempts=-1, ping_interval=1)
    stop = asyncio.create_task(asyncio.to_thread(sys.stdin.read))
    while not stop.done():
        await report(update(nc, "bank", transfer))
        with suppress(LockLost):
            async with lock(nc, "bank", f"lock.{COUNTER}") as held:
                await report(held.update(transfer))
        with suppress(LockTimeout):
            print("total", await update(nc, "bank", total, timeout=0.2), flush=True)
        await asyncio.sleep(0.04)


asyncio.run(main())
