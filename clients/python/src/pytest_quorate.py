"""Fixtures for the tests of programs that use Quorate. pytest finds them once the client is installed."""

import json
import os
import shutil
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:  # pytest reads all attributes of a plugin, which would resolve a `lazy import`.
    from quorate import Worker

#: How long a server may take to start, s.
_START_TIMEOUT = 20.0
#: How many consecutive ports a process reserves at once.
_BLOCK_SIZE = 32
#: The reserved ports, by process id: a forked child must not use its parent's.
_reserved: dict[int, list[int]] = {}


def _reserve_block() -> range:
    """Reserve ports until this process exits, and return the first of each pair. A bound UDP port is the block's lock."""
    # Outgoing connections get their ports from 32768 on.
    for first in range(20000, 32768 - _BLOCK_SIZE, _BLOCK_SIZE):
        with socket.socket(type=socket.SOCK_DGRAM) as lock, suppress(OSError):
            lock.bind(("127.0.0.1", first + _BLOCK_SIZE - 1))
            lock.detach()
            return range(first, first + _BLOCK_SIZE - 2, 2)
    raise RuntimeError("no port is free")


def _is_free(port: int) -> bool:
    with socket.socket() as probe, suppress(OSError):
        probe.bind(("127.0.0.1", port))
        return True
    return False


def free_ports() -> tuple[int, int]:
    """Return two consecutive free ports below 32768, which no other test process gets while this one runs."""
    ports = _reserved.setdefault(os.getpid(), [])
    while True:
        # The last ones were returned recently, and may not be bound yet.
        for port in ports[:-8]:
            if _is_free(port) and _is_free(port + 1):
                ports.remove(port)
                ports.append(port)
                return port, port + 1
        ports[:0] = _reserve_block()


@pytest.fixture(scope="session")
def _quorate_ports() -> tuple[int, int]:
    """Two free ports, the same for all tests: so clients that a program keeps reach the server of each test."""
    return free_ports()


@pytest.fixture(autouse=True)
def _quorate_first(request: pytest.FixtureRequest) -> None:
    """Start a test's server before its other fixtures, and end it after them: they may add or cancel jobs, too."""
    if "quorate_server" in request.fixturenames:
        request.getfixturevalue("quorate_server")


@pytest.fixture
def quorate_server(_quorate_ports: tuple[int, int], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Return the address of an empty server that the test has for itself; `QUEUE_ADDR` has it as well.

    All clients of the test, and of Python programs that it starts, use this server, whatever addresses they were given.
    It runs the program `queue` of the `PATH`, or the one that `QUEUE_BIN` names. The server requires no access token.
    """
    from quorate import _testing  # pytest loads this file even if no test needs it.

    program = os.environ.get("QUEUE_BIN") or shutil.which("queue")
    if program is None:
        pytest.fail("the fixture quorate_server needs the program `queue` on the PATH", pytrace=False)
    port, peer_port = _quorate_ports
    where = ["--listen", f"127.0.0.1:{port}", "--peer-listen", f"127.0.0.1:{peer_port}", "--gossip", "off"]
    command = [program, "serve", "--node-id", "test", "--data-dir", str(tmp_path / "quorate"), *where]
    # The developer's shell may have these for a real cluster. The test's server is open, and would refuse such a token.
    for name in ("QUEUE_ACCESS_TOKEN", "QUEUE_ACCESS_TOKEN_FILE", "QUEUE_CLUSTER_KEY_FILE"):
        monkeypatch.delenv(name, raising=False)
    address = f"http://127.0.0.1:{port}"
    monkeypatch.setenv("QUEUE_ADDR", address)
    with (tmp_path / "quorate.log").open("wb") as log:
        server = subprocess.Popen(command, stdout=log, stderr=log)
    try:
        until = time.monotonic() + _START_TIMEOUT
        while not _is_ready(port):
            if server.poll() is not None or time.monotonic() > until:
                pytest.fail(f"{program} failed to start:\n{(tmp_path / 'quorate.log').read_text()}", pytrace=False)
            time.sleep(0.01)
        with _testing.instead(address):
            yield address
    finally:
        server.kill()
        server.wait()


@pytest.fixture
def quorate_worker(quorate_server: str) -> Iterator[Callable[[Worker], None]]:  # noqa: ARG001
    """Return a function that runs a worker beside the test until it ends: `quorate_worker(app.worker())`."""
    running: list[tuple[Worker, threading.Thread]] = []

    def run(worker: Worker) -> None:
        running.append((worker, threading.Thread(target=worker.run)))
        running[-1][1].start()

    yield run
    for worker, thread in running:
        while thread.is_alive():
            worker.stop()
            thread.join(0.1)


def _is_ready(port: int) -> bool:
    from http.client import HTTPConnection, HTTPException  # pytest loads this file even if no test needs it.

    connection = HTTPConnection("127.0.0.1", port, timeout=1)
    try:
        connection.request("GET", "/status")
        status = json.load(connection.getresponse())
        # A new cluster takes newer options, such as `run_max`, a moment after its first jobs.
        return bool(status["leader_id"] and status["log_version"]["in_force"] == status["log_version"]["known"])
    except OSError, HTTPException, ValueError, KeyError:
        return False
    finally:
        connection.close()
