"""Every use of nats-py's private names. tests/test_private.py fails when one of them changes.

The connection of `connect` uses none of them. Without them, a nats-py connection only behaves as it does by itself.
"""

import asyncio
from contextlib import suppress
from typing import Any

from nats.aio.client import Client


def drop_abandoned_socket(nc: Any) -> None:
    """Let a reconnect proceed. nats-py first waits for the old server to take all unsent bytes, even if it is dead."""
    with suppress(AttributeError, RuntimeError):  # These also come from a transport that has finished closing.
        if nc.is_reconnecting and (writer := nc._transport._io_writer).is_closing():
            writer.transport.abort()


def origin(nc: Any) -> tuple[asyncio.AbstractEventLoop, float] | None:
    """Return the event loop of a connection, and the monotonic time at which its socket was opened."""
    with suppress(AttributeError, TypeError):
        return nc._reading_task.get_loop(), float(nc._current_server.last_attempt)
    return None


class PersistentClient(Client):
    """A client that reconnects after an error from the server, for which nats-py closes the connection for good."""

    async def report(self, error: Exception) -> None:
        raise NotImplementedError

    async def _process_err(self, err_msg: str) -> None:
        if "permissions violation" in err_msg or not self.is_connected:
            await super()._process_err(err_msg)
        else:
            await self.report(ConnectionError(err_msg.strip("'")))
            await self.force_reconnect()
