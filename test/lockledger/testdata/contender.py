"""A contender that uses clients/python, over the connection of that package's tests. See Contender in ../ledger.go."""

import asyncio
import os
import ssl
import time
from os import environ as env

from cleat_lock import LockLost, OutcomeUnknown, lock
from connection import connect


def record(event, token, at=None):
    with open(env["JOURNAL"], "a") as journal:
        journal.write(f"{(at or time.time_ns()) // 1000} {event} {token} {env['CONTENDER']} {os.getpid()}\n")


async def work(held):
    record("started", held.token)
    try:
        end = time.monotonic() + int(env["HOLD_MS"]) / 1000
        while time.monotonic() < end:
            await asyncio.sleep(0.05)
            record("working", held.token)
        sent = time.time_ns()
        await held.put(env["KEY"] + ".data", b"%d" % held.token)
        record("wrote", held.token, sent)
    except OutcomeUnknown:
        pass
    finally:
        record("working", held.token)


async def main():
    tls = ssl.create_default_context(cafile=env["NATS_CA"]) if env.get("NATS_CA") else None
    nc = await connect(env["NATS_URL"].split(","), user=env.get("NATS_USER"), password=env.get("NATS_PASSWORD"), tls=tls)
    while True:
        try:
            async with lock(nc, env["BUCKET"], env["KEY"], ttl=int(env["TTL_MS"]) // 1000) as held:
                await work(held)
        except LockLost:
            record("lost", 0)


asyncio.run(main())
