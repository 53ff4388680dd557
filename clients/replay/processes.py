"""Starts and stops the server and the workers."""

import asyncio
import atexit
import functools
import json
import os
import random
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

HOST = "127.0.0.1"
CLIENTS = ["python", "asyncio", "typescript", "shell", "go", "rust"]
_INTERPRETERS = Path(__file__).resolve().parent / "interpreters"


@functools.cache
def _built_go() -> Path:
    """Build the Go interpreter."""
    program = Path(tempfile.mkdtemp(prefix="replay-go-")) / "worker"
    atexit.register(shutil.rmtree, program.parent)
    subprocess.run(
        ["go", "build", "-race", "-o", program, _INTERPRETERS / "worker.go"], cwd=_INTERPRETERS.parents[1] / "go", check=True
    )
    return program


def listener() -> socket.socket:
    """Listen on a free port below the ephemeral range."""
    for port in random.sample(range(10_000, 20_000), 100):
        with suppress(OSError):
            return socket.create_server((HOST, port), backlog=1024)
    raise OSError("no port is free")


async def read_message(reader: asyncio.StreamReader) -> tuple[bytes, bytes]:
    """Read the head and the body of an HTTP message. Both are empty if the connection has ended."""
    try:
        head = await reader.readuntil(b"\r\n\r\n")
        length = re.search(rb"(?i)content-length: *(\d+)", head)
        return head, await reader.readexactly(int(length[1]) if length else 0)
    except asyncio.IncompleteReadError, ConnectionError:
        return b"", b""


def message(first_line: str, body: object) -> bytes:
    """Return an HTTP message with a JSON body."""
    text = "" if body is None else json.dumps(body)
    return (
        f"{first_line}\r\nhost: {HOST}\r\ncontent-type: application/json\r\ncontent-length: {len(text)}\r\n\r\n{text}".encode()
    )


class Process:
    """A child process that works in the folder of its log."""

    def __init__(self, command: list[object], log: Path, **env: str) -> None:
        env = {"PATH": os.environ["PATH"], "HOME": str(log.parent), "TMPDIR": str(log.parent), **env}
        with log.open("a") as file:
            self.child = subprocess.Popen(
                list(map(str, command)), env=env, cwd=log.parent, stdin=subprocess.DEVNULL, stdout=file, stderr=file
            )

    def signal_all(self, number: int = signal.SIGKILL) -> None:
        """Signal the process and its descendants, parents first."""
        family = [self.child.pid] if self.child.poll() is None else []
        table = subprocess.check_output(["ps", "-A", "-o", "pid=", "-o", "ppid="]).split()
        for member in family:
            family.extend(int(pid) for pid, parent in zip(table[::2], table[1::2], strict=True) if int(parent) == member)
        for member in family:
            with suppress(ProcessLookupError):
                os.kill(member, number)

    async def ended(self) -> None:
        """Wait for the process to end."""
        await asyncio.to_thread(self.child.wait, 120)


class Server:
    """A cluster of one."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._process: Process | None = None
        with listener() as http, listener() as peer:
            self.port, self._peer_port = http.getsockname()[1], peer.getsockname()[1]

    async def start(self, binary: Path) -> None:
        """Start the server, and wait until it uses its newest log version."""
        addresses = ["--listen", f"{HOST}:{self.port}", "--peer-listen", f"{HOST}:{self._peer_port}"]
        self._process = Process([binary, "serve", "--data-dir", "data", *addresses], self.folder / "server.log")
        async with asyncio.timeout(60):
            while True:
                with suppress(OSError, KeyError):
                    status = await self.call("GET /status")
                    if status["leader_id"] and status["log_version"]["in_force"] == status["log_version"]["known"]:
                        return
                await asyncio.sleep(0.05)

    async def stop(self) -> None:
        """Stop the server, if it runs."""
        if self._process:
            self._process.child.terminate()
            await self._process.ended()

    async def call(self, route: str, **body: object) -> Any:
        """Return the body of a response. An error has a `code`."""
        reader, writer = await asyncio.open_connection(HOST, self.port)
        with closing(writer):
            writer.write(message(f"{route} HTTP/1.1", body or None))
            return json.loads((await asyncio.wait_for(read_message(reader), 60))[1])


@dataclass(frozen=True)
class Client:
    """One of `CLIENTS`, from a folder like `clients` or from a `queue` binary."""

    name: str
    folder: Path
    binary: Path
    #: Whether its programs change while they run.
    has_deploys: bool = False
    #: Whether the proxy disables the server's check of the path.
    is_unchecked: bool = False

    @property
    def is_compiled(self) -> bool:
        """Whether its interpreter is a program of its own."""
        return self.name in ("go", "rust")

    @property
    def is_ordered(self) -> bool:
        """Whether it replays in order. The others replay by name."""
        return self.name in ("asyncio", "typescript", "rust")

    @property
    def has_races(self) -> bool:
        """Whether its programs have races. The checker expects that losers keep running, but Rust drops them."""
        return self.is_ordered and self.name != "rust"

    def start(self, folder: Path, slots: int, **env: str) -> Process:
        """Start a worker for the queue that has the folder's name."""
        command: list[object] = [folder.name, slots]
        if self.name == "shell":
            (folder / "queue").unlink(missing_ok=True)
            (folder / "queue").symlink_to(self.binary)
            env["PATH"] = f"{folder}:{os.environ['PATH']}"
            flags = ["--slots", slots, "--no-gossip"]
            command = [self.binary, "worker", folder.name, *flags, "--", "bash", _INTERPRETERS / "worker.sh"]
        elif self.is_compiled:
            command = [_built_go() if self.name == "go" else self.binary.parent / "examples/replay-worker", *command]
        elif self.name == "typescript":
            command = ["node", _INTERPRETERS / "worker.cjs", self.folder / "typescript/dist/cjs/index.js", *command]
        else:
            env["PYTHONPATH"] = str(self.folder / "python/src")
            command = [sys.executable, _INTERPRETERS / "worker.py", "async" if self.is_ordered else "sync", *command]
        return Process(command, folder / "worker.log", GORACE="halt_on_error=1", **env)
