"""Starts as a program that declares its bucket and object store every time: declare.py BUCKET KEY. See upgrade_defaults_test.go."""

import asyncio
import os
import sys

import nats


async def main(bucket: str, key: str) -> None:
    nc = await nats.connect(os.environ["CLEAT_COMPAT_URL"])
    kv = await nc.jetstream(timeout=30).create_key_value(bucket=bucket, history=5)
    await kv.put(key, b"v")
    await nc.jetstream(timeout=30).create_object_store(bucket=bucket)
    await nc.close()


asyncio.run(main(*sys.argv[1:]))
