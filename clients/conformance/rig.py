"""What each case gets: its own server, a proxy in front of it, and the worker under test."""

import json
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

from testing.cluster import LocalCluster, clean_environment
from testing.network import HOST, listener
from testing.proxy import Proxy
from testing.waiting import poll

#: How long a worker gets for anything that has no deadline of its own, s.
TIMEOUT = 20


class DutyError(Exception):
    """The worker has neglected a duty."""


def expect(condition: object, problem: str) -> None:
    """Fail the case unless the condition holds."""
    if not condition:
        raise DutyError(problem)


class Rig(ExitStack):
    """The processes of one case. They end with the `with` block."""

    cluster: LocalCluster
    proxy: Proxy
    worker: subprocess.Popen[str]

    def __init__(self, binary: Path, command: list[str], folder: Path) -> None:
        super().__init__()
        self._binary, self._command, self.folder = binary, command, folder
        #: The worker's lines, each with the time at which it came.
        self.lines: list[tuple[str, float]] = []
        #: Of a closed cluster: a token for `work`, and the CA as PEM.
        self.token = self.authority = ""

    def start_server(self, *, is_closed: bool) -> None:
        """Start a cluster of one, and wait until it uses its newest log version."""
        self.cluster = self.enter_context(LocalCluster(self._binary, self.folder, is_closed=is_closed))
        if is_closed:
            self.cluster.token = self.token = self.cluster.new_token("w", "work")
            self.authority = self.cluster.authority.read_text()
        self.cluster.wait_for_newest_log_version()
        self.proxy = Proxy(self.listen(), self.cluster.port)

    def listen(self) -> socket.socket:
        """Return a listener that closes with the rig."""
        server = self.enter_context(listener())
        if sys.platform == "linux":  # There, closing a socket does not end its `accept`.
            self.callback(server.shutdown, socket.SHUT_RDWR)
        return server

    def start_worker(self, *first_addresses: str) -> None:
        """Start the worker. It reaches an open cluster through the proxy, and a closed cluster directly."""
        address = f"{HOST}:{self.cluster.port}" if self.token else self.proxy.address
        environment = clean_environment() | self.cluster.variables
        environment["QUEUE_ADDR"] = ",".join(f"http://{it}" for it in [*first_addresses, address])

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
        method, path = route.split()
        _, content = self.cluster.request(method, path, body or None)
        response = json.loads(content)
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
        value = poll(condition, seconds, interval=0.05)
        expect(value, f"{problem} within {seconds:g} s")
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
