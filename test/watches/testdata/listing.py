"""Prints a bucket's keys, from a listing or from the initial values of a watch, and then "done".

It starts when its standard input ends.

python listing.py URL BUCKET keys|watch
"""

import asyncio
import sys

import nats


async def main(url: str, bucket: str, how: str) -> None:
    nc = await nats.connect(url, max_reconnect_attempts=-1, reconnect_time_wait=0.05, connect_timeout=60)
    kv = await nc.jetstream(timeout=60).key_value(bucket)
    await asyncio.to_thread(sys.stdin.read)
    keys: list[str] = []
    if how == "keys":
        keys = await kv.keys()
    else:
        async for entry in await kv.watchall(ignore_deletes=True):
            if entry is None:
                break
            keys.append(entry.key)
    print(*keys, "done", sep="\n", flush=True)
    await nc.close()


asyncio.run(main(*sys.argv[1:]))
