"""Starts and stops the server and the workers."""

import asyncio
import atexit
import functools
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from testing.cluster import LocalCluster
from testing.network import HOST
from testing.proxy import Message

CLIENTS = ["python", "asyncio", "typescript", "shell", "go", "rust"]
_INTERPRETERS = Path(__file__).resolve().parent / "interpreters"


@functools.cache
def built_go() -> Path:
    """Build the Go interpreter once, and return its path."""
    program = Path(tempfile.mkdtemp(prefix="replay-go-")) / "worker"
    atexit.register(shutil.rmtree, program.parent)
    subprocess.run(
        ["go", "build", "-race", "-o", program, _INTERPRETERS / "worker.go"], cwd=_INTERPRETERS.parents[1] / "go", check=True
    )
    return program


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


class Server(LocalCluster):
    """A cluster of one, with calls that don't block the event loop."""

    async def call(self, route: str, **body: object) -> Any:
        """Return the body of a response. An error has a `code`."""
        reader, writer = await asyncio.open_connection(HOST, self.port)
        with closing(writer):
            writer.write(bytes(Message.with_json(f"{route} HTTP/1.1", body or None)))
            response = await asyncio.wait_for(Message.receive(reader), 60)
        assert response, f"the server has closed the connection at {route}"
        return json.loads(response.body)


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
            command = [built_go() if self.name == "go" else self.binary.parent / "examples/replay-worker", *command]
        elif self.name == "typescript":
            command = ["node", _INTERPRETERS / "worker.cjs", self.folder / "typescript/dist/cjs/index.js", *command]
        else:
            env["PYTHONPATH"] = str(self.folder / "python/src")
            command = [sys.executable, _INTERPRETERS / "worker.py", "async" if self.is_ordered else "sync", *command]
        return Process(command, folder / "worker.log", GORACE="halt_on_error=1", **env)
