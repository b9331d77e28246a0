"""Connects tests to real servers: with nats-py if it is installed, and otherwise with a minimal client."""

import asyncio
import itertools
import json
import uuid
from contextlib import suppress
from types import SimpleNamespace
from urllib.parse import urlsplit

try:
    import nats
except ImportError:
    nats = None

CLIENT = "nats-py" if nats else "a minimal connection, because nats-py is not installed"


async def connect(servers, **login):
    """Return a connection that fails over. login may have user, password and tls, an SSLContext."""
    if nats:
        return await nats.connect(servers, max_reconnect_attempts=-1, ping_interval=1, **login)
    nc = MinimalConnection(servers, **login)
    await asyncio.wait_for(nc.connected.wait(), 60)
    return nc


class MinimalConnection:
    """Implements cleat_lock.Connection. It leaves a server that is silent for three seconds."""

    def __init__(self, servers, user=None, password=None, tls=None):
        self.is_closed, self.last_error = False, None
        self.connected = asyncio.Event()
        self._login = {"verbose": False, "headers": True, "no_responders": True, "user": user, "pass": password}
        self._tls, self._inbox, self._replies = tls, f"_INBOX.{uuid.uuid4().hex}", {}
        self._tasks = [asyncio.create_task(self._run(servers)), asyncio.create_task(self._ping())]

    async def close(self):
        self.is_closed = True
        for task in self._tasks:
            task.cancel()
        await asyncio.wait(self._tasks)

    async def publish(self, subject, payload=b"", reply="", headers=None):
        if not self.connected.is_set():
            raise ConnectionError("not connected")
        if headers:
            block = "NATS/1.0\r\n" + "".join(f"{name}: {text}\r\n" for name, text in headers.items()) + "\r\n"
            head = f"HPUB {subject} {reply} {len(block)} {len(block) + len(payload)}\r\n{block}"
        else:
            head = f"PUB {subject} {reply} {len(payload)}\r\n"
        self._writer.write(head.encode() + payload + b"\r\n")

    async def request(self, subject, payload=b"", timeout=0.5, headers=None):
        inbox = f"{self._inbox}.{uuid.uuid4().hex}"
        self._replies[inbox] = asyncio.Queue()
        try:
            await self.publish(subject, payload, inbox, headers)
            block, data = await asyncio.wait_for(self._replies[inbox].get(), timeout)
        finally:
            del self._replies[inbox]
        if block.startswith(b"NATS/1.0 503"):
            raise ConnectionError("no responders")
        return SimpleNamespace(data=data)

    async def _ping(self):
        while True:
            await asyncio.sleep(1)
            if self.connected.is_set():
                self._writer.write(b"PING\r\n")

    async def _run(self, servers):
        for server in itertools.cycle(servers):
            with suppress(OSError, EOFError):
                async with asyncio.timeout(3) as silence:
                    await self._serve(urlsplit(server), silence)
            await asyncio.sleep(0.1)

    async def _serve(self, url, silence):
        reader, self._writer = await asyncio.open_connection(url.hostname, url.port)
        try:
            await reader.readuntil(b"\r\n")  # INFO
            if self._tls:
                await self._writer.start_tls(self._tls, server_hostname=url.hostname)
            self._writer.write(f"CONNECT {json.dumps(self._login)}\r\nSUB {self._inbox}.* 1\r\nPING\r\n".encode())
            while True:
                await self._read(reader)
                silence.reschedule(asyncio.get_running_loop().time() + 3)
        finally:
            self.connected.clear()
            self._writer.transport.abort()

    async def _read(self, reader):
        line = (await reader.readuntil(b"\r\n")).decode()
        match line.split():
            case ["PING"]:
                self._writer.write(b"PONG\r\n")
            case ["PONG"]:
                self.connected.set()
            case ["-ERR", *_]:
                self.last_error = ConnectionError(line.strip())
            case ["MSG" | "HMSG" as verb, inbox, *fields]:
                message = await reader.readexactly(int(fields[-1]) + 2)
                split = int(fields[-2]) if verb == "HMSG" else 0
                if inbox in self._replies:
                    self._replies[inbox].put_nowait((message[:split], message[split:-2]))
