"""Chooses the server to connect to. nats-py would try them in turn, and wait for each silent one."""

import asyncio
import socket
from contextlib import suppress
from urllib.parse import ParseResult

ROUND = 2.0
STAGGER = 0.05  # between the probes of different URLs, so that the first healthy one usually wins
HANDICAP = 0.5  # of an address that has failed
RETRY_PAUSE = 0.25


class Dialer:
    """Races all addresses. A hung server still accepts connections, so only its INFO counts."""

    def __init__(self, tls_first: bool) -> None:
        self._tls_first = tls_first
        self._tried: list[tuple[str, int | None]] = []  # since the last successful connect, and including it
        self._failure: OSError | None = None
        self.stopped = False

    def connected(self) -> None:
        del self._tried[:-1]

    async def choose(self, urls: list[ParseResult]) -> tuple[int, str]:
        """Return the index of a URL, and the address at which it has answered."""
        if self.stopped:  # nats-py can swallow the cancellation of its reconnect.
            raise asyncio.CancelledError
        winner: asyncio.Future[tuple[int, str]] = asyncio.get_running_loop().create_future()
        self._failure = None
        probes = asyncio.gather(*(self._probe_url(i, url, winner) for i, url in enumerate(urls)))
        try:
            await asyncio.wait([winner], timeout=ROUND + HANDICAP)
        finally:
            probes.cancel()
            probes.add_done_callback(lambda done: done.cancelled() or done.exception())
        if not winner.done():
            raise self._failure or TimeoutError("no server has answered")
        index, host = winner.result()
        address = (host, urls[index].port)
        self._tried = [*(tried for tried in self._tried if tried != address), address]
        return index, host

    async def _probe_url(self, index: int, url: ParseResult, winner: asyncio.Future[tuple[int, str]]) -> None:
        async def probe(host: str) -> None:
            await asyncio.sleep(HANDICAP if (host, url.port) in self._tried else min(index, 5) * STAGGER)
            while not websocket and not await self._answers(host, url.port):
                await asyncio.sleep(RETRY_PAUSE)
            if not winner.done():
                winner.set_result((index, host))

        websocket, hosts = url.scheme in ("ws", "wss"), {url.hostname or ""}
        if not websocket:
            try:
                found = await asyncio.get_running_loop().getaddrinfo(url.hostname, url.port, type=socket.SOCK_STREAM)
            except OSError as error:
                self._failure = error
                return
            hosts = {str(address[0]) for *_, address in found}
        await asyncio.gather(*map(probe, hosts))

    async def _answers(self, host: str, port: int | None) -> bool:
        try:
            reader, writer = await asyncio.open_connection(host, port)
        except OSError as error:
            self._failure = error
            return False
        try:
            with suppress(OSError):
                return self._tls_first or bool(await reader.read(65536))
            return False
        finally:
            writer.close()
