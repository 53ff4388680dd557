"""What each case gets: its own server, a proxy in front of it, and the worker under test."""

import http.client
import json
import os
import random
import select
import signal
import socket
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from itertools import cycle, islice
from pathlib import Path
from typing import Any, BinaryIO

HOST = "127.0.0.1"
#: How long a worker gets for anything that has no deadline of its own, s.
TIMEOUT = 20
#: Cases run in parallel, and a server's port is free until the server has started. So no two of them may try the same port.
_PORTS = cycle(random.sample(range(10_000, 20_000), 10_000))


class DutyError(Exception):
    """The worker has neglected a duty."""


def expect(condition: object, problem: str) -> None:
    """Fail the case unless the condition holds."""
    if not condition:
        raise DutyError(problem)


def listener() -> socket.socket:
    """Listen on a free port below the ephemeral range."""
    for port in islice(_PORTS, 100):
        with suppress(OSError):
            return socket.create_server((HOST, port))
    raise OSError("no port is free")


def address_of(server: socket.socket) -> str:
    """Return a listener's address."""
    return f"{HOST}:{server.getsockname()[1]}"


def serve(server: socket.socket, handle: Callable[[socket.socket], None]) -> None:
    """Handle each connection in a thread, until the listener is closed."""

    def run(connection: socket.socket) -> None:
        with connection, suppress(OSError, ValueError):
            handle(connection)

    def accept() -> None:
        with suppress(OSError):
            while True:
                threading.Thread(target=run, args=[server.accept()[0]], daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()


@dataclass
class Message:
    """An HTTP/1.1 request or response."""

    first_line: str
    headers: dict[str, str]
    body: bytes

    @classmethod
    def read(cls, stream: BinaryIO) -> Message:
        """Read a message. Raises `ConnectionError` at the end of the stream."""
        if not (first_line := stream.readline().decode().strip()):
            raise ConnectionError
        headers = {name.lower(): value for name, value in http.client.parse_headers(stream).items()}
        body = stream.read(int(headers.get("content-length", 0)))
        headers.pop("expect", None)
        if headers.pop("transfer-encoding", None):
            while chunk := stream.read(int(stream.readline(), 16) + 2)[:-2]:
                body += chunk
        return cls(first_line, headers, body)

    @classmethod
    def error(cls, code: str) -> Message:
        """Return a retryable error of a server."""
        body = {"error": code, "code": code, "retryable": True, "applied": "no", "details": {"retry_after_ms": 100}}
        return cls("HTTP/1.1 503 Service Unavailable", {"content-type": "application/json"}, json.dumps(body).encode())

    def __bytes__(self) -> bytes:
        headers = "".join(f"{name}: {it}\r\n" for name, it in (self.headers | {"content-length": str(len(self.body))}).items())
        return f"{self.first_line}\r\n{headers}\r\n".encode() + self.body

    def calls(self, verb: str) -> bool:
        """Return whether this is a request for `/work/VERB` or `/work/VERB_batch`."""
        return self.first_line.split()[1].partition("?")[0] in (f"/work/{verb}", f"/work/{verb}_batch")


class Proxy:
    """Forwards the worker's requests. A hook that raises `ConnectionError` closes the connection instead."""

    def __init__(self, server: socket.socket, upstream_port: int) -> None:
        self.address, self._upstream_port = address_of(server), upstream_port
        #: May return a response, so that the server doesn't get the request.
        self.on_request: Callable[[Message], Message | None] = lambda _: None
        #: May change or delay the response to a request.
        self.on_response: Callable[[Message, Message], object] = lambda *_: None
        self._connections: list[socket.socket] = []
        serve(server, self._forward)

    def disconnect(self) -> None:
        """Close all of the worker's connections."""
        while self._connections:
            with suppress(OSError):
                self._connections.pop().shutdown(socket.SHUT_RDWR)

    def _forward(self, worker: socket.socket) -> None:
        self._connections.append(worker)
        with socket.create_connection((HOST, self._upstream_port)) as server:
            requests, responses = worker.makefile("rb"), server.makefile("rb")
            with requests, responses:
                while request := Message.read(requests):
                    if (response := self.on_request(request)) is None:
                        server.sendall(bytes(request))
                        # The server must notice when the worker abandons a long poll.
                        if worker in select.select([worker, server], [], [])[0]:
                            return
                        self.on_response(request, response := Message.read(responses))
                    worker.sendall(bytes(response))
                    if request.headers.get("connection") == "close" or request.first_line.endswith("1.0"):
                        return


class Rig(ExitStack):
    """The processes of one case. They end with the `with` block."""

    proxy: Proxy
    worker: subprocess.Popen[str]

    def __init__(self, binary: Path, command: list[str], folder: Path) -> None:
        super().__init__()
        self._binary, self._command, self.folder = binary, command, folder
        self._environment = {name: it for name, it in os.environ.items() if not name.startswith("QUEUE_")}
        #: The worker's lines, each with the time at which it came.
        self.lines: list[tuple[str, float]] = []
        #: Of a closed cluster: a token for `work`, and the CA as PEM.
        self.token = self.authority = ""

    def start_server(self, *, is_closed: bool) -> None:
        """Start a cluster of one, and wait until it uses its newest log version."""
        with listener() as first, listener() as second:
            self._port, self.address, peers = first.getsockname()[1], address_of(first), address_of(second)
        environment = self._environment | {"QUEUE_ADDR": self.address}

        def run(*words: str) -> str:
            return subprocess.run([self._binary, *words], env=environment, capture_output=True, text=True, timeout=60).stdout

        if is_closed:
            run("keygen", "--cluster", str(self.folder / "key"))
            environment["QUEUE_CLUSTER_KEY_FILE"] = str(self.folder / "key")
        words = ["serve", "--data-dir", str(self.folder / "data"), "--listen", self.address, "--peer-listen", peers]
        log = self.enter_context((self.folder / "server.log").open("w"))
        self._own(subprocess.Popen([self._binary, *words], env=environment, stdout=log, stderr=log, process_group=0))
        if is_closed:
            self.token = self.until(lambda: run("token", "create", "w", "--scope", "work").strip(), "the server doesn't start")
            self.authority = run("ca")

        def is_ready() -> bool:
            with suppress(OSError):
                status = self.call("GET /status")
                return bool(status["leader_id"] and status["log_version"]["in_force"] == status["log_version"]["known"])
            return False

        self.until(is_ready, "the server doesn't start", 60)
        self.proxy = Proxy(self.listen(), self._port)

    def listen(self) -> socket.socket:
        """Return a listener that closes with the rig."""
        server = self.enter_context(listener())
        if sys.platform == "linux":  # There, closing a socket does not end its `accept`.
            self.callback(server.shutdown, socket.SHUT_RDWR)
        return server

    def start_worker(self, *first_addresses: str) -> None:
        """Start the worker. It reaches an open cluster through the proxy, and a closed cluster directly."""
        addresses = [*first_addresses, self.address if self.token else self.proxy.address]
        environment = self._environment | {"QUEUE_ADDR": ",".join(f"http://{it}" for it in addresses)}
        environment |= {"QUEUE_ACCESS_TOKEN": self.token} if self.token else {}
        log = self.enter_context((self.folder / "worker.log").open("w"))
        self.worker = subprocess.Popen(
            self._command,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=log,
            text=True,
            process_group=0,
        )
        self._own(self.worker)

        def read() -> None:
            for line in self.worker.stdout or ():
                self.lines.append((line.strip(), time.monotonic()))

        threading.Thread(target=read, daemon=True).start()

    def _own(self, process: subprocess.Popen[Any]) -> None:
        @self.callback
        def kill() -> None:
            with suppress(OSError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def call(self, route: str, **body: object) -> Any:
        """Call the server directly."""
        connection = http.client.HTTPConnection(HOST, self._port, timeout=60)
        if self.token:
            trust = ssl.create_default_context(cadata=self.authority)
            connection = http.client.HTTPSConnection(HOST, self._port, timeout=60, context=trust)
        try:
            headers = {"Authorization": f"Bearer {self.token}"} if self.token else {}
            method, path = route.split()
            connection.request(method, path, json.dumps(body) if body else None, headers)
            response = json.load(connection.getresponse())
        finally:
            connection.close()
        expect("code" not in response, f"{route} failed: {response}")
        return response

    def add(self, job: str, task: str, payload: dict[str, object], **options: object) -> None:
        """Add a job. Its lease is long, so that no expiry hides a mistake."""
        self.call(
            "POST /work/add", work_id=job, work_type=task, payload=payload, **{"queue": "first", "lease_ms": 120_000} | options
        )

    def get(self, job: str) -> Any:
        """Return a job."""
        return self.call(f"GET /work/get/{job}")

    def until[T](self, condition: Callable[[], T], problem: str, seconds: float = TIMEOUT) -> T:
        """Return the condition's value once it is true."""
        deadline = time.monotonic() + seconds
        while not (value := condition()):
            expect(time.monotonic() < deadline, f"{problem} within {seconds:g} s")
            time.sleep(0.05)
        return value

    def times(self, line: str) -> list[float]:
        """Return when the worker printed this line."""
        return [at for text, at in self.lines if text == line]

    def printed(self, line: str, seconds: float = TIMEOUT) -> float:
        """Wait until the worker prints this line, and return when it did."""
        return self.until(lambda: self.times(line), f"the worker didn't print `{line}`", seconds)[0]

    def ended(self, job: str, *states: str, seconds: float = TIMEOUT) -> Any:
        """Wait for a job's end, and expect one of these states. By default, it must complete."""
        deadline = time.monotonic() + seconds
        while "ended_at_ms" not in (found := self.get(job)) and time.monotonic() < deadline and self.worker.poll() is None:
            time.sleep(0.05)
        error = f": {found['error']:.300}" if found.get("error") else ""
        expect(found["state"] in (states or ["completed"]), f"the job `{job}` is {found['state']}{error}")
        return found
