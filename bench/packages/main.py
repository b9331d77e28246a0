"""Measures cleatkv beside nats-py; see ../packages.go. Arguments: the URL, the bucket, the step and the seconds."""

import asyncio
import json
import sys
from collections.abc import Awaitable, Callable
from time import perf_counter, process_time
from typing import Any

import nats

import cleatkv

Call = Callable[[], Awaitable[object]]


async def compare(ours: Call, official: Call, batch: int, seconds: float) -> dict[str, float]:
    """Let the two take turns, so that both see the same machine. The first turn is a warm-up."""
    times, cpu, turns = [0.0, 0.0], [0.0, 0.0], -1
    while turns < 1 or sum(times) < 2 * seconds:
        for i, call in enumerate((ours, official)):
            began, used = perf_counter(), process_time()
            for _ in range(batch):
                await call()
            if turns >= 0:
                times[i] += perf_counter() - began
                cpu[i] += process_time() - used
        turns += 1
    scale = 1e6 / turns / batch
    return {"speedup": times[1] / times[0], "cpu": cpu[0] * scale, "rivalCpu": cpu[1] * scale}


async def session(client: cleatkv.Client) -> dict[str, float]:
    sessions = await client.bucket("sessions", create=True)
    revision = await sessions.put("abc", "ada", ttl=1800)
    await asyncio.sleep(1.1)  # A touch of a younger key stores nothing.
    sent = client.nc.stats["out_msgs"]
    assert await asyncio.gather(*(sessions.touch("abc") for _ in range(50))) == [b"ada"] * 50
    requests, entry = client.nc.stats["out_msgs"] - sent, await sessions.entry("abc")
    assert entry
    return {"requests": requests, "revisions": entry.revision - revision}


async def main(url: str, bucket: str, step: str, seconds: float) -> dict[str, float]:
    async with cleatkv.connect(url) as client, await nats.connect(url) as nc:
        b, kv, value = await client.bucket(bucket), await nc.jetstream().key_value(bucket), bytes(128)
        key = (await anext(b.range())).key
        sizes = set()

        async def view() -> None:
            async with b.view() as loaded:
                sizes.add(len(loaded.snapshot()))

        async def watch() -> None:
            watcher: Any = await kv.watchall()  # Its methods have no types.
            keys = {}
            while entry := await watcher.updates(60):
                keys[entry.key] = entry
            await watcher.stop()
            sizes.add(len(keys))

        if step == "get":
            return await compare(lambda: b.get(key), lambda: kv.get(key), 20, seconds)
        if step == "put":
            return await compare(lambda: b.put(key, value), lambda: kv.put(key, value), 20, seconds)
        if step == "view":
            result = await compare(view, watch, 1, seconds)
            assert len(sizes) == 1, sizes
            return result
        async with cleatkv.Client(nc) as counted:  # nats-py counts its requests.
            return await session(counted)


print(json.dumps(asyncio.run(main(sys.argv[1], sys.argv[2], sys.argv[3].removeprefix("cpu-"), float(sys.argv[4])))))
