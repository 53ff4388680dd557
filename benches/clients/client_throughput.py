#!/usr/bin/env python3
"""The clients of this checkout beside the released ones, and beside Celery, RQ and BullMQ: jobs a second, added and worked on.

    benches/clients/client_throughput.py [--rounds 3] [--released REVISION,…] [--only python|typescript|compiled] [--no-others]

One process of each warms up: Python for 3 s, Node with 5,000 adds.
It adds jobs of 128 bytes for a second, one or 64 at a time, then many with one call. Then it works
on jobs with a function that does nothing, one or 64 at a time. `wait` is the time between two jobs of 10 ms in a worker with one place.
The clients take turns, round after round. Prints medians, and the new client's figure divided by each released one's, by round.

Quorate acknowledges an add when two of its three voters have it on disk. Redis does so when it has the job in memory, or on its
only disk where the table says `synced` (`appendfsync always`). Install redis-server first, from Debian. The other clients come
from PyPI and npm, into `target/clients`. `--no-others` leaves them out, and needs no Redis.
The column `one server` has a single voter, which is as durable as a synced Redis.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from cluster import HERE, PORT, ROOT, Cluster, built_typescript, command, wait_until

SCRATCH = ROOT / "target" / "clients"
REDIS_PORT = PORT + 50
NEW = "this checkout"
#: The system that each contender needs, and its program.
Contenders = dict[str, tuple[str, list[str], dict[str, str]]]


def released_clients(revision: str) -> Path:
    """Return the folder with the clients of a revision."""
    released = SCRATCH / revision
    if not released.exists():
        archive = subprocess.run(["git", "archive", revision, "clients"], cwd=ROOT, check=True, stdout=subprocess.PIPE).stdout
        released.mkdir(parents=True)
        subprocess.run(["tar", "x", "-C", released], input=archive, check=True)
    return released / "clients"


def install_others() -> None:
    """Install the clients of other queues, unless they are there."""
    if not (python := SCRATCH / "python").exists():
        subprocess.run([sys.executable, "-m", "venv", python], check=True)
        subprocess.run([python / "bin" / "pip", "install", "--quiet", "celery[redis]>=5.5,<6", "rq>=2,<4"], check=True)
    if not (SCRATCH / "node_modules" / "bullmq").exists():
        packages = ["bullmq@6", "ioredis@6"]
        subprocess.run(["npm", "install", "--silent", "--no-audit", "--no-fund", "--prefix", SCRATCH, *packages], check=True)


def ours(language: str, clients: dict[str, Path]) -> Contenders:
    """Return Quorate's clients of a language, from these folders."""
    if language == "typescript":
        modules = {name: str(built_typescript(at / "typescript")) for name, at in clients.items()}
        return {name: ("quorate", ["node", "load_node.mjs", "quorate", module], {}) for name, module in modules.items()}
    quorate = [sys.executable, "load_quorate.py"]
    return {name: ("quorate", quorate, {"PYTHONPATH": str(at / "python" / "src")}) for name, at in clients.items()}


def all_clients() -> Contenders:
    """Return the Go and Rust clients of this checkout, and the other two for comparison."""
    compiled: Contenders = {name: ("quorate", [*command(name), "load"], {}) for name in ("go", "rust")}
    return compiled | {name: ours(name, {NEW: ROOT / "clients"})[NEW] for name in ("python", "typescript")}


def others(language: str) -> Contenders:
    """Return the clients of other queues in a language."""
    install_others()
    if language == "typescript":
        bullmq = ["node", "load_node.mjs", "bullmq", str(SCRATCH / "node_modules/bullmq/dist/cjs/index.js")]
        return {"BullMQ": ("redis", bullmq, {}), "BullMQ, synced": ("redis synced", bullmq, {})}
    python = str(SCRATCH / "python" / "bin" / "python")
    return {
        "Celery": ("redis", [python, "load_celery.py"], {}),
        "Celery, synced": ("redis synced", [python, "load_celery.py"], {}),
        "RQ, synced": ("redis synced", [python, "-c", "import load_rq; load_rq.main()"], {}),
    }


@contextmanager
def redis(*, is_synced: bool) -> Iterator[None]:
    """Run an empty Redis."""
    with tempfile.TemporaryDirectory(prefix="redis-bench-") as home:
        command = ["redis-server", "--bind", "127.0.0.1", "--port", str(REDIS_PORT), "--dir", home, "--save", ""]
        synced = ["--appendonly", "yes", "--appendfsync", "always"] if is_synced else []
        server = subprocess.Popen([*command, *synced], stdout=subprocess.DEVNULL)
        try:
            ping = ["redis-cli", "-p", str(REDIS_PORT), "ping"]
            wait_until(lambda: subprocess.run(ping, capture_output=True).stdout == b"PONG\n", "no Redis")
            yield
        finally:
            server.terminate()
            server.wait()


@contextmanager
def system(name: str) -> Iterator[dict[str, str]]:
    """Run the servers that a contender needs, empty; say where they are."""
    with Cluster(is_single="single" in name) if "quorate" in name else redis(is_synced="synced" in name) as cluster:
        yield {"QUEUE_ADDR": cluster.address} if cluster else {"BROKER": f"redis://127.0.0.1:{REDIS_PORT}"}


def measure(contender: tuple[str, list[str], dict[str, str]]) -> dict[str, float]:
    """Run a contender once; return its figures by what they are of."""
    needs, command, environment = contender
    with system(needs) as address:
        told = subprocess.run(
            command, cwd=HERE, env=os.environ | environment | address, stdout=subprocess.PIPE, text=True, timeout=300
        )
    if told.returncode:
        raise SystemExit(f"{' '.join(command)} has ended with {told.returncode}")
    return dict(json.loads(line) for line in told.stdout.splitlines() if line.startswith("["))


def words(figure: float) -> str:
    """Return a figure with as many digits as mean something."""
    return f"{figure:,.2f}" if figure < 10 else f"{round(figure, 2 - len(str(int(figure)))):,.0f}"


def summary(figures: list[float]) -> str:
    """Return the median and the range."""
    return f"{words(statistics.median(figures))} ({words(min(figures))}-{words(max(figures))})"


def table(runs: dict[str, list[dict[str, float]]], released: list[str]) -> None:
    """Print the medians and ranges, and the ratios of ours."""
    heads = [*runs, *(f"new / {name}, each round" for name in released)]
    print(f"\n| jobs a second | {' | '.join(heads)} |\n|{'---|' * (len(heads) + 1)}")
    for what in dict.fromkeys(what for of_one in runs.values() for what in of_one[0]):
        cells = [summary([run[what] for run in of_one]) if what in of_one[0] else "" for of_one in runs.values()]
        for name in released:
            cells.append(" ".join(f"{new[what] / old[what]:.2f}" for old, new in zip(runs[name], runs[NEW], strict=True)))
        print(f"| {what} | {' | '.join(cells)} |", flush=True)


def main() -> None:
    """Print a table for each language."""
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--rounds", type=int, default=3)
    options.add_argument("--released", type=lambda names: [it for it in names.split(",") if it], default=["48e1b441"])
    options.add_argument("--no-others", action="store_true")
    options.add_argument("--only", choices=["python", "typescript", "compiled"])
    asked = options.parse_args()
    clients = {revision: released_clients(revision) for revision in asked.released} | {NEW: ROOT / "clients"}
    for language in [asked.only] if asked.only else ["python", "typescript", "compiled"]:
        runs: dict[str, list[dict[str, float]]] = defaultdict(list)
        if language == "compiled":
            compared = all_clients()
        else:
            compared = ours(language, clients)
            compared[f"{NEW}, one server"] = ("quorate single", *compared[NEW][1:])
            compared |= {} if asked.no_others else others(language)
        for _ in range(asked.rounds):
            for name, contender in compared.items():
                runs[name].append(measure(contender))
        table(runs, asked.released if NEW in runs else [])


if __name__ == "__main__":
    main()
