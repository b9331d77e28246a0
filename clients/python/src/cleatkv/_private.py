"""Every use of nats-py's private names. tests/test_private.py fails when one of them changes."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from typing import Any
from urllib.parse import ParseResult

from nats.aio.client import Client

# A Chooser returns the index of one of the URLs, and the host to dial for it.
Chooser = Callable[[list[ParseResult]], Awaitable[tuple[int, str]]]


def drop_abandoned_socket(nc: Any) -> None:
    """Let a reconnect proceed. nats-py first waits for the old server to take all unsent bytes, even if it is dead.

    There is no public way to do this, so it does nothing on a client with other internals.
    """
    with suppress(AttributeError, RuntimeError):  # These also come from a transport that has finished closing.
        if nc.is_reconnecting and (writer := nc._transport._io_writer).is_closing():
            writer.transport.abort()


class PatchedClient(Client):
    """A client of nats-py 2.17 that reconnects after every error, to the address that `choose` returns."""

    def __init__(self, choose: Chooser) -> None:
        super().__init__()
        self.bytes_read = 0  # Unlike `stats`, it includes pongs and incomplete messages.
        self.choose = choose
        parse = self._ps.parse

        async def count_and_parse(data: bytes = b"") -> None:
            self.bytes_read += len(data)
            await parse(data)

        self._ps.parse = count_and_parse  # type: ignore[method-assign]

    def socket(self) -> Any:
        """Return the socket, or None, as for a WebSocket."""
        writer = getattr(self._transport, "_io_writer", None)
        with suppress(AttributeError, RuntimeError):  # A TLS transport has finished closing.
            return writer.get_extra_info("socket") if writer else None
        return None

    def abandon(self) -> None:
        """Close the socket, and drop all unsent bytes. The next server would store writes that have already failed."""
        self._pending, self._pending_data_size = [], 0
        if writer := getattr(self._transport, "_io_writer", None):
            with suppress(AttributeError, RuntimeError):  # The transport has finished closing.
                writer.transport.abort()

    async def _attempt_reconnect(self) -> None:
        self.abandon()
        await super()._attempt_reconnect()

    async def _select_next_server(self) -> None:
        self.abandon()  # A server may have hung during the handshake.
        pool = list(self._server_pool)
        index, host = await self.choose([server.uri for server in pool])
        server = self._current_server = pool[index]  # Its name, and not the address, must match the certificate.
        if host != server.uri.hostname:
            netloc = f"[{host}]" if ":" in host else host
            server = replace(server, uri=server.uri._replace(netloc=f"{netloc}:{server.uri.port}"))
        await self._connect_to_server(server)

    async def _process_err(self, err_msg: str) -> None:
        if "permissions violation" in err_msg or not self.is_connected:
            await super()._process_err(err_msg)
        else:  # nats-py would close the connection for good.
            await self.force_reconnect()
