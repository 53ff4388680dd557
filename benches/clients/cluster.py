"""What the Python benchmarks share: builds, a cluster on fixed ports, and the client programs that use it."""

import atexit
import functools
import json
import os
import queue
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

sys.path.append(str(Path(__file__).resolve().parents[2] / "clients"))  # For `testing`.

from testing.cluster import LocalCluster
from testing.waiting import poll

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
#: How each kind of client runs `worker.*`: see there for the arguments.
CLIENTS = ("python", "python-async", "typescript", "rust", "go")
VOTERS = (1, 2, 3)
#: Voter 1 serves at the next port, and listens to its peers at the one a hundred further on.
PORT = int(os.environ.get("BENCH_PORT", "21500"))

# Whoever ends a script ends what it has started.
signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))


@functools.cache
def built(*what: str, variable: str) -> str:
    """Return the program that an environment variable names, or build it: `--package quorate`."""
    if given := os.environ.get(variable):
        return given
    build = ["cargo", "build", "--profile", "dist", "--locked", "--message-format", "json", *what]
    told = subprocess.run(build, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout
    return str([made for line in told.splitlines() if (made := json.loads(line).get("executable"))][-1])


@functools.cache
def built_typescript(client: Path) -> Path:
    """Build the TypeScript client in this folder, unless it is; return its module."""
    exported = json.loads((client / "package.json").read_text())["exports"]["."]
    module: Path = client / exported.get("import", exported["default"])
    if module.exists() and module.stat().st_mtime > max(it.stat().st_mtime for it in (client / "src").rglob("*.ts")):
        return module
    installed = client / "node_modules" / ".package-lock.json"
    if not installed.exists() or installed.stat().st_mtime < (client / "package-lock.json").stat().st_mtime:
        subprocess.run(["npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund", "--silent"], cwd=client, check=True)
    subprocess.run(["npm", "run", "--silent", "build"], cwd=client, check=True)
    return module


@functools.cache
def built_go(name: str = "worker") -> str:
    """Build a Go file beside this one, and return the program."""
    program = ROOT / "target" / "clients" / f"go-{name}"
    subprocess.run(["go", "build", "-o", program, HERE / f"{name}.go"], cwd=ROOT / "clients" / "go", check=True)
    return str(program)


def below(process: int) -> list[int]:
    """Return the ids of all processes below one."""
    children: list[int] = []
    with suppress(OSError):
        for thread in Path(f"/proc/{process}/task").iterdir():
            with suppress(OSError):
                children += map(int, (thread / "children").read_text().split())
    return [it for child in children for it in (child, *below(child))]


def command(client: str) -> list[str]:
    """Return how to run a client's `worker.*`, up to its role."""
    if client.startswith("python"):
        return [sys.executable, str(HERE / "worker.py"), "async" if client.endswith("async") else "sync"]
    if client == "typescript":
        return ["node", str(HERE / "worker.mjs"), str(built_typescript(ROOT / "clients" / "typescript"))]
    if client == "go":
        return [built_go()]
    return [built("--package", "client-worker", variable="RUST_WORKER_BIN")]


def wait_until(condition: Callable[[], Any], what: str, seconds: float = 60) -> Any:
    """Return what the condition says once that is true. Ends the program, which says so, when it never is."""
    if not (said := poll(condition, seconds)):
        raise SystemExit(f"not within {seconds:.0f} s: {what}")
    return said


class Cluster(LocalCluster):
    """Three voters, or one, with an empty queue. Their data is deleted at the end of the `with` block.

    The voters inherit the script's environment, so variables such as `QUEUE_MEMORY_MAX_BYTES` configure them.
    """

    def __init__(
        self, *, is_closed: bool = False, is_single: bool = False, domain: str = "", program: str = "", base_port: int = PORT
    ) -> None:
        program = program or built("--package", "quorate", variable="QUEUE_BIN")
        voters = VOTERS[:1] if is_single else VOTERS
        ports = [(base_port + voter, base_port + 100 + voter) for voter in voters]
        self._home = tempfile.TemporaryDirectory(prefix="queue-bench-")
        super().__init__(
            program, Path(self._home.name), ports=ports, is_closed=is_closed, domain=domain, environment=os.environ
        )

    def prepare(self) -> None:
        """Create a closed cluster's token for `admin`, and put the leader first in `address`."""
        if self.key:
            self.token = self.new_token("bench", "admin")

        # A program that uses only the first address would pay more through a follower.
        leader = wait_until(self.leader, "no leader")
        addresses = self.address.split(",")
        leader_address = addresses.pop(VOTERS.index(leader))
        self.address = ",".join([leader_address, *addresses])

    def close(self) -> None:
        """Kill all voters, and delete their data."""
        super().close()
        self._home.cleanup()

    def kill_leaders(self, kills: int) -> None:
        """Kill the leader and start it again, this many times."""
        for kill in range(kills):
            leader = wait_until(self.leader, "no leader")
            self.kill(leader)
            time.sleep(1)
            self.start(leader)
            print(f"\r{kill + 1} leaders killed", end="", file=sys.stderr, flush=True)
            time.sleep(1)
        print(file=sys.stderr)

    def processor_seconds(self) -> float:
        """Return the processor time that the running voters have used."""
        fields = (Path(f"/proc/{pid}/stat").read_text().split() for pid in self.pids())
        return sum(int(it[13]) + int(it[14]) for it in fields) / os.sysconf("SC_CLK_TCK")

    def call(self, method: str, path: str, body: Any = None) -> dict[str, Any]:
        """Make a call of the HTTP API; any voter answers."""

        def ask() -> dict[str, Any] | None:
            return next(filter(None, (self.try_call(method, path, body, voter=voter) for voter in self.running)), None)

        answer: dict[str, Any] = wait_until(ask, path)
        return answer

    def jobs(self, name: str) -> Iterator[dict[str, Any]]:
        """Return all jobs of a queue."""
        after = ""
        while after is not None:
            page = self.call("GET", f"/work/list?queue={name}&limit=1000" + (f"&after={after}" if after else ""))
            yield from page["items"]
            after = page["next"]


class Line(NamedTuple):
    """What a program has said."""

    #: When it came, by the monotonic clock.
    at: float
    program: Program
    words: list[str]


class Program:
    """A process whose lines go to a queue."""

    def __init__(self, command: list[str], lines: queue.SimpleQueue[Line], **environment: str) -> None:
        #: What it wrote to its standard error.
        self.warnings: list[str] = []
        self.process = subprocess.Popen(
            command,
            env=os.environ | {"PYTHONPATH": str(ROOT / "clients/python/src")} | environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            process_group=0,
        )
        atexit.register(self.process.kill)

        def read() -> None:
            for line in self.process.stdout or ():
                lines.put(Line(time.monotonic(), self, line.split()))

        def listen() -> None:
            self.warnings.extend(self.process.stderr or ())

        self._readers = [threading.Thread(target=each, daemon=True) for each in (read, listen)]
        for reader in self._readers:
            reader.start()

    def end(self, number: int = signal.SIGTERM) -> int:
        """Tell it to end; return its exit status once all that it said was read."""
        self.process.send_signal(number)
        try:
            status = self.process.wait(60)
        except subprocess.TimeoutExpired:
            self.process.kill()
            status = self.process.wait()
        for reader in self._readers:
            reader.join(5)
        return status
