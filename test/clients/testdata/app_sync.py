"""The program of the scenarios for cleatkv.sync; see ../doc.go."""

import json
import os
import ssl
import sys
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import cleatkv
import cleatkv.sync

CODES = {cleatkv.OutcomeUnknown: "unknown", cleatkv.Timeout: "timeout", cleatkv.Denied: "refused"}

writers: list[Future[int]] = []
ebbing = threading.Event()


def write(b: cleatkv.sync.Bucket, key: str, number: int) -> int:
    increments = 0
    while not ebbing.is_set():
        b.increment(key)
        b.update(lambda tx: tx.put(f"{key}.{number}", "v"))
        increments += 1
    return increments


def fork(b: cleatkv.sync.Bucket, view: cleatkv.sync.View, key: str) -> int:
    """The children leave with an exception, so they also leave the block of the parent's lock."""
    children = []
    for number in range(4):
        b.put(f"{key}.{number}", str(number))
        if not (pid := os.fork()):
            right = all(b.get(f"{key}.{number}") == b"%d" % number for _ in range(100))
            sys.exit(0 if right and view.get("data.a") == b"before" else 1)
        children.append(pid)
    return sum(os.waitpid(pid, 0)[1] == 0 for pid in children)


def failure(error: cleatkv.Error) -> dict[str, Any]:
    return {"code": CODES.get(type(error), "other"), "error": str(error)}


def call(b: cleatkv.sync.Bucket, verb: str, key: str = "", size: str = "") -> int:
    if verb == "flood":
        pool = ThreadPoolExecutor(10)
        writers.extend(pool.submit(write, b, key, number) for number in range(10))
        return 0
    if verb == "ebb":
        ebbing.set()
        return sum(writer.result() for writer in writers)
    if verb == "put":
        return b.put(key, bytes(int(size)))
    if verb == "incr":
        return b.increment(key)
    if verb == "view":
        with b.view(key):
            return 0
    value = b.get(key) if verb == "get" else b.touch(key)
    return -1 if value is None else len(value)


def serve(b: cleatkv.sync.Bucket, view: cleatkv.sync.View, held: cleatkv.sync.Lock) -> None:
    shown: list[dict[str, str]] = []

    def follow() -> None:
        for snapshot in view:
            shown.append({key: value.decode() for key, value in snapshot.items()})

    threading.Thread(target=follow, daemon=True).start()
    while words := sys.stdin.readline().split():
        reply: dict[str, Any] = {}
        if words == ["status"]:  # A pool has no single server.
            reply = {"held": held.held, "stale": str(view.error or ""), "shown": [shown.pop(0) for _ in shown.copy()]}
        elif words == ["close"]:
            view.close()
        else:
            try:
                reply = {"number": fork(b, view, words[1]) if words[0] == "fork" else call(b, *words)}
            except cleatkv.Error as error:
                reply = failure(error)
        print(json.dumps(reply), flush=True)


def main(bucket: str, name: str, ttl: int) -> None:
    options: cleatkv.sync.LoginOptions = {"dont_randomize": True}
    if ca := os.environ.get("NATS_CA"):
        options["tls"] = ssl.create_default_context(cafile=ca)
        options["user"], options["password"] = os.environ["NATS_USER"], os.environ["NATS_PASSWORD"]
    with cleatkv.sync.connect(os.environ["NATS_URL"], timeout=30, **options) as client:
        b = client.bucket(bucket)
        with b.register(f"members.{name}", name, ttl=ttl), b.view("data.>") as view:
            with suppress(cleatkv.Lost), b.lock(f"lock.{name}", ttl=ttl) as held:
                serve(b, view, held)


try:
    main(sys.argv[1], sys.argv[2], int(sys.argv[3]))
except cleatkv.Error as error:
    print(json.dumps(failure(error)))
