"""Gives each test a server of its own."""

import re
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest


@pytest.fixture
def cleat_url(tmp_path: Path) -> Iterator[str]:
    log = tmp_path / "cleat.log"
    command = ["cleat", "server", "-a", "127.0.0.1", "-p", "-1", "-m", "-1", "-sd", str(tmp_path / "data")]
    with log.open("w") as output, subprocess.Popen(command, stderr=output) as server:
        try:
            while not (listening := re.search(r"client connections on \D*([\d.:]+)\s", log.read_text())):
                assert server.poll() is None, log.read_text()
                time.sleep(0.02)
            yield listening[1]
        finally:
            server.kill()
