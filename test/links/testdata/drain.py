"""Drains a connection while its ordered consumer lags, and prints the consumer's name and the number of its messages."""

import asyncio
import sys

import nats
from nats.aio.msg import Msg


async def main() -> None:
    nc = await nats.connect(sys.argv[1])
    received: list[Msg] = []
    started = asyncio.Event()

    async def handle(msg: Msg) -> None:
        received.append(msg)
        if len(received) == 20:
            started.set()

    await nc.jetstream().subscribe("$KV.b.>", stream="KV_b", cb=handle, ordered_consumer=True, inactive_threshold=600)
    await started.wait()
    await nc.drain()
    print(received[0].metadata.consumer, len(received))


asyncio.run(main())
