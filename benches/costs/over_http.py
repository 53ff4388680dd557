#!/usr/bin/env python3
"""Counts the instructions and allocations of an add and of a completion over HTTP. It requires Valgrind.

    benches/costs/over_http.py QUEUE [--accept]

One server runs under Callgrind, and one caller sends one request at a time. Each completion also claims the next job. The
counts cover the connection's task: reading, checking, parsing and submitting the request, and writing the response. They leave
out Raft, whose cost per request depends on the machine's timing, and the state machine, which `main.rs` counts.

Fails if a count is more than 5 % above `over_http.txt`; `--accept` writes the new counts. That file is for the tests' build,
which CI uses because an optimized server takes too long to build. So its instructions show growth, not speed.
"""

import argparse
import json
import random
import re
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.client import HTTPConnection
from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple

BASELINE = Path(__file__).with_suffix(".txt")
RISE_MAX = 1.05
ROUNDS = 50
WARM_UP_ROUNDS = 10
TIMEOUT_SECONDS = 120
CONNECTION_TASK = "<quorate::http::server::accept::ConnectionContext>::serve_in_slot::{closure#0}"
ALLOCATOR = re.compile(r"fn=.*__rust_(alloc|alloc_zeroed|realloc)")
JOB = {"queue": "costs", "payload": "x" * 126}
CLAIM = {"node_id": "worker-1", "queues": ["costs"]}


class Cost(NamedTuple):
    instructions: int
    allocations: int


class Server:
    """A server under Callgrind, and a connection to it."""

    def __init__(self, pid: int, port: int, folder: Path) -> None:
        self.pid = pid
        self.folder = folder
        self.connection = HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_SECONDS)

    def is_ready(self) -> bool:
        try:
            self.connection.request("GET", "/ready")
            response = self.connection.getresponse()
            response.read()
        except OSError:
            self.connection.close()
            return False
        return response.status == 200

    def post(self, path: str, body: object) -> Any:
        self.connection.request("POST", path, json.dumps(body).encode(), {"Content-Type": "application/json"})
        response = self.connection.getresponse()
        text = response.read().decode()
        if response.status >= 300:
            sys.exit(f"{path} responded with {response.status}: {text}")
        return json.loads(text)

    def control(self, *arguments: str) -> None:
        command = ["callgrind_control", *arguments, str(self.pid)]
        subprocess.run(command, check=True, capture_output=True, timeout=TIMEOUT_SECONDS)

    def cost_of(self, request: Callable[[], object]) -> Cost:
        for _ in range(WARM_UP_ROUNDS):
            request()

        self.control("--zero")
        for _ in range(ROUNDS):
            request()
        self.control("--dump")

        [dump] = self.folder.glob("counts.*")
        total = read_dump(dump.read_text())
        dump.unlink()
        return Cost(total.instructions // ROUNDS, round(total.allocations / ROUNDS))


def read_dump(text: str) -> Cost:
    """Reads a dump's instructions, and its calls of the allocator.

    Callgrind counts calls even outside the connection's task. So this takes the count of each function's first instruction.
    """
    instructions = int(text.rpartition("totals:")[2])
    lines = pairwise(text.splitlines())
    allocations = sum(int(next_line.split()[1]) for line, next_line in lines if ALLOCATOR.fullmatch(line))

    if instructions == 0 or allocations == 0:
        sys.exit(f"Callgrind counted nothing. Has {CONNECTION_TASK} been renamed or inlined?")
    return Cost(instructions, allocations)


def free_port() -> int:
    """An even port, because the server takes the next one too. The tests, which may run meanwhile, use higher ports."""
    for port in random.sample(range(3_000, 4_000, 2), 100):
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) != 0:
                return port
    sys.exit("no port is free")


@contextmanager
def started(queue: str) -> Iterator[Server]:
    with tempfile.TemporaryDirectory() as name, Path(name, "log").open("w") as log:
        folder = Path(name)
        port = free_port()
        callgrind = ["valgrind", "--tool=callgrind", "--instr-atstart=no", "--compress-strings=no"]
        callgrind += ["--dump-instr=yes", "--dump-line=no"]
        callgrind += [f"--toggle-collect={CONNECTION_TASK}", f"--callgrind-out-file={folder}/counts"]
        serve = [queue, "serve", "--data-dir", f"{folder}/data", "--listen", f"127.0.0.1:{port}"]
        process = subprocess.Popen(callgrind + serve, stdout=log, stderr=log)

        try:
            server = Server(process.pid, port, folder)
            deadline = time.monotonic() + TIMEOUT_SECONDS
            while not server.is_ready():
                if process.poll() is not None or time.monotonic() > deadline:
                    sys.exit(f"the server doesn't start:\n{(folder / 'log').read_text()}")
                time.sleep(0.2)
            server.control("--instr=on")
            yield server
        finally:
            process.kill()
            process.wait()


def count(server: Server) -> dict[str, Cost]:
    def add() -> None:
        server.post("/work/add", JOB)

    # One job more than is completed, so that each completion gets a next job.
    add()
    held = server.post("/work/claim", {**CLAIM, "lease_ms": "10m"})["work"]

    def complete() -> None:
        nonlocal held
        held = server.post("/work/complete", {"work_id": held["work_id"], "token": held["token"], "next": CLAIM})["next"]

    return {"add": server.cost_of(add), "complete": server.cost_of(complete)}


def read_baseline() -> dict[str, Cost]:
    rows = [line.split() for line in BASELINE.read_text().splitlines() if not line.startswith("#")]
    return {name: Cost(int(instructions), int(allocations)) for name, instructions, allocations in rows}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("queue", help="the path of the tests' `queue`")
    parser.add_argument("--accept", action="store_true", help="write the counts to over_http.txt")
    arguments = parser.parse_args()

    with started(arguments.queue) as server:
        costs = count(server)
    for name, cost in costs.items():
        print(f"{name:<10}{cost.instructions:>8} instructions{cost.allocations:>4} allocations over HTTP")

    if arguments.accept:
        rows = [f"{name} {cost.instructions} {cost.allocations}\n" for name, cost in costs.items()]
        BASELINE.write_text("# request, instructions, allocations\n" + "".join(rows))
        return

    baseline = read_baseline()
    for name, cost in costs.items():
        if any(now > before * RISE_MAX for now, before in zip(cost, baseline[name], strict=True)):
            sys.exit(f"{name} costs over 5 % more than {BASELINE.name} says. If that is worth it, use --accept, and say why.")


if __name__ == "__main__":
    main()
