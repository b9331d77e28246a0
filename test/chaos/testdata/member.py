"""A member for the service discovery suite: it registers once and stays connected.

Usage: python3 member.py URLS NAME
"""

import asyncio
import sys

import nats


async def main(urls, name):
    nc = await nats.connect(urls.split(","), name=name)
    kv = await nc.jetstream().key_value("services")
    await kv.put(f"members.{name}", b"up")
    await asyncio.Event().wait()


asyncio.run(main(*sys.argv[1:]))
