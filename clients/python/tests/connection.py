"""Connects the tests to real servers."""

from typing import Any

import nats
from nats.aio.client import Client


async def connect(servers: list[str], **login: Any) -> Client:
    """Return a connection that fails over. login may have user, password and tls, an SSLContext."""
    return await nats.connect(servers, max_reconnect_attempts=-1, ping_interval=1, **login)
