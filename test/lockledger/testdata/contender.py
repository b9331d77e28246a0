"""A contender that uses clients/python, on the event loop that its argument names. See Contender in ../ledger.go.

Its block makes requests while a thread works, because a loss must stop both before the next holder starts.
"""

import asyncio
import os
import ssl
import sys
import time
from contextlib import suppress
from os import environ as env

import nats
import uvloop
from cleat_lock import Lock, LockError, LockLost, lock
from nats.aio.client import Client


def record(event: str, token: int, at: int = 0) -> None:
    with open(env["JOURNAL"], "a") as journal:
        journal.write(f"{(at or time.time_ns()) // 1000} {event} {token} {env['CONTENDER']} {os.getpid()}\n")


def work_in_steps(held: Lock, end: float) -> None:
    while held.held and time.monotonic() < end:
        time.sleep(0.25)
        record("working", held.token)


async def work(nc: Client, held: Lock) -> None:
    record("started", held.token)
    bucket, key = env["BUCKET"], env["KEY"]
    end = time.monotonic() + int(env["HOLD_MS"]) / 1000
    thread = asyncio.create_task(asyncio.to_thread(work_in_steps, held, end))
    try:
        while time.monotonic() < end:
            for _ in range(5):
                with suppress(nats.errors.Error):
                    await nc.request(f"$JS.API.DIRECT.GET.KV_{bucket}.$KV.{bucket}.{key}", b"", timeout=1)
            await asyncio.sleep(0.05)
            record("working", held.token)
        await thread
        sent = time.time_ns()
        with suppress(LockError):  # A server may have failed.
            await held.put(key + ".data", b"%d" % held.token)
            record("wrote", held.token, sent)
    finally:
        record("working", held.token)


async def ignore(_: Exception) -> None:
    pass


async def main() -> None:
    tls = ssl.create_default_context(cafile=env["NATS_CA"]) if env.get("NATS_CA") else None
    nc = await nats.connect(
        env["NATS_URL"].split(","), user=env.get("NATS_USER"), password=env.get("NATS_PASSWORD"),
        tls=tls, tls_hostname="localhost", max_reconnect_attempts=-1, ping_interval=1, error_cb=ignore,
    )
    while True:
        try:
            async with lock(nc, env["BUCKET"], env["KEY"], ttl=int(env["TTL_MS"]) // 1000) as held:
                await work(nc, held)
        except LockLost:
            record("lost", 0)


(uvloop if sys.argv[1] == "uvloop" else asyncio).run(main())
