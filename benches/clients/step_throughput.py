#!/usr/bin/env python3
"""Compares the workflow steps per second of two versions, each given as a server's binary and the checkout with its clients.

    benches/clients/step_throughput.py OLD_QUEUE OLD_CHECKOUT NEW_QUEUE NEW_CHECKOUT [--rounds 5] [--only python,go] [--smoke]

One worker with 64 slots runs steps that do nothing, on a new cluster of three voters. The versions take turns, and alternate in going
first. Prints the medians, and the median and range of the rounds' ratios of new to old.
"""

import argparse
import os
import queue
import shutil
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from pathlib import Path
from typing import NamedTuple

from cluster import CLIENTS, HERE, ROOT, Cluster, Program, built_typescript

#: The number of jobs, and the steps of each. A job may have 1,000 steps.
WORKLOADS = {"1 workflow": (1, 1000), "64 at once": (64, 200), "3 steps each": (2000, 3)}
WARM_UP = (64, 30)
#: The time limit of one workload, s.
TIMEOUT = 300
RUST_MANIFEST = """
[package]
name = "steps-worker-{name}"
edition = "2024"

[[bin]]
name = "steps-worker-{name}"
path = "{source}"

[dependencies]
quorate-client = {{ path = "{checkout}/clients/rust" }}
tokio = {{ version = "1", features = ["macros", "rt-multi-thread"] }}

[workspace]
"""


class Version(NamedTuple):
    """A server, and the clients that belong to it."""

    name: str
    server: Path
    checkout: Path


def build_worker(client: str, version: Version, *, is_debug: bool) -> list[str]:
    """Build `steps_worker.*` with a version's client, and return its command."""
    if client.startswith("python"):
        return [sys.executable, str(HERE / "steps_worker.py"), "async" if client.endswith("async") else "sync"]
    if client == "typescript":
        return ["node", str(HERE / "steps_worker.mjs"), str(built_typescript(version.checkout / "clients/typescript"))]

    folder = ROOT / "target" / "clients" / f"steps-{version.name}"
    folder.mkdir(parents=True, exist_ok=True)
    if client == "go":
        build = ["go", "build", "-o", str(folder / "go-worker"), str(HERE / "steps_worker.go")]
        subprocess.run(build, cwd=version.checkout / "clients/go", check=True)
        return [str(folder / "go-worker")]

    manifest = RUST_MANIFEST.format(name=version.name, source=HERE / "steps_worker.rs", checkout=version.checkout)
    (folder / "Cargo.toml").write_text(manifest)
    shutil.copy(version.checkout / "Cargo.lock", folder)
    target = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
    build = ["cargo", "build", "--quiet", "--profile", "dev" if is_debug else "release", "--target-dir", str(target)]
    subprocess.run(build, cwd=folder, check=True)
    return [str(target / ("debug" if is_debug else "release") / f"steps-worker-{version.name}")]


def steps_per_second(cluster: Cluster, worker: Program, name: str, jobs: int, steps: int) -> float:
    """Run a workload, and time it from its first claim to its last completion by the server's clock."""
    ids = [f"{name.replace(' ', '-')}-{it}" for it in range(jobs)]
    for at in range(0, jobs, 1000):
        items = [{"work_id": it, "queue": "steps", "payload": steps} for it in ids[at : at + 1000]]
        cluster.call("POST", "/work/add_batch", {"items": items})

    deadline = time.monotonic() + TIMEOUT
    while cluster.call("GET", "/work/count?queue=steps&state=pending,scheduled,claimed,running")["count"]:
        if time.monotonic() > deadline or worker.process.poll() is not None:
            raise SystemExit(f"the jobs of `{name}` haven't ended:\n{''.join(worker.warnings[-20:])}")
        time.sleep(0.2)

    wanted = set(ids)
    ended = [it for it in cluster.jobs("steps") if it["work_id"] in wanted]
    if sum(it["state"] == "completed" for it in ended) != jobs:
        raise SystemExit(f"some jobs of `{name}` haven't completed:\n{''.join(worker.warnings[-20:])}")
    began_ms = cluster.call("GET", f"/work/get/{ids[0]}")["attempts"][0]["claimed_at_ms"]
    return float(1000 * jobs * steps / (max(it["ended_at_ms"] for it in ended) - began_ms))


def measure(version: Version, command: list[str], *, is_smoke: bool) -> dict[str, float]:
    """Return the steps per second of each workload."""
    workloads = {"warm-up": WARM_UP} | WORKLOADS
    if is_smoke:
        workloads = {name: (min(jobs, 64), min(steps, 5)) for name, (jobs, steps) in workloads.items()}
    with Cluster(program=str(version.server)) as cluster:
        variables = cluster.variables | {"PYTHONPATH": str(version.checkout / "clients/python/src")}
        worker = Program(command, queue.SimpleQueue(), **variables)
        try:
            return {name: steps_per_second(cluster, worker, name, *size) for name, size in workloads.items()}
        finally:
            worker.end()


def main() -> None:
    """Print a row for each client and workload."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name in ("old_queue", "old_checkout", "new_queue", "new_checkout"):
        parser.add_argument(name, type=lambda text: Path(text).resolve())
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--only", type=lambda text: text.split(","), default=CLIENTS, help=f"some of {','.join(CLIENTS)}")
    parser.add_argument("--smoke", action="store_true", help="only test this script, with few steps and a debug build")
    asked = parser.parse_args()
    if unknown := set(asked.only) - set(CLIENTS):
        parser.error(f"unknown clients: {', '.join(sorted(unknown))}")
    versions = [Version("old", asked.old_queue, asked.old_checkout), Version("new", asked.new_queue, asked.new_checkout)]
    commands = {(client, it): build_worker(client, it, is_debug=asked.smoke) for client in asked.only for it in versions}

    print("| client | workload | old | new | ratio |\n|---|---|---|---|---|")
    for client in asked.only:
        rounds = defaultdict[str, list[dict[str, float]]](list)
        for number in range(asked.rounds):
            for version in reversed(versions) if number % 2 else versions:
                rounds[version.name].append(measure(version, commands[client, version], is_smoke=asked.smoke))
        for workload in WORKLOADS:
            old, new = ([it[workload] for it in rounds[name]] for name in ("old", "new"))
            ratios = [after / before for before, after in zip(old, new, strict=True)]
            rates = f"{statistics.median(old):,.0f} | {statistics.median(new):,.0f}"
            ratio = f"{statistics.median(ratios):.2f} ({min(ratios):.2f}-{max(ratios):.2f})"
            print(f"| {client} | {workload} | {rates} | {ratio} |", flush=True)


if __name__ == "__main__":
    main()
