"""The reads and atomic batches of one bucket; see "Transactions" in cleat's docs/protocol.md."""

import asyncio
import base64
import json
import re
import uuid
from collections.abc import Coroutine, Mapping, Sequence
from typing import Any, Literal, NamedTuple, Protocol

from nats.errors import ConnectionDrainingError, MaxPayloadError, NoRespondersError, OutboundBufferLimitError

from ._errors import LockError, LockUnsupported, OutcomeUnknown
from ._failover import drop_abandoned_socket, leave_if_cut_off, require_movable
from ._outcome import Outcome, enclosing_outcomes

NO_LEADER = 10008
NO_MESSAGE = 10037
NO_BUCKET = 10059
WRONG_REVISION = 10071
INCOMPLETE_BATCH = 10176

REQUEST_TIMEOUT = 5.0
RETRY_PAUSE = 0.2

# No key has this revision, and JavaScript can still represent it.
IMPOSSIBLE_REVISION = 2**53 - 1

Reply = dict[str, Any]


class Connection(Protocol):
    """The part of nats-py's client that this package uses."""

    @property
    def is_closed(self) -> bool: ...
    @property
    def last_error(self) -> Exception | None: ...
    async def publish(self, subject: str, payload: bytes, *, headers: dict[str, str]) -> None: ...
    async def request(self, subject: str, payload: bytes, *, timeout: float, headers: Any = None) -> Any: ...


class Unavailable(Exception):
    """A request has failed in a way that makes it safe and worthwhile to repeat."""


class Entry(NamedTuple):
    """The latest state of a key. The revision is 0 if it has neither a value nor a delete marker."""

    revision: int
    value: bytes | None


class Step(NamedTuple):
    """One message of an atomic batch. The batch fails unless the key is at `revision`, if that is given."""

    operation: Literal["fence", "check", "put", "delete"]
    key: str
    revision: int | None = None
    value: bytes = b""


class Message(NamedTuple):
    subject: str
    value: bytes
    headers: dict[str, str]

    @property
    def size(self) -> int:
        """The bytes that count toward max_payload. Headers are ASCII."""
        lines = ["NATS/1.0", *(f"{name}: {text}" for name, text in self.headers.items()), ""]
        return len(self.value) + sum(len(line) + 2 for line in lines)


class Reading(NamedTuple):
    """How a bucket is read."""

    direct: bool
    stale: bool


async def message_of(request: Coroutine[Any, Any, Any]) -> Any:
    """Await a request in its own task, because on Python 3.11 it drops a cancellation that arrives with its reply."""
    (message,) = await asyncio.gather(request)
    return message


def error_code(reply: Reply) -> int:
    return int(reply.get("error", {}).get("err_code", 0))


def temporary(reply: Reply) -> bool:
    return error_code(reply) == NO_LEADER or reply.get("error", {}).get("code") in (408, 429)


def actual_revision(reply: Reply) -> int | None:
    """Return the revision that a failed condition found. NATS clients have only this text for it."""
    found = re.fullmatch(r"wrong last sequence: (\d+)", reply.get("error", {}).get("description", ""))
    return int(found[1]) if found else None


def encode(value: bytes | str) -> bytes:
    return value.encode() if isinstance(value, str) else bytes(memoryview(value))


class Bucket:
    """A bucket in a JetStream domain, as reached through one connection."""

    def __init__(self, nc: Connection, name: str, domain: str | None, switch_servers: bool) -> None:
        if not re.fullmatch(r"[-\w]+", name, re.ASCII):
            raise ValueError(f"invalid bucket {name!r}")
        if domain and not re.fullmatch(r"[^\s.*>]+", domain):
            raise ValueError(f"invalid domain {domain!r}")
        if switch_servers:
            require_movable(nc)
        self.nc, self.name, self.switch_servers = nc, name, switch_servers
        self.api = f"$JS.{domain}.API." if domain else "$JS.API."
        self._write_prefix = self.api if domain else ""

    def subject(self, key: str) -> str:
        """Return the subject of a key. Refuse names that would change the meaning of a subject."""
        if not re.fullmatch(r"[-/=\w]+(\.[-/=\w]+)*", key, re.ASCII):
            raise ValueError(f"invalid key {key!r}")
        return f"$KV.{self.name}.{key}"

    def refusal(self, subject: str, earlier: Exception | None) -> str | None:
        """Return why a failed request will never succeed. `earlier` was the connection's last error before it."""
        if self.nc.is_closed:
            return "the connection is closed"
        # nats-py lets a denied request time out, and reports the denial on the connection.
        # The report omits the server's own domain.
        latest, names = (
            self.nc.last_error,
            {subject, subject.replace(self.api, "$JS.API."), subject.removeprefix(self.api)},
        )
        if latest is not earlier and any(f'publish to "{name.lower()}"' in str(latest).lower() for name in names):
            return str(latest)
        return None

    async def request(self, subject: str, body: bytes, timeout: float, **options: Any) -> Any:
        """Send a request that is safe to repeat."""
        drop_abandoned_socket(self.nc)
        reply = await message_of(self.nc.request(subject, body, timeout=timeout, **options))
        if self.switch_servers:
            await leave_if_cut_off(self.nc, reply)
        return reply

    async def open(self) -> Reading:
        """Make sure that the bucket has transactions. Other servers may store the messages of a batch one by one."""
        info = self._accepted(json.loads((await self._repeatable(f"{self.api}STREAM.INFO.KV_{self.name}")).data))
        if "cleat_history" not in info:
            raise LockUnsupported(f"cannot update {self.name}: the server must be cleat 0.11 or later")
        config = info["config"]
        if config.get("mirror"):
            raise LockUnsupported(f"cannot update {self.name}: it is a mirror; update its origin")
        return Reading(config.get("allow_direct", False), config.get("metadata", {}).get("cleat.reads") == "stale")

    async def get(self, key: str, direct: bool) -> Entry:
        return await (self._get_direct(key) if direct else self._get_stored(key))

    async def _get_direct(self, key: str) -> Entry:
        message = await self._repeatable(f"{self.api}DIRECT.GET.KV_{self.name}.{self.subject(key)}")
        headers = message.headers or {}
        if "Nats-Sequence" in headers:
            return _entry(int(headers["Nats-Sequence"]), headers, message.data)
        if headers.get("Status") == "404":
            return Entry(0, None)
        raise LockError(f"cannot read {self.name} > {key}: {headers.get('Description') or message.data.decode()}")

    async def _get_stored(self, key: str) -> Entry:
        request = json.dumps({"last_by_subj": self.subject(key)}).encode()
        reply = json.loads((await self._repeatable(f"{self.api}STREAM.MSG.GET.KV_{self.name}", request)).data)
        if error_code(reply) == NO_MESSAGE:
            return Entry(0, None)
        stored = self._accepted(reply)["message"]
        lines = base64.b64decode(stored.get("hdrs", "")).decode(errors="replace").split("\r\n")
        headers = {name: text.strip() for name, _, text in (line.partition(":") for line in reversed(lines))}
        return _entry(stored["seq"], headers, base64.b64decode(stored.get("data") or ""))

    async def revision(self, key: str) -> int | None:
        """Learn a key's revision without read access, from a write that must fail. None means another error."""
        headers = {"Nats-Expected-Last-Subject-Sequence": str(IMPOSSIBLE_REVISION)}
        reply = json.loads((await self._repeatable(self._write_prefix + self.subject(key), headers=headers)).data)
        if temporary(reply):
            raise Unavailable(reply["error"]["description"])
        return actual_revision(reply)

    async def commit(self, steps: Sequence[Step], timeout: float, fenced: Outcome | None = None) -> Reply:
        """Send an atomic batch once. A reply with an error means that it was not stored, and never will be.

        After an exception, the batch remains unconfirmed in the enclosing blocks, and in that of the fence.
        """
        messages = self._messages(steps)
        # nats-py checks only the value, and closes the connection for good when the server refuses a message.
        limit = getattr(self.nc, "max_payload", None)
        if limit and any(message.size > limit for message in messages):
            return _not_stored(f"a value exceeds the server's max_payload of {limit} bytes, which includes its headers")
        if self.nc.is_closed:
            return _not_stored("the connection is closed")
        outcomes = enclosing_outcomes() | ({fenced} if fenced else set())
        for outcome in outcomes:
            outcome.unconfirmed += 1
        reply = await self._send(messages, timeout, steps[-1].key)
        for outcome in outcomes:
            outcome.unconfirmed -= 1
        return reply

    def _messages(self, steps: Sequence[Step]) -> list[Message]:
        # A check is published to a key that the batch writes, because the user may only be allowed to read its own.
        carrier = next((step.key for step in steps if step.operation in ("put", "delete")), None)
        batch, messages = uuid.uuid4().hex, []
        for sequence, step in enumerate(steps, 1):
            headers, key = {"Nats-Batch-Id": batch, "Nats-Batch-Sequence": str(sequence)}, step.key
            if step.revision is not None:
                headers["Nats-Expected-Last-Subject-Sequence"] = str(step.revision)
            if step.operation == "delete":
                headers["KV-Operation"] = "DEL"
            elif step.operation != "put":
                headers["Nats-Expected-Stream"] = "cleat.check"
                headers["Nats-Expected-Last-Subject-Sequence-Subject"] = self.subject(step.key)
            if step.operation == "check" and carrier:
                key = carrier
            messages.append(Message(self._write_prefix + self.subject(key), step.value, headers))
        messages[-1].headers["Nats-Batch-Commit"] = "1"
        return messages

    async def _send(self, messages: list[Message], timeout: float, key: str) -> Reply:
        *members, last = messages

        # One task sends all messages, because the server limits the batches that are open at the same time.
        async def send() -> object:
            for member in members:
                await self.nc.publish(member.subject, member.value, headers=member.headers)
            return await self.nc.request(last.subject, last.value, timeout=timeout, headers=last.headers)

        earlier = self.nc.last_error
        try:
            return dict(json.loads((await message_of(send())).data))
        except (MaxPayloadError, ConnectionDrainingError) as error:
            return _not_stored(str(error))
        except (NoRespondersError, OutboundBufferLimitError) as error:
            return _not_stored(f"the bucket has not answered ({error})", NO_LEADER)
        except Exception as error:
            # A connection can close after the commit was sent, but a denied commit has not reached the bucket.
            if not self.nc.is_closed and (denial := self.refusal(last.subject, earlier)):
                return _not_stored(denial)
            raise OutcomeUnknown(f"the write of {key} was not confirmed: {error!r}") from error

    async def _repeatable(self, subject: str, body: bytes = b"", headers: dict[str, str] | None = None) -> Any:
        """Send a request that changes nothing."""
        earlier = self.nc.last_error
        try:
            return await self.request(subject, body, REQUEST_TIMEOUT, headers=headers)
        except Exception as error:
            if refusal := self.refusal(subject, earlier):
                raise LockError(f"cannot update {self.name}: {refusal}") from error
            raise Unavailable(f"the server has not answered ({str(error) or type(error).__name__})") from error

    def _accepted(self, reply: Reply) -> Reply:
        if temporary(reply):
            raise Unavailable(reply["error"]["description"])
        if "error" in reply:
            cause = "the bucket does not exist" if error_code(reply) == NO_BUCKET else reply["error"]["description"]
            raise LockError(f"cannot update {self.name}: {cause}")
        return reply


def _not_stored(description: str, code: int = 0) -> Reply:
    """Return the reply to a batch that has not reached the bucket."""
    return {"error": {"description": description, "err_code": code}}


def _entry(revision: int, headers: Mapping[str, str], value: bytes) -> Entry:
    marker = headers.get("KV-Operation") or headers.get("Nats-Marker-Reason")
    return Entry(revision, None if marker in ("DEL", "PURGE", "MaxAge", "Purge", "Remove") else value)
