"""Measures cleatkv's CPU time beside the clients and adapters for Redis; see ../packages.go."""

import asyncio
import json
import os
import sys
from collections.abc import Awaitable, Callable
from time import perf_counter, process_time
from typing import Any

import redis
import redis.asyncio
import redis.utils
from django.conf import settings
from django.core.cache import caches
from limits import parse, storage, strategies

import cleatkv
import cleatkv.limits
import cleatkv.sync

URL, BUCKET, STEP, SECONDS = sys.argv[1:]
REDIS_URL, KEY, VALUE = os.environ["REDIS_URL"], "measured", bytes(100)
BATCH = 200

Call = Callable[[], object]


def compare(ours: Call, rival: Call, operations: int) -> dict[str, float]:
    """Let the two take turns, so that both see the same machine. Each call makes that many operations."""
    ours(), rival()
    times, turns, end = [0.0, 0.0], 0, perf_counter() + 2 * float(SECONDS)
    while not turns or perf_counter() < end:
        for i, call in enumerate((ours, rival)):
            began = process_time()
            call()
            times[i] += process_time() - began
        turns += 1
    return {"cpu": times[0] * 1e6 / turns / operations, "rivalCpu": times[1] * 1e6 / turns / operations}


def requests(call: Call) -> float:
    """Count the writes to sockets. A blocking client makes one for each request."""
    writes = 0

    def count(_: object, event: str, function: Any) -> None:
        nonlocal writes
        writes += event == "c_call" and function.__qualname__ in ("socket.send", "socket.sendall")

    call()
    sys.setprofile(count)
    for _ in range(BATCH):
        call()
    sys.setprofile(None)
    return writes / BATCH


def compare_blocking(ours: Call, rival: Call) -> dict[str, float]:
    figures = compare(lambda: [ours() for _ in range(BATCH)], lambda: [rival() for _ in range(BATCH)], BATCH)
    return figures | {"requests": requests(ours), "rivalRequests": requests(rival)}


def blocking(verb: str) -> dict[str, float]:
    with cleatkv.sync.connect(URL) as client, redis.Redis.from_url(REDIS_URL) as r:
        b = client.bucket(BUCKET)
        b.put(KEY, VALUE), r.set(KEY, VALUE)
        if verb == "get":
            return compare_blocking(lambda: b.get(KEY), lambda: r.get(KEY))
        return compare_blocking(lambda: b.put(KEY, VALUE), lambda: r.set(KEY, VALUE))


def concurrent(verb: str, tasks: int) -> dict[str, float]:
    each = max(BATCH // tasks, 20)

    async def batch(call: Callable[[], Awaitable[object]]) -> None:
        async def task() -> None:
            for _ in range(each):
                await call()

        await asyncio.gather(*(task() for _ in range(tasks)))

    with asyncio.Runner() as runner:
        run = runner.get_loop().run_until_complete
        client, r = run(cleatkv.connect(URL)), redis.asyncio.Redis.from_url(REDIS_URL)
        b = run(client.bucket(BUCKET))
        gets, puts = (lambda: b.get(KEY), lambda: r.get(KEY)), (lambda: b.put(KEY, VALUE), lambda: r.set(KEY, VALUE))
        for put in puts:
            run(put())
        ours, rival = gets if verb == "get" else puts
        figures = compare(lambda: run(batch(ours)), lambda: run(batch(rival)), tasks * each)
        run(client.close()), run(r.aclose())
        return figures


def django(verb: str) -> dict[str, float]:
    backends = {"cleatkv.django.Cache": URL, "django.core.cache.backends.redis.RedisCache": REDIS_URL}
    settings.configure(CACHES={name: {"BACKEND": name, "LOCATION": url} for name, url in backends.items()})
    ours, rival = (caches[name] for name in backends)
    for cache in ours, rival:
        cache.set("user:42", {"value": VALUE}, 1800)
        assert cache.get("user:42") == {"value": VALUE} and cache.touch("user:42", 1800)
    if verb == "get":
        return compare_blocking(lambda: ours.get("user:42"), lambda: rival.get("user:42"))
    return compare_blocking(lambda: ours.touch("user:42", 1800), lambda: rival.touch("user:42", 1800))


def limiter() -> dict[str, float]:
    limit = parse("100/minute")
    ours, rival = (
        strategies.FixedWindowRateLimiter(storage.storage_from_string(uri)) for uri in (f"cleat://{URL}", REDIS_URL)
    )
    return compare_blocking(lambda: ours.hit(limit, "2001:db8::1"), lambda: rival.hit(limit, "2001:db8::1"))


def measure() -> dict[str, float]:
    assert redis.utils.HIREDIS_AVAILABLE
    match STEP.split("-"):
        case "sync", verb:
            return blocking(verb)
        case "async", verb, tasks:
            return concurrent(verb, int(tasks))
        case "django", verb:
            return django(verb)
    return limiter()


print(json.dumps(measure()))
