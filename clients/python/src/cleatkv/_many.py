"""The calls that read, write or delete many keys with a few requests. Each request has the whole timeout."""

import json
from collections.abc import Iterable, Iterator, Mapping
from functools import partial

from ._api import INCOMPLETE_BATCH, Entry, Step, error_code, settled
from ._core import MANY_KEYS_MAX, Core
from ._errors import Denied
from ._outcome import after_writes
from ._transaction import INCOMPLETE_BATCHES_MAX
from ._transport import Message, Unavailable
from ._values import encode

# A transaction has at most 16 MiB, including its keys and headers.
BATCH_KEYS_MAX, BATCH_BYTES_MAX = 1000, 15 << 20

SINGLE_GETS_MAX = 32  # in one attempt, which starts over after a failure


async def get_many(core: Core, keys: Iterable[str], limit: float) -> dict[str, bytes]:
    if isinstance(keys, str):
        raise TypeError("get_many takes a list of keys, not one key")
    action, wanted = f"read keys of {core.name}", list(dict.fromkeys(keys))
    for key in wanted:
        core.subject(key)

    async def attempt(page: list[str], wait: float) -> dict[str, Entry]:
        return await core.get_page(page, wait) or await core.get_all(page[:SINGLE_GETS_MAX], core.direct, wait)

    entries: dict[str, Entry] = {}
    for start in range(0, len(wanted), MANY_KEYS_MAX):
        while page := [key for key in wanted[start : start + MANY_KEYS_MAX] if key not in entries]:
            entries |= await core.persist(action, partial(attempt, page), limit)
    return {key: value for key in wanted if (value := entries[key].value) is not None}


async def put_many(core: Core, values: Mapping[str, bytes | str], headers: dict[str, str], limit: float) -> int:
    action = f"put keys into {core.name}"
    core.require_origin(action)
    batches = list(_batches(Step("put", key, None, encode(value), headers) for key, value in values.items()))
    for steps in batches:  # Bad input must not leave the first batches stored.
        for step in steps:
            core.require_lasting(step.key, headers)
        if refusal := core.oversized(core.batch(steps)):
            raise core.failure(action, refusal)
    incomplete = 0

    async def attempt(steps: list[Step], wait: float) -> int:
        nonlocal incomplete
        reply = settled(await core.commit(steps, wait))
        if error_code(reply) == INCOMPLETE_BATCH:
            incomplete += 1
            cause = "a part of the batch was lost, or the user may not write one of its keys"
            raise Unavailable(cause) if incomplete < INCOMPLETE_BATCHES_MAX else Denied(f"cannot {action}: {cause}")
        if "error" in reply:
            raise core.failure(action, reply)
        return int(reply["seq"])

    revision = 0
    for steps in batches:
        with after_writes(revision):
            revision = await core.persist(action, partial(attempt, steps), limit, once=True)
    return revision


def _batches(steps: Iterable[Step]) -> Iterator[list[Step]]:
    batch, size = list[Step](), 0
    for step in steps:
        needed = len(step.key) + len(step.value)
        if len(batch) == BATCH_KEYS_MAX or (batch and size + needed > BATCH_BYTES_MAX):
            yield batch
            batch, size = [], 0
        batch.append(step)
        size += needed
    if batch:
        yield batch


async def delete_matching(core: Core, filter: str, limit: float) -> int:
    action, subject = (
        f"delete {core.name} > {filter}",
        f"{core.api}CLEAT.DELETE.KV_{core.name}.{core.key_prefix}{filter}",
    )
    request, deleted = dict[str, object](), 0
    while True:
        attempt = partial(core.store, action, filter, Message(subject, json.dumps(request).encode()))
        with after_writes(deleted):
            page = await core.persist(action, attempt, limit, once=True)
        deleted += int(page["keys"])
        if not page.get("next"):
            return deleted
        request = {"after": page["next"], "revision": page["revision"]}
