"""The Python program of the scenarios; see ../doc.go."""

import asyncio
import json
import os
import ssl
import sys
from typing import Any

import cleatkv

CODES = {cleatkv.OutcomeUnknown: "unknown", cleatkv.Timeout: "timeout", cleatkv.Denied: "refused"}

writers: list[asyncio.Task[int]] = []
ebbing = asyncio.Event()


async def write(b: cleatkv.Bucket, key: str, number: int) -> int:
    async def put(tx: cleatkv.Transaction) -> None:
        tx.put(f"{key}.{number}", "v")

    increments = 0
    while not ebbing.is_set():
        await b.increment(key)
        await b.update(put)
        increments += 1
    return increments


async def fork(b: cleatkv.Bucket, key: str) -> int:
    """Each child must get an error that names the fork, on a loop of its own."""
    children = []
    for number in range(4):
        await b.put(f"{key}.{number}", str(number))
        if not (pid := os.fork()):
            try:
                asyncio.run(b.get(f"{key}.{number}"))
            except cleatkv.WrongContext as error:
                os._exit(0 if "fork" in str(error) else 1)
            finally:
                os._exit(1)
        children.append(pid)
    return sum(os.waitpid(pid, 0)[1] == 0 for pid in children)


def failure(error: cleatkv.Error) -> dict[str, Any]:
    return {"code": CODES.get(type(error), "other"), "error": str(error)}


async def call(b: cleatkv.Bucket, verb: str, key: str = "", size: str = "") -> int:
    if verb == "fork":
        return await fork(b, key)
    if verb == "flood":
        writers.extend(asyncio.create_task(write(b, key, number)) for number in range(10))
        return 0
    if verb == "ebb":
        ebbing.set()
        return sum(await asyncio.gather(*writers))
    if verb == "put":
        return await b.put(key, bytes(int(size)))
    if verb == "incr":
        return await b.increment(key)
    if verb == "view":
        async with b.view(key):
            return 0
    value = await (b.get(key) if verb == "get" else b.touch(key))
    return -1 if value is None else len(value)


async def main(bucket: str, name: str, ttl: int) -> None:
    options: cleatkv.ConnectOptions = {"dont_randomize": True}
    if ca := os.environ.get("NATS_CA"):
        options["tls"] = ssl.create_default_context(cafile=ca)
        options["user"], options["password"] = os.environ["NATS_USER"], os.environ["NATS_PASSWORD"]
    client = await cleatkv.connect(os.environ["NATS_URL"], timeout=30, **options)
    b = await client.bucket(bucket)
    await b.register(f"members.{name}", name, ttl=ttl)
    view = await b.view("data.>")
    locked: asyncio.Future[cleatkv.Lock] = asyncio.Future()
    shown: list[dict[str, str]] = []

    async def hold() -> None:
        async with b.lock(f"lock.{name}", ttl=ttl) as held:
            locked.set_result(held)
            await asyncio.Future()

    async def follow() -> None:
        async for snapshot in view:
            shown.append({key: value.decode() for key, value in snapshot.items()})

    tasks = [asyncio.create_task(hold()), asyncio.create_task(follow())]
    held = await locked
    while words := (await asyncio.to_thread(sys.stdin.readline)).split():
        reply: dict[str, Any]
        if words == ["status"]:
            url = client.nc.connected_url
            reply = {"held": held.held, "server": url.netloc if url else "", "stale": str(view.error or "")}
            reply["shown"] = shown.copy()
            shown.clear()
        elif words == ["close"]:
            await view.close()
            reply = {}
        else:
            try:
                reply = {"number": await call(b, *words)}
            except cleatkv.Error as error:
                reply = failure(error)
        print(json.dumps(reply), flush=True)
    for task in tasks:
        task.cancel()


try:
    asyncio.run(main(sys.argv[1], sys.argv[2], int(sys.argv[3])))
except cleatkv.Error as error:
    print(json.dumps(failure(error)))
