"""A client of TestTransfers that uses clients/python. It reports each outcome, and stops when its input ends.

Usage: python3 teller.py URL COUNTER
"""

import asyncio
import itertools
import random
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress

import nats
from cleat_lock import LockLost, LockTimeout, OutcomeUnknown, Transaction, lock, update
from nats.aio.client import Client

ACCOUNTS = [f"account.{i}" for i in range(10)]
URL, COUNTER = sys.argv[1:]
TRANSFERS = itertools.count()


def new_transfer(repeatable: bool) -> Callable[[Transaction], Awaitable[None]]:
    """Return a transaction with an id key. Unless it is `repeatable`, finding that key means that an error has lied."""
    id_key, amount = f"paid.{COUNTER}.{next(TRANSFERS)}", random.randrange(1, 100)

    async def transfer(tx: Transaction) -> None:
        if await tx.get(id_key) is not None:
            assert repeatable, f"{id_key} was stored despite a definite failure"
            return
        tx.put(id_key, "")
        for key, change in (random.choice(ACCOUNTS), -amount), (random.choice(ACCOUNTS), amount), (COUNTER, 1):
            tx.put(key, str(int(await tx.get(key) or 0) + change))

    return transfer


async def total(tx: Transaction) -> int:
    return sum(int(value or 0) for value in await asyncio.gather(*map(tx.get, ACCOUNTS)))


async def settle(nc: Client, kind: str) -> str:
    """Retry a transfer as the README allows, and return its outcome. It sees only exceptions that leave the block."""
    transfer = new_transfer(repeatable=kind == "id")
    while True:
        confirmed = False
        try:
            if kind == "unlocked":
                await update(nc, "bank", transfer, timeout=1)
            else:
                async with lock(nc, "bank", f"lock.{kind}.{COUNTER}", ttl=3) as held:
                    await held.update(transfer)
                    confirmed = True
            return "confirmed"
        except OutcomeUnknown:
            if kind != "id":
                return "unknown"
        except (LockLost, LockTimeout):
            if kind != "id" and confirmed:  # A loss undoes nothing.
                return "confirmed"


async def main() -> None:
    nc = await nats.connect(URL, max_reconnect_attempts=-1, ping_interval=1)
    stop = asyncio.create_task(asyncio.to_thread(sys.stdin.read))
    while not stop.done():
        for kind in "unlocked", "plain", "id":
            print(await settle(nc, kind), flush=True)
        with suppress(LockTimeout):
            print("total", await update(nc, "bank", total, timeout=0.2), flush=True)
        await asyncio.sleep(0.04)


asyncio.run(main())
