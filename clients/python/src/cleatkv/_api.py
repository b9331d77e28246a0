"""The reads and atomic batches of one bucket; see "Transactions" in cleat's docs/protocol.md."""

import base64
import json
import re
import uuid
from collections.abc import Callable, Iterable, Mapping, Sequence
from math import inf
from time import monotonic
from typing import Any, Literal, NamedTuple

from ._errors import Conflict, Error, Lost, OutcomeUnknown, Unsupported, WrongContext
from ._outcome import Outcome, enclosing_outcomes
from ._transport import (
    NO_HEADERS,
    REPLY_WAIT_MIN,
    Delivery,
    Forbidden,
    Inbox,
    Lane,
    Message,
    Refused,
    Transport,
    Unanswered,
    Unavailable,
)
from ._values import Duration, timeout_seconds

NO_LEADER = 10008
NO_MESSAGE = 10037
NO_BUCKET = 10059
WRONG_REVISION = 10071
TTL_DISABLED = 10166
INCOMPLETE_BATCH = 10176
UPGRADE_INCOMPLETE = 10185
LEASE_ENDED = 20001
CANNOT_KEEP_LOCK = 20082

_KINDS: dict[int, type[Error]] = {
    WRONG_REVISION: Conflict,
    TTL_DISABLED: Unsupported,
    UPGRADE_INCOMPLETE: Unsupported,
    LEASE_ENDED: Lost,
    CANNOT_KEEP_LOCK: Unsupported,
}

EXPECTED_REVISION = "Nats-Expected-Last-Subject-Sequence"

_ACK = re.compile(rb'\{"stream":"[-\w]+", ?"seq":(\d+)\}')
_KEY = re.compile(r"[-/=\w]+(\.[-/=\w]+)*", re.ASCII)

HEADERS_MAX = 1 << 16

REQUEST_TIMEOUT = 5.0
RETRY_PAUSE = 0.2

# No key has this revision, and JavaScript can still represent it.
IMPOSSIBLE_REVISION = 2**53 - 1

Reply = dict[str, Any]


class Entry(NamedTuple):
    """The latest state of a key. The revision is 0 if it has neither a value nor a delete marker."""

    revision: int
    value: bytes | None
    headers: Mapping[str, str] = NO_HEADERS


class Step(NamedTuple):
    """One message of an atomic batch. The batch fails unless the key is at `revision`, if that is given."""

    operation: Literal["fence", "check", "put", "delete"]
    key: str
    revision: int | None = None
    value: bytes = b""
    headers: Mapping[str, str] = NO_HEADERS


class Reading(NamedTuple):
    """How a bucket is read."""

    direct: bool
    stale: bool


def json_reply(message: Delivery) -> Reply:
    if ack := _ACK.fullmatch(message.data):  # The JSON decoder would take a tenth of a put's time.
        return {"seq": int(ack[1])}
    reply: Reply = json.loads(message.data.decode())
    return reply


def error_code(reply: Reply) -> int:
    return int(reply.get("error", {}).get("err_code", 0))


def temporary(reply: Reply) -> bool:
    return error_code(reply) == NO_LEADER or reply.get("error", {}).get("code") in (408, 429)


def actual_revision(reply: Reply) -> int | None:
    """Return the revision that a failed condition found. NATS clients have only this text for it."""
    found = re.fullmatch(r"wrong last sequence: (\d+)", reply.get("error", {}).get("description", ""))
    return int(found[1]) if found else None


class Api:
    """A bucket in a JetStream domain, as reached through one connection."""

    verb = "update"  # in error messages
    missing: type[Error] = Error  # the exception for a bucket that does not exist
    denied: type[Error] = Error

    def __init__(self, transport: Transport, name: str, domain: str | None, timeout: float = inf) -> None:
        if not re.fullmatch(r"[-\w]+", name, re.ASCII):
            raise ValueError(f"invalid bucket {name!r}")
        if domain and not re.fullmatch(r"[^\s.*>]+", domain):
            raise ValueError(f"invalid domain {domain!r}")
        self.transport, self.io, self.name = transport, transport.io, name
        self.api = f"$JS.{domain}.API." if domain else "$JS.API."
        self.write_prefix = self.api if domain else ""
        self.key_prefix = f"$KV.{name}."
        self.acks, self.values = Lane(name, "ack"), Lane(name, "value")
        self._timeout = timeout

    def limit(self, timeout: Duration | None) -> float:
        """Return the seconds that a call may take."""
        return self._timeout if timeout is None else timeout_seconds(timeout)

    def subject(self, key: str) -> str:
        """Return the subject of a key. Refuse names that would change the meaning of a subject."""
        if not _KEY.fullmatch(key):
            advice = "use letters, digits and -/=_, with dots between tokens, or encode it with cleatkv.key()"
            raise ValueError(f"invalid key {key!r}: {advice}")
        return self.key_prefix + key

    def require_lasting(self, key: str, headers: Mapping[str, str]) -> None:
        """Refuse a put whose key would vanish, although the client is still open."""

    def failure(self, action: str, reply: Reply) -> Error:
        """Return the exception for a reply with an error."""
        code, cause = error_code(reply), reply["error"]["description"]
        if code == NO_BUCKET:
            return self.missing(f"cannot {action}: the bucket does not exist")
        if code == TTL_DISABLED:
            cause += f"; to enable it, run: cleat kv edit {self.name} --marker-ttl 1s"
        kind = self.denied if reply["error"].get("code") == 403 else _KINDS.get(code, Error)
        return kind(f"cannot {action}: {cause}")

    async def config(self, timeout: float) -> Reply:
        """Return the bucket's configuration. Other servers than cleat may store the messages of a batch one by one."""
        info = await self.ask(f"STREAM.INFO.KV_{self.name}", None, timeout)
        if "error" in info:
            raise self.failure(f"{self.verb} {self.name}", info)
        if "cleat_history" not in info:
            raise Unsupported(f"cannot {self.verb} {self.name}: the server must be cleat 0.11 or later")
        return dict(info["config"])

    async def open(self, timeout: float) -> Reading:
        """Make sure that the bucket has transactions."""
        config = await self.config(timeout)
        if config.get("mirror"):
            raise Unsupported(f"cannot update {self.name}: it is a mirror; update its origin")
        return Reading(config.get("allow_direct", False), config.get("metadata", {}).get("cleat.reads") == "stale")

    async def ask(
        self, subject: str, request: object, timeout: float, lane: Lane | None = None, via: Inbox | None = None
    ) -> Reply:
        """Send an API request that is safe to repeat. An error in the reply is not temporary."""
        message = Message(self.api + subject, b"" if request is None else json.dumps(request).encode())
        return settled(json_reply(await self.repeatable(message, timeout, lane, via)))

    async def get(self, key: str, direct: bool, timeout: float, headers: Mapping[str, str] = NO_HEADERS) -> Entry:
        """Read a key that `subject` has accepted."""
        subject = self.key_prefix + key
        if direct:
            message = Message(f"{self.api}DIRECT.GET.KV_{self.name}.{subject}", b"", headers)
            reply = direct_reply(await self.repeatable(message, timeout, self.values))
        else:
            reply = await self.get_stored({"last_by_subj": subject}, timeout, headers)
        return self.entry(reply, "read", key)

    async def get_all(self, keys: Iterable[str], direct: bool, timeout: float) -> dict[str, Entry]:
        """Read several keys, not necessarily at one moment."""
        keys = list(keys)
        return dict(zip(keys, await self.io.gather(self.get(key, direct, timeout) for key in keys), strict=True))

    def entry(self, reply: Reply, verb: str, key: str) -> Entry:
        """Return the entry in a result of direct_reply."""
        entry: Entry | None = reply.get("entry")
        if entry is not None:
            return entry
        if error_code(settled(reply)) == NO_MESSAGE:
            return Entry(0, None)
        raise self.failure(f"{verb} {self.name} > {key}", reply)

    async def get_stored(self, request: object, timeout: float, sent: Mapping[str, str] = NO_HEADERS) -> Reply:
        """Read without a direct get. The result is like that of direct_reply."""
        message = Message(f"{self.api}STREAM.MSG.GET.KV_{self.name}", json.dumps(request).encode(), sent)
        reply = json_reply(await self.repeatable(message, timeout, self.values))
        if "error" in reply:
            return reply
        stored = reply["message"]
        lines = base64.b64decode(stored.get("hdrs", "")).decode(errors="replace").split("\r\n")
        headers = {name: text.strip() for name, _, text in (line.partition(":") for line in reversed(lines))}
        return {"entry": entry_of(stored["seq"], headers, base64.b64decode(stored.get("data") or ""))}

    async def revision(self, key: str, timeout: float) -> int | None:
        """Learn a key's revision without read access, from a write that must fail. None means another error."""
        probe = Message(self.write_prefix + self.subject(key), b"", {EXPECTED_REVISION: str(IMPOSSIBLE_REVISION)})
        return actual_revision(settled(json_reply(await self.repeatable(probe, timeout, self.acks))))

    async def commit(self, steps: Sequence[Step], timeout: float, fenced: Outcome | None = None) -> Reply:
        """Send an atomic batch once."""
        return await self.write(self.batch(steps), timeout, steps[-1].key, fenced)

    async def write(
        self,
        messages: list[Message],
        timeout: float,
        key: str,
        fenced: Outcome | None = None,
        decode: Callable[[Delivery], Reply] = json_reply,
        lane: Lane | None = None,
    ) -> Reply:
        """Send messages once, the last as a request. A reply with an error means that nothing was or will be stored.

        After an exception, the write remains unconfirmed in the enclosing blocks, and in that of the fence.
        """
        if refusal := self.oversized(messages):
            return refusal
        # Each change of a set is atomic, so threads can share a block.
        attempt, outcomes = object(), (*enclosing_outcomes(), fenced) if fenced else enclosing_outcomes()
        for outcome in outcomes:
            outcome.unconfirmed.add(attempt)
        try:
            reply = decode(await self.transport.exchange(messages, timeout, lane or self.acks, True))
        except Unavailable as error:
            reply = _not_stored(f"the bucket has not answered ({error})", NO_LEADER)
        except Refused as error:
            reply = _refusal(error)
        except WrongContext:
            _confirm(outcomes, attempt)
            raise
        except Unanswered as error:
            raise OutcomeUnknown(f"the write of {key} was not confirmed: {error}") from error
        if outcomes:
            _confirm(outcomes, attempt)
        return reply

    def oversized(self, messages: Iterable[Message]) -> Reply | None:
        """Return the refusal of a message for which the server would close the connection."""
        limit = self.transport.max_payload
        for message in messages:
            if 0 < limit < len(message.value) + HEADERS_MAX and message.size > limit:
                cause = f"a value exceeds the server's max_payload of {limit} bytes, which includes its headers"
                return _not_stored(cause)
        return None

    def batch(self, steps: Sequence[Step]) -> list[Message]:
        # A check is published to a key that the batch writes, because the user may only be allowed to read its own.
        carrier = next((step.key for step in steps if step.operation in ("put", "delete")), None)
        batch, messages = uuid.uuid4().hex, list[Message]()
        for sequence, step in enumerate(steps, 1):
            headers, key = {**step.headers, "Nats-Batch-Id": batch, "Nats-Batch-Sequence": str(sequence)}, step.key
            if step.revision is not None:
                headers[EXPECTED_REVISION] = str(step.revision)
            if step.operation == "delete":
                headers["KV-Operation"] = "DEL"
            elif step.operation != "put":
                headers["Nats-Expected-Stream"] = "cleat.check"
                headers["Nats-Expected-Last-Subject-Sequence-Subject"] = self.subject(step.key)
            if step.operation == "check" and carrier:
                key = carrier
            if sequence == len(steps):
                headers["Nats-Batch-Commit"] = "1"
            messages.append(Message(self.write_prefix + self.subject(key), step.value, headers))
        return messages

    async def repeatable(
        self, message: Message, timeout: float, lane: Lane | None = None, via: Inbox | None = None
    ) -> Delivery:
        """Send a request that is safe to repeat, and raise Unavailable if that may help."""
        try:
            return await (
                via.exchange([message], timeout) if via else self.transport.exchange([message], timeout, lane)
            )
        except Refused as error:
            raise self.refused(f"{self.verb} {self.name}", error) from error
        except Unanswered as error:
            raise Unavailable(f"the server has not answered ({error})") from error

    def refused(self, action: str, error: Refused) -> Error:
        return self.failure(action, _refusal(error))


def write_timeout(end: float, limit: float) -> float:
    """Return the timeout of a write in a call. A very short last attempt would often have an unknown outcome."""
    return max(end - monotonic(), min(limit, REPLY_WAIT_MIN))


def settled(reply: Reply) -> Reply:
    """Return a reply, unless its error is temporary."""
    if "error" in reply and temporary(reply):
        raise Unavailable(reply["error"]["description"])
    return reply


def direct_reply(message: Delivery) -> Reply:
    """Decode the reply to a direct get or a touch. The result has an `entry` or an `error`."""
    headers = message.headers
    if "Nats-Sequence" in headers:
        return {"entry": entry_of(int(headers["Nats-Sequence"]), headers, message.data)}
    if "Status" not in headers:
        return json_reply(message)
    status = int(headers["Status"])
    description = headers.get("Description") or message.data.decode()
    return _not_stored(description, NO_MESSAGE if status == 404 else 0, status)


def is_marker(headers: Mapping[str, str]) -> bool:
    marker = headers.get("KV-Operation") or headers.get("Nats-Marker-Reason")
    return marker in ("DEL", "PURGE", "MaxAge", "Purge", "Remove")


def _confirm(outcomes: Iterable[Outcome], attempt: object) -> None:
    for outcome in outcomes:
        outcome.unconfirmed.discard(attempt)


def _refusal(error: Refused) -> Reply:
    return _not_stored(str(error), status=403 if isinstance(error, Forbidden) else 0)


def _not_stored(description: str, code: int = 0, status: int = 0) -> Reply:
    """Return the reply to a request that has had no effect."""
    return {"error": {"description": description, "err_code": code, "code": status}}


def entry_of(revision: int, headers: Mapping[str, str], value: bytes) -> Entry:
    return Entry(revision, None) if is_marker(headers) else Entry(revision, value, headers)
