"""Prints the number and the bytes of a bucket's initial values, which it watches with the manual's ping interval.

python watch.py URL BUCKET
"""

import asyncio
import sys

import nats


async def main(url: str, bucket: str) -> None:
    nc = await nats.connect(url, max_reconnect_attempts=-1, ping_interval=1)
    kv = await nc.jetstream().key_value(bucket)
    watcher = await kv.watchall()
    sizes: dict[str, int] = {}
    while entry := await watcher.updates(timeout=60):
        sizes[entry.key] = len(entry.value or b"")
    print(len(sizes), sum(sizes.values()))
    await nc.close()


asyncio.run(main(*sys.argv[1:]))
