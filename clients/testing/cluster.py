"""Starts, calls and kills the servers of a cluster on loopback."""

import http.client
import json
import os
import signal
import ssl
import subprocess
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from functools import cached_property
from pathlib import Path
from typing import Any, Self

from .network import HOST, free_ports
from .waiting import poll


class ClusterError(Exception):
    """A server didn't start, or an operator's command failed."""


def clean_environment() -> dict[str, str]:
    """Return the environment without Quorate's settings, which may be for a real cluster."""
    return {name: value for name, value in os.environ.items() if not name.startswith("QUEUE_")}


class LocalCluster:
    """Voters that run during the `with` block. They are numbered from 1, and voter 1 has the node id `n1`."""

    #: How long a voter may take to start, s.
    start_timeout: float = 60

    def __init__(
        self,
        program: str | Path,
        folder: Path,
        *options: str,
        ports: Sequence[tuple[int, int]] = (),
        is_closed: bool = False,
        domain: str = "",
        environment: Mapping[str, str] | None = None,
    ) -> None:
        """Describe a cluster, without starting it.

        Args:
            program: The program `queue`.
            folder: An existing folder for the data, the logs and the key.
            options: Further options of `queue serve`.
            ports: Each voter's HTTP port and peer port. By default, there is one voter on free ports.
            is_closed: Whether the cluster requires TLS and access tokens.
            domain: With it, voter 1 is `n1.DOMAIN`, and a voter with an empty directory joins again by itself.
            environment: The environment of the voters and the operator. By default, `clean_environment()`.

        """
        self.program = program
        self.folder = folder
        #: The file with the key of a closed cluster.
        self.key = folder / "cluster.key" if is_closed else None
        #: The access token that `request` sends.
        self.token = ""
        self._options = options
        self._domain = domain
        self._environment = dict(clean_environment() if environment is None else environment)
        self._processes: dict[int, subprocess.Popen[bytes]] = {}

        pairs = dict(enumerate(ports or [free_ports()], start=1))
        #: Each voter's HTTP port.
        self.ports = {voter: port for voter, (port, _) in pairs.items()}
        self._peer_ports = {voter: peer_port for voter, (_, peer_port) in pairs.items()}
        self._urls = [f"http://{self._host(voter)}:{port}" for voter, port in self.ports.items()]
        #: The `QUEUE_ADDR` of clients.
        self.address = ",".join(self._urls)

    def __enter__(self) -> Self:
        try:
            if self.key:
                self.operate("keygen", "--cluster", str(self.key))
            for voter in self.ports:
                self.launch(voter)
            for voter in self.ports:
                self._wait_until_ready(voter)
            self.prepare()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def prepare(self) -> None:
        """Set the new cluster up, once its voters are ready. Subclasses create their tokens here."""

    def close(self) -> None:
        """Kill all voters."""
        for voter in self.running:
            self.kill(voter)

    @property
    def port(self) -> int:
        """The HTTP port of the first voter."""
        return self.ports[1]

    @property
    def running(self) -> list[int]:
        """The voters that were started and not killed."""
        return list(self._processes)

    def pids(self) -> list[int]:
        """Return the process ids of the running voters."""
        return [process.pid for process in self._processes.values()]

    def data_directory(self, voter: int = 1) -> Path:
        """Return a voter's data directory."""
        return self.folder / f"n{voter}"

    def log_file(self, voter: int = 1) -> Path:
        """Return the file with the output of all of a voter's processes."""
        return self.folder / f"n{voter}.log"

    def _host(self, voter: int) -> str:
        return f"n{voter}.{self._domain}" if self._domain else HOST

    def _peer_address(self, voter: int) -> str:
        return f"{self._host(voter)}:{self._peer_ports[voter]}"

    def command(self, voter: int) -> list[str]:
        """Return the command that runs a voter."""
        command = [str(self.program), "serve", "--node-id", f"n{voter}", "--data-dir", str(self.data_directory(voter))]
        command += ["--listen", f"{HOST}:{self.ports[voter]}", "--peer-listen", f"{HOST}:{self._peer_ports[voter]}"]
        if len(self.ports) > 1:
            peers = ",".join(map(self._peer_address, self.ports))
            command += ["--bootstrap-expect", str(len(self.ports)), "--join", peers]
        if self._domain:
            command += ["--peer-advertise", self._peer_address(voter), "--host-names", self._host(voter), "--auto-join"]
        return [*command, *self._options]

    def launch(self, voter: int = 1) -> None:
        """Start a voter's process, without waiting for it."""
        with self.log_file(voter).open("ab") as log:
            self._processes[voter] = subprocess.Popen(
                self.command(voter), env=self.operator_environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def start(self, voter: int = 1) -> None:
        """Start a voter. If all the others run, wait until it is ready."""
        self.launch(voter)
        if len(self._processes) == len(self.ports):
            self._wait_until_ready(voter)

    def send_signal(self, voter: int, signal_number: int) -> None:
        """Send a signal to a voter."""
        self._processes[voter].send_signal(signal_number)

    def kill(self, voter: int = 1, signal_number: int = signal.SIGKILL) -> None:
        """End a voter, if it runs, and wait for its exit."""
        if process := self._processes.pop(voter, None):
            process.send_signal(signal_number)
            process.wait(120)

    def wait_for_newest_log_version(self) -> None:
        """Wait until the cluster accepts the newest features, which it does a moment after it is ready."""

        def is_newest() -> bool:
            status = self.try_call("GET", "/status")
            return bool(status and status["leader_id"] and status["log_version"]["in_force"] == status["log_version"]["known"])

        self._wait_for(1, is_newest, "doesn't use its newest log version")

    def _wait_until_ready(self, voter: int) -> None:
        # This route requires neither TLS nor a token, so it also works after the key has changed.
        def is_ready() -> bool:
            try:
                with closing(http.client.HTTPConnection(HOST, self.ports[voter], timeout=10)) as connection:
                    connection.request("GET", "/ready")
                    return connection.getresponse().status == 200
            except OSError, http.client.HTTPException:
                return False

        self._wait_for(voter, is_ready, "isn't ready")

    def _wait_for(self, voter: int, condition: Callable[[], bool], problem: str) -> None:
        process = self._processes[voter]
        is_in_time = poll(lambda: process.poll() is not None or condition(), self.start_timeout)
        if is_in_time and process.poll() is None:
            return

        reason = f"has exited with {process.returncode}" if is_in_time else f"{problem} after {self.start_timeout:g} s"
        self.kill(voter)
        log = self.log_file(voter).read_text(errors="replace")
        raise ClusterError(f"voter {voter} {reason}:\n{log[-4000:]}")

    @property
    def operator_environment(self) -> dict[str, str]:
        """The environment in which `queue` reaches this cluster, with its key."""
        environment = self._environment | {"QUEUE_ADDR": ",".join(self._urls)}
        if self.key:
            environment["QUEUE_CLUSTER_KEY_FILE"] = str(self.key)
        return environment

    @property
    def variables(self) -> dict[str, str]:
        """The environment variables of a client."""
        variables = {"QUEUE_ADDR": self.address}
        if self.token:
            variables["QUEUE_ACCESS_TOKEN"] = self.token
        return variables

    def operate(self, *words: str) -> str:
        """Run `queue` as the operator, and return its output."""
        ended = subprocess.run(
            [self.program, *words], env=self.operator_environment, capture_output=True, text=True, timeout=60
        )
        if ended.returncode != 0:
            raise ClusterError(f"`queue {' '.join(words)}` has exited with {ended.returncode}: {ended.stderr}")
        return ended.stdout

    def new_token(self, name: str, scope: str = "work") -> str:
        """Create an access token."""
        return self.operate("token", "create", name, "--scope", scope).strip()

    @cached_property
    def authority(self) -> Path:
        """A file with the certificate of a closed cluster's CA."""
        file = self.folder / "cluster.pem"
        file.write_text(self.operate("ca"))
        return file

    def request(self, method: str, path: str, body: object = None, *, voter: int = 1, timeout: float = 60) -> tuple[int, bytes]:
        """Send one request to a voter, and return the response's status and body."""
        if self.key:
            trust = ssl.create_default_context(cafile=self.authority)
            connection: http.client.HTTPConnection
            connection = http.client.HTTPSConnection(HOST, self.ports[voter], timeout=timeout, context=trust)
        else:
            connection = http.client.HTTPConnection(HOST, self.ports[voter], timeout=timeout)
        headers = {"Authorization": f"Bearer {self.token}"} if self.token else {}

        with closing(connection):
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            return response.status, response.read()

    def try_call(self, method: str, path: str, body: object = None, *, voter: int = 1) -> dict[str, Any] | None:
        """Return a voter's JSON response, or `None` if the call fails. Any other body is in the field `body`."""
        try:
            status, content = self.request(method, path, body, voter=voter, timeout=10)
        except OSError, http.client.HTTPException:
            return None
        if status >= 300:
            return None
        return json.loads(content) if content.startswith(b"{") else {"body": content}

    def leader(self) -> int | None:
        """Return the voter that leads, if one does."""
        for voter in self.running:
            status = self.try_call("GET", "/status", voter=voter)
            if status and status.get("role") == "leader":
                return voter
        return None
