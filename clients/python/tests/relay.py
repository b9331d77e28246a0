"""A TCP relay with faults, and servers with their own configuration. Both use threads, so any client can test them."""

import os
import re
import socket
import subprocess
import tempfile
import threading
import time
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlparse


def wait_until(condition, seconds=30):
    end = time.monotonic() + seconds
    while not (result := condition()):
        assert time.monotonic() < end, "the condition has not become true"
        time.sleep(0.01)
    return result


class Relay:
    """While `hung` is set, it accepts connections, and moves no byte."""

    def __init__(self, test, target=None):
        url = urlparse(target or os.environ["NATS_URL"])
        self.target, self.hung = (url.hostname, url.port), False
        self.sent, self.connections = bytearray(), 0  # by clients
        self.sockets, self.listener = [], socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]
        self.url = f"127.0.0.1:{self.port}"
        test.addCleanup(self.close)
        threading.Thread(target=self._accept, daemon=True).start()

    def requests(self):
        return len(re.findall(rb"H?PUB \S+ _INBOX", self.sent))

    def half_close(self):
        """End the stream to each client, and keep reading, like a server that is stopping."""
        for client in self.sockets[::2]:
            with suppress(OSError):
                client.shutdown(socket.SHUT_WR)

    def reset(self):
        sockets, self.sockets = self.sockets, []
        for sock in sockets:
            with suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)
            sock.close()

    def close(self):
        self.sockets.append(self.listener)
        self.reset()
        self.hung = False

    def _accept(self):
        with suppress(OSError):
            while True:
                client, _ = self.listener.accept()
                server = socket.socket()
                self.sockets += client, server
                server.connect(self.target)
                self.connections += 1
                for ends in (client, server, True), (server, client, False):
                    ends[0].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    threading.Thread(target=self._copy, args=ends, daemon=True).start()

    def _copy(self, source, target, outbound):
        with suppress(OSError):
            while data := source.recv(65536):
                if outbound:
                    self.sent += data
                while self.hung:
                    time.sleep(0.01)
                target.sendall(data)
        with suppress(OSError):
            target.shutdown(socket.SHUT_WR)


class Server:
    """A server of the binary CLEAT."""

    def __init__(self, test, config=""):
        self.dir = Path(test.enterContext(tempfile.TemporaryDirectory()))
        (self.dir / "conf").write_text(f"host: 127.0.0.1\nport: -1\njetstream {{ store_dir: data }}\n{config}\n")
        with (self.dir / "log").open("w") as log:
            self.process = subprocess.Popen([os.environ["CLEAT"], "server", "-c", "conf"], cwd=self.dir, stderr=log)
        test.addCleanup(self.process.wait)
        test.addCleanup(self.process.kill)
        wait_until(lambda: "Server is ready" in self.log() or self.process.poll() is not None)
        assert self.process.poll() is None, self.log()
        self.url = "nats://" + self.address("client")

    def log(self):
        return (self.dir / "log").read_text()

    def address(self, kind):
        return re.search(rf"(?i){kind}.*?(127\.0\.0\.1:\d+)", self.log())[1]
