"""Creates or changes a bucket or an object store without naming a replica count: declare.py WAY NAME."""

import asyncio
import os
import sys

import nats

import cleatkv


async def main(way: str, name: str) -> None:
    url = os.environ["NATS_URL"].split(",")[0]
    if way.startswith("package"):
        async with cleatkv.connect(url) as client:
            await client.bucket(name, create=True, **({"replicas": 1} if way == "package-one" else {}))
        return
    nc = await nats.connect(url)
    js = nc.jetstream(timeout=30)
    if way == "bucket":
        await js.create_key_value(bucket=name)
    elif way == "objects":
        await js.create_object_store(bucket=name)
    else:
        await js.update_stream((await js.stream_info("KV_" + name)).config, num_replicas=1, description="edited")
    await nc.close()


asyncio.run(main(*sys.argv[1:]))
