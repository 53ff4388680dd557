"""Three voters on this machine, and programs that use them. The scripts beside this file are made of these."""

import atexit
import functools
import http.client
import json
import os
import queue
import signal
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Any, NamedTuple, Self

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


def happens(condition: Callable[[], Any], seconds: float) -> Any:
    """Return what the condition says once that is true, or what it says when the time is over."""
    deadline = time.monotonic() + seconds
    while not (said := condition()) and time.monotonic() < deadline:
        time.sleep(0.01)
    return said


def wait_until(condition: Callable[[], Any], what: str, seconds: float = 60) -> Any:
    """Return what the condition says once that is true. Ends the program, which says so, when it never is."""
    if not (said := happens(condition, seconds)):
        raise SystemExit(f"not within {seconds:.0f} s: {what}")
    return said


class Cluster:
    """Three voters, or one, with an empty queue. They end with the `with` block, and their data goes."""

    def __init__(self, *, is_closed: bool = False, is_single: bool = False, domain: str = "", program: str = "") -> None:
        """With a `domain`, voter 1 is `n1.DOMAIN`, and a voter with an empty directory joins again by itself."""
        self._hosts = {voter: f"n{voter}.{domain}" if domain else "127.0.0.1" for voter in VOTERS}
        self._numbers = VOTERS[:1] if is_single else VOTERS
        self._program = program or built("--package", "quorate", variable="QUEUE_BIN")
        self._home = tempfile.TemporaryDirectory(prefix="queue-bench-")
        self._voters: dict[int, subprocess.Popen[bytes]] = {}
        self.address = ",".join(f"http://{self._hosts[voter]}:{PORT + voter}" for voter in self._numbers)
        self.folder = Path(self._home.name)
        #: Of a closed cluster: the file with its CA, and a token for `admin`.
        self.authority, self.token = self.folder / "ca.pem", ""
        self._environment = dict(os.environ, QUEUE_ADDR=self.address)
        self._is_closed, self._has_names = is_closed, bool(domain)

    @property
    def variables(self) -> dict[str, str]:
        """The environment of a client."""
        return {"QUEUE_ADDR": self.address} | ({"QUEUE_ACCESS_TOKEN": self.token} if self.token else {})

    def operate(self, *words: str) -> str:
        """Run `queue` as the operator, and return its output."""
        return subprocess.check_output([self._program, *words], env=self._environment, text=True, timeout=60)

    def __enter__(self) -> Self:
        try:
            if self._is_closed:
                self.operate("keygen", "--cluster", str(self.folder / "key"))
                self._environment["QUEUE_CLUSTER_KEY_FILE"] = str(self.folder / "key")
            for voter in self._numbers:
                self.start(voter)
            if self._is_closed:
                self.authority.write_text(self.operate("ca"))
                self.token = self.operate("token", "create", "bench", "--scope", "admin").strip()
            leader = wait_until(self.leader, "no leader")
            # Clients up to 0.5 use their first address, and a request costs more through a follower.
            addresses = self.address.split(",")
            self.address = ",".join([addresses.pop(VOTERS.index(leader)), *addresses])
        except BaseException:
            self._end()
            raise
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self._end()

    def _end(self) -> None:
        for voter in list(self._voters):
            self.kill(voter)
        self._home.cleanup()

    def wrapper(self, voter: int) -> list[str]:
        """Return the command that runs a voter's own command."""
        return []

    def start(self, voter: int) -> None:
        """Start a voter, and wait until it is ready to serve."""
        home = self.folder
        peers = {peer: f"{self._hosts[peer]}:{PORT + 100 + peer}" for peer in VOTERS}
        named = {"QUEUE_PEER_ADVERTISE": peers[voter], "QUEUE_HOST_NAMES": self._hosts[voter], "QUEUE_AUTO_JOIN": "true"}
        environment = self._environment | (named if self._has_names else {})
        with (home / f"n{voter}.log").open("ab") as log:
            self._voters[voter] = subprocess.Popen(
                [
                    *self.wrapper(voter),
                    *(self._program, "serve", "--node-id", f"n{voter}", "--data-dir", str(home / f"n{voter}")),
                    *("--listen", f"127.0.0.1:{PORT + voter}", "--peer-listen", f"127.0.0.1:{PORT + 100 + voter}"),
                    *("--bootstrap-expect", str(len(self._numbers))),
                    *(("--join", ",".join(peers.values())) if len(self._numbers) > 1 else ()),
                ],
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        if len(self._voters) == len(self._numbers):
            wait_until(lambda: self._get(voter, "/ready"), f"voter {voter} is not ready")

    def kill(self, voter: int, number: int = signal.SIGKILL) -> None:
        """End a voter, by default as a power cut would."""
        killed = self._voters.pop(voter)
        killed.send_signal(number)
        killed.wait(60)

    def signal(self, voter: int, number: int) -> None:
        """Send a signal to a voter."""
        self._voters[voter].send_signal(number)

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

    def pids(self) -> list[int]:
        """Return the process ids of the running voters."""
        return [voter.pid for voter in self._voters.values()]

    def processor_seconds(self) -> float:
        """Return the processor time that the running voters have used."""
        fields = (Path(f"/proc/{pid}/stat").read_text().split() for pid in self.pids())
        return sum(int(it[13]) + int(it[14]) for it in fields) / os.sysconf("SC_CLK_TCK")

    def leader(self) -> int | None:
        """Return the voter that leads, if one does."""
        leading = (voter for voter in list(self._voters) if (self._get(voter, "/status") or {}).get("role") == "leader")
        return next(leading, None)

    def call(self, method: str, path: str, body: Any = None) -> dict[str, Any]:
        """Make a call of the HTTP API; any voter answers."""

        def ask() -> dict[str, Any] | None:
            return next(filter(None, (self._get(voter, path, method, body) for voter in self._voters)), None)

        answer: dict[str, Any] = wait_until(ask, path)
        return answer

    def jobs(self, name: str) -> Iterator[dict[str, Any]]:
        """Return all jobs of a queue."""
        after = ""
        while after is not None:
            page = self.call("GET", f"/work/list?queue={name}&limit=1000" + (f"&after={after}" if after else ""))
            yield from page["items"]
            after = page["next"]

    def _get(self, voter: int, path: str, method: str = "GET", body: Any = None) -> dict[str, Any] | None:
        connection = http.client.HTTPConnection("127.0.0.1", PORT + voter, timeout=10)
        if self.token:
            trust = ssl.create_default_context(cafile=self.authority)
            connection = http.client.HTTPSConnection("127.0.0.1", PORT + voter, timeout=10, context=trust)
        try:
            headers = {"Authorization": f"Bearer {self.token}"} if self.token else {}
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            answer = connection.getresponse()
            said = answer.read()
            return (json.loads(said) if said.startswith(b"{") else {"said": said}) if answer.status < 300 else None
        except (OSError, http.client.HTTPException):
            return None
        finally:
            connection.close()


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
