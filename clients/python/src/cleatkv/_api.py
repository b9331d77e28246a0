"""The reads and atomic batches of one bucket; see "Transactions" in cleat's docs/protocol.md."""

import asyncio
import base64
import json
import re
import uuid
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from types import MappingProxyType
from typing import Any, Literal, NamedTuple, Protocol

from nats.errors import ConnectionDrainingError, MaxPayloadError, NoRespondersError, OutboundBufferLimitError

from ._errors import Conflict, Denied, Error, Lost, OutcomeUnknown, Unsupported
from ._failover import leave_if_cut_off, require_movable
from ._outcome import Outcome, enclosing_outcomes
from ._private import drop_abandoned_socket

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
NO_HEADERS: Mapping[str, str] = MappingProxyType({})

_KEY = re.compile(r"[-/=\w]+(\.[-/=\w]+)*", re.ASCII)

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
    headers: Mapping[str, str] = NO_HEADERS


class Step(NamedTuple):
    """One message of an atomic batch. The batch fails unless the key is at `revision`, if that is given."""

    operation: Literal["fence", "check", "put", "delete"]
    key: str
    revision: int | None = None
    value: bytes = b""
    headers: Mapping[str, str] = NO_HEADERS


class Message(NamedTuple):
    subject: str
    value: bytes
    headers: dict[str, str]

    @property
    def size(self) -> int:
        """The bytes that count toward max_payload. Headers are ASCII."""
        size = len(self.value) + (len("NATS/1.0\r\n\r\n") if self.headers else 0)
        for name, text in self.headers.items():
            size += len(name) + len(text) + len(": \r\n")
        return size


class Reading(NamedTuple):
    """How a bucket is read."""

    direct: bool
    stale: bool


def json_reply(message: Any) -> Reply:
    return dict(json.loads(message.data.decode()))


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

    def __init__(self, nc: Connection, name: str, domain: str | None, switch_servers: bool) -> None:
        if not re.fullmatch(r"[-\w]+", name, re.ASCII):
            raise ValueError(f"invalid bucket {name!r}")
        if domain and not re.fullmatch(r"[^\s.*>]+", domain):
            raise ValueError(f"invalid domain {domain!r}")
        if switch_servers:
            require_movable(nc)
        self.nc, self.name, self.switch_servers = nc, name, switch_servers
        self.api = f"$JS.{domain}.API." if domain else "$JS.API."
        self.write_prefix = self.api if domain else ""
        self.key_prefix = f"$KV.{name}."

    def subject(self, key: str) -> str:
        """Return the subject of a key. Refuse names that would change the meaning of a subject."""
        if not _KEY.fullmatch(key):
            raise ValueError(f"invalid key {key!r}: use letters, digits and -/=_, with dots between tokens")
        return self.key_prefix + key

    def failure(self, action: str, reply: Reply) -> Error:
        """Return the exception for a reply with an error."""
        code, cause = error_code(reply), reply["error"]["description"]
        if code == NO_BUCKET:
            return self.missing(f"cannot {action}: the bucket does not exist")
        if code == TTL_DISABLED:
            cause += f"; to enable it, run: cleat kv edit {self.name} --marker-ttl 1s"
        kind = self.denied if reply["error"].get("code") == 403 else _KINDS.get(code, Error)
        return kind(f"cannot {action}: {cause}")

    def refusal(self, subject: str, earlier: Exception | None, error: Exception) -> Reply | None:
        """Return why a failed request will never succeed. `earlier` was the connection's last error before it."""
        if isinstance(error, Denied):
            return _not_stored(str(error), status=403)
        if self.nc.is_closed:
            return _not_stored("the connection is closed")
        # nats-py lets a denied request time out, and reports the denial on the connection.
        # The report omits the server's own domain.
        latest, names = (
            self.nc.last_error,
            {subject, subject.replace(self.api, "$JS.API."), subject.removeprefix(self.api)},
        )
        if latest is not earlier and any(f'publish to "{name.lower()}"' in str(latest).lower() for name in names):
            return _not_stored(str(latest), status=403)
        return None

    def message_of(self, request: Coroutine[Any, Any, Any]) -> Awaitable[Any]:
        """Run a request in its own task, because on Python 3.11 it drops a cancellation that arrives with its reply."""
        return _in_task(request)

    async def request(self, subject: str, body: bytes, timeout: float, **options: Any) -> Any:
        """Send a request that is safe to repeat."""
        drop_abandoned_socket(self.nc)
        reply = await self.message_of(self.nc.request(subject, body, timeout=timeout, **options))
        if self.switch_servers:
            await leave_if_cut_off(self.nc, reply)
        return reply

    async def config(self, timeout: float = REQUEST_TIMEOUT) -> Reply:
        """Return the bucket's configuration. Other servers than cleat may store the messages of a batch one by one."""
        info = await self.ask(f"STREAM.INFO.KV_{self.name}", None, timeout)
        if "error" in info:
            raise self.failure(f"{self.verb} {self.name}", info)
        if "cleat_history" not in info:
            raise Unsupported(f"cannot {self.verb} {self.name}: the server must be cleat 0.11 or later")
        return dict(info["config"])

    async def open(self) -> Reading:
        """Make sure that the bucket has transactions."""
        config = await self.config()
        if config.get("mirror"):
            raise Unsupported(f"cannot update {self.name}: it is a mirror; update its origin")
        return Reading(config.get("allow_direct", False), config.get("metadata", {}).get("cleat.reads") == "stale")

    async def ask(self, subject: str, request: object, timeout: float) -> Reply:
        """Send an API request that is safe to repeat. An error in the reply is not temporary."""
        body = b"" if request is None else json.dumps(request).encode()
        return settled(json_reply(await self.repeatable(self.api + subject, body, timeout)))

    async def get(self, key: str, direct: bool, timeout: float = REQUEST_TIMEOUT) -> Entry:
        if direct:
            subject = f"{self.api}DIRECT.GET.KV_{self.name}.{self.subject(key)}"
            reply = direct_reply(await self.repeatable(subject, b"", timeout))
        else:
            reply = await self._get_stored(key, timeout)
        return self.entry(reply, "read", key)

    def entry(self, reply: Reply, verb: str, key: str) -> Entry:
        """Return the entry in a result of direct_reply."""
        entry: Entry | None = reply.get("entry")
        if entry is not None:
            return entry
        if error_code(settled(reply)) == NO_MESSAGE:
            return Entry(0, None)
        raise self.failure(f"{verb} {self.name} > {key}", reply)

    async def _get_stored(self, key: str, timeout: float) -> Reply:
        reply = await self.ask(f"STREAM.MSG.GET.KV_{self.name}", {"last_by_subj": self.subject(key)}, timeout)
        if "error" in reply:
            return reply
        stored = reply["message"]
        lines = base64.b64decode(stored.get("hdrs", "")).decode(errors="replace").split("\r\n")
        headers = {name: text.strip() for name, _, text in (line.partition(":") for line in reversed(lines))}
        return {"entry": _entry(stored["seq"], headers, base64.b64decode(stored.get("data") or ""))}

    async def revision(self, key: str) -> int | None:
        """Learn a key's revision without read access, from a write that must fail. None means another error."""
        headers = {EXPECTED_REVISION: str(IMPOSSIBLE_REVISION)}
        message = await self.repeatable(self.write_prefix + self.subject(key), b"", REQUEST_TIMEOUT, headers)
        return actual_revision(settled(json_reply(message)))

    async def commit(self, steps: Sequence[Step], timeout: float, fenced: Outcome | None = None) -> Reply:
        """Send an atomic batch once."""
        return await self.write(self._messages(steps), timeout, steps[-1].key, fenced)

    async def write(
        self,
        messages: list[Message],
        timeout: float,
        key: str,
        fenced: Outcome | None = None,
        decode: Callable[[Any], Reply] = json_reply,
    ) -> Reply:
        """Send messages once, the last as a request. A reply with an error means that nothing was or will be stored.

        After an exception, the write remains unconfirmed in the enclosing blocks, and in that of the fence.
        """
        # nats-py checks only the value, and closes the connection for good when the server refuses a message.
        limit = getattr(self.nc, "max_payload", None)
        if limit and any(message.size > limit for message in messages):
            return _not_stored(f"a value exceeds the server's max_payload of {limit} bytes, which includes its headers")
        if self.nc.is_closed:
            return _not_stored("the connection is closed")
        outcomes = enclosing_outcomes() | ({fenced} if fenced else set())
        for outcome in outcomes:
            outcome.unconfirmed += 1
        reply = await self._send(messages, timeout, key, decode)
        for outcome in outcomes:
            outcome.unconfirmed -= 1
        return reply

    def _messages(self, steps: Sequence[Step]) -> list[Message]:
        # A check is published to a key that the batch writes, because the user may only be allowed to read its own.
        carrier = next((step.key for step in steps if step.operation in ("put", "delete")), None)
        batch, messages = uuid.uuid4().hex, []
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
            messages.append(Message(self.write_prefix + self.subject(key), step.value, headers))
        messages[-1].headers["Nats-Batch-Commit"] = "1"
        return messages

    async def _send(self, messages: list[Message], timeout: float, key: str, decode: Callable[[Any], Reply]) -> Reply:
        *members, last = messages

        # One task sends all messages, because the server limits the batches that are open at the same time.
        async def send() -> object:
            for member in members:
                await self.nc.publish(member.subject, member.value, headers=member.headers)
            return await self.nc.request(last.subject, last.value, timeout=timeout, headers=last.headers or None)

        earlier = self.nc.last_error
        try:
            return decode(await self.message_of(send()))
        except (MaxPayloadError, ConnectionDrainingError) as error:
            return _not_stored(str(error))
        except (NoRespondersError, OutboundBufferLimitError, Unavailable) as error:
            return _not_stored(f"the bucket has not answered ({error})", NO_LEADER)
        except Exception as error:
            # A connection can close after the commit was sent, but a denied commit has not reached the bucket.
            refusal = self.refusal(last.subject, earlier, error)
            if refusal and refusal["error"]["code"] == 403:
                return refusal
            raise OutcomeUnknown(f"the write of {key} was not confirmed: {error!r}") from error

    async def repeatable(self, subject: str, body: bytes, timeout: float, headers: dict[str, str] | None = None) -> Any:
        """Send a request that is safe to repeat, and raise Unavailable if that may help."""
        earlier = self.nc.last_error
        try:
            return await self.request(subject, body, timeout, headers=headers)
        except Exception as error:
            if refusal := self.refusal(subject, earlier, error):
                raise self.failure(f"{self.verb} {self.name}", refusal) from error
            raise Unavailable(f"the server has not answered ({str(error) or type(error).__name__})") from error


def settled(reply: Reply) -> Reply:
    """Return a reply, unless its error is temporary."""
    if "error" in reply and temporary(reply):
        raise Unavailable(reply["error"]["description"])
    return reply


def direct_reply(message: Any) -> Reply:
    """Decode the reply to a direct get or a touch. The result has an `entry` or an `error`."""
    headers = message.headers or NO_HEADERS
    if "Nats-Sequence" in headers:
        return {"entry": _entry(int(headers["Nats-Sequence"]), headers, message.data)}
    if "Status" not in headers:
        return json_reply(message)
    status = int(headers["Status"])
    description = headers.get("Description") or message.data.decode()
    return _not_stored(description, NO_MESSAGE if status == 404 else 0, status)


def is_marker(headers: Mapping[str, str]) -> bool:
    marker = headers.get("KV-Operation") or headers.get("Nats-Marker-Reason")
    return marker in ("DEL", "PURGE", "MaxAge", "Purge", "Remove")


async def _in_task(request: Coroutine[Any, Any, Any]) -> Any:
    (message,) = await asyncio.gather(request)
    return message


def _not_stored(description: str, code: int = 0, status: int = 0) -> Reply:
    """Return the reply to a request that has had no effect."""
    return {"error": {"description": description, "err_code": code, "code": status}}


def _entry(revision: int, headers: Mapping[str, str], value: bytes) -> Entry:
    return Entry(revision, None) if is_marker(headers) else Entry(revision, value, headers)
