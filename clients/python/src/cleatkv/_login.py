"""The URLs and options of `connect`, and the CONNECT line that they make."""

import base64
import json
import re
import ssl
import uuid
from collections import UserString
from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from pathlib import Path
from typing import Any, NamedTuple, TypedDict
from urllib.parse import unquote, urlsplit

VERSION = "0.14.0"

_PORTS = {"nats": 4222, "tls": 4222, "ws": 80, "wss": 443}


class LoginOptions(TypedDict, total=False):
    """These have the names and meanings that nats-py gives them."""

    user: str | Callable[[], str]
    password: str | Callable[[], str]
    token: str | Callable[[], str]
    user_credentials: Any
    nkeys_seed: str
    nkeys_seed_str: str
    signature_cb: Callable[[str], bytes]
    user_jwt_cb: Callable[[], bytes | bytearray]
    tls: ssl.SSLContext
    tls_hostname: str
    tls_handshake_first: bool
    name: str
    inbox_prefix: str
    dont_randomize: bool


class Endpoint(NamedTuple):
    """A server's URL."""

    scheme: str
    host: str
    port: int
    path: str  # of a WebSocket
    name: str  # that its certificate must have
    login: tuple[tuple[str, str], ...]  # as options

    @property
    def websocket(self) -> bool:
        return self.scheme in ("ws", "wss")

    def netloc(self, host: str = "") -> str:
        host = host or self.host
        return f"[{host}]:{self.port}" if ":" in host else f"{host}:{self.port}"


def parse_url(text: str) -> Endpoint:
    try:
        url = urlsplit(text if "://" in text else f"nats://{text}")
        host, port = url.hostname, url.port or _PORTS[url.scheme]
        if not host or url.scheme not in _PORTS or re.search(r"\s", host + url.path + url.query):
            raise ValueError
    except (ValueError, KeyError):
        shown = text.rpartition("@")[2]  # without the login
        raise ValueError(f"invalid server URL {shown!r}: use [nats|tls|ws|wss://][USER:PASSWORD@]HOST[:PORT]") from None
    login: tuple[tuple[str, str], ...] = ()
    if url.password is not None:
        login = ("user", unquote(url.username or "")), ("password", unquote(url.password))
    elif url.username:
        login = (("token", unquote(url.username)),)
    return Endpoint(url.scheme, host, port, (url.path or "/") + (f"?{url.query}" if url.query else ""), host, login)


class Settings:
    """The checked arguments of `connect`."""

    def __init__(self, urls: str | Sequence[str], options: Mapping[str, Any], known: frozenset[str]) -> None:
        if unknown := options.keys() - known:
            raise TypeError(f"connect() got an unexpected keyword argument {min(unknown)!r}")
        self.options = {name: value for name, value in options.items() if value is not None}
        texts = [url.strip() for url in (urls.split(",") if isinstance(urls, str) else urls)]
        if not texts or not all(texts):
            raise ValueError("a server's URL is empty")
        endpoints = [parse_url(text) for text in texts]
        shared = next((endpoint.login for endpoint in endpoints if endpoint.login), ())
        self.endpoints = [endpoint._replace(login=endpoint.login or shared) for endpoint in endpoints]

        if self.options.get("tls") and not hasattr(self.options["tls"], "wrap_bio"):
            raise TypeError("tls must be an ssl.SSLContext, such as ssl.create_default_context(cafile='ca.pem')")
        self.tls_first = bool(self.options.get("tls_handshake_first"))
        secure_url = any(endpoint.scheme in ("tls", "wss") for endpoint in endpoints)
        self.secure = bool(self.options.get("tls")) or self.tls_first or secure_url

        prefix = self.options.get("inbox_prefix", "_INBOX")
        self._inbox_prefix = prefix.decode() if isinstance(prefix, bytes) else prefix
        if not re.fullmatch(r"[^\s.*>]+(\.[^\s.*>]+)*", self._inbox_prefix):
            raise ValueError(f"invalid inbox_prefix {prefix!r}: use a subject without wildcards")

    @cached_property
    def tls(self) -> ssl.SSLContext:
        return self.options.get("tls") or ssl.create_default_context()

    def tls_hostname(self, endpoint: Endpoint) -> str:
        return str(self.options.get("tls_hostname") or endpoint.name)

    def new_inbox(self) -> str:
        return f"{self._inbox_prefix}.{uuid.uuid4().hex}"

    def secrets(self, endpoint: Endpoint) -> dict[str, Any]:
        """Return the user, the password and the token. The options take precedence over the URL."""
        given: dict[str, Any] = {
            name: self.options[name] for name in ("user", "password", "token") if name in self.options
        }
        return given if "token" in given else dict(endpoint.login) | given

    def connect_line(self, endpoint: Endpoint, info: Mapping[str, Any]) -> bytes:
        """Files and callbacks are consulted for each connection, so that they can supply new credentials."""
        # A pedantic server would refuse the wildcards in the subject of a range.
        fields: dict[str, Any] = {"verbose": False, "pedantic": False, "headers": True, "no_responders": True}
        fields |= {"protocol": 1, "lang": "python3", "version": VERSION, "name": self.options.get("name", "")}
        for option, secret in self.secrets(endpoint).items():
            field = {"user": "user", "password": "pass", "token": "auth_token"}[option]
            fields[field] = secret() if callable(secret) else secret
        fields |= _signature(self.options, info.get("nonce", ""))
        return b"CONNECT %s\r\n" % json.dumps(fields).encode()


def _signature(options: Mapping[str, Any], nonce: str) -> dict[str, str]:
    """Return the fields of a login with an NKey or a JWT."""
    if not nonce:
        return {}
    fields, seed = {}, ""
    if "user_jwt_cb" in options:
        fields["jwt"] = options["user_jwt_cb"]().decode()
    if "signature_cb" in options:
        fields["sig"] = options["signature_cb"](nonce).decode()
    if credentials := options.get("user_credentials"):
        jwt_source, seed_source = credentials if isinstance(credentials, tuple) else (credentials, credentials)
        fields["jwt"], seed = _section(jwt_source, "NATS USER JWT"), _section(seed_source, "USER NKEY SEED")
    elif "nkeys_seed_str" in options:
        seed = options["nkeys_seed_str"].strip()
    elif "nkeys_seed" in options:
        seed = _section(options["nkeys_seed"], "USER NKEY SEED")
    if seed:
        import nkeys

        pair = nkeys.from_seed(bytearray(seed.encode()))
        fields["sig"] = base64.b64encode(pair.sign(nonce.encode())).decode()
        if "jwt" not in fields:
            fields["nkey"] = pair.public_key.decode()
    return fields


def _section(source: str | Path | UserString, title: str) -> str:
    """Return a section of a credentials file, or the whole file if it has none. A UserString is the text itself."""
    text = source.data if isinstance(source, UserString) else Path(source).read_text()
    found = re.search(rf"BEGIN {title}-*\s+(\S+)", text)
    return found[1] if found else text.strip()
