#!/usr/bin/env python3
"""Measures searching and erasing in a large archive, on three voters. It requires Linux.

    [QUEUE_BIN=PATH] benches/archive_search_and_erase.py [JOBS… [100000 1000000]] [--rate 5000]

Each size gets its own cluster, which completes that many jobs of 100 shares and archives them after the shortest retention, five
minutes. The clusters are filled at the same time, and measured in turn. Each row has a command's median time, the most memory that
one voter had meanwhile, and the latency of 200 adds per second. Exits with 1 if a count is wrong, or an archive drops a job.
"""

import argparse
import http.client
import itertools
import json
import multiprocessing
import os
import re
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from multiprocessing.synchronize import Barrier, Lock
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parent / "clients"))

from cluster import PORT, VOTERS, Cluster, built, wait_until

SHARES = 100
QUEUE = "documents"
BATCH = 1000
RETENTION_SECONDS = 300
ADDS_PER_SECOND, ADDERS = 200, 8
#: A quick command is repeated for this long, so that enough adds overlap with it.
MEASURED_SECONDS = 10
#: The most shares that are discarded, one in each run.
DISCARDS_MAX = 10
COMMAND_SECONDS_MAX = 1800


def queue(address: str, *words: str) -> str:
    """Return what a command prints."""
    program = built("--package", "quorate", variable="QUEUE_BIN")
    environment = os.environ | {"QUEUE_ADDR": address, "QUEUE_TIMEOUT": "10m"}
    return subprocess.check_output([program, *words], env=environment, text=True, timeout=COMMAND_SECONDS_MAX)


def addresses(cluster: Cluster) -> list[str]:
    return cluster.address.split(",")


def expect(what: str, found: Any, expected: Any) -> None:
    if found != expected:
        raise SystemExit(f"{what}: expected {expected}, found {found}")


def fill(cluster: Cluster, jobs: int, rate: int) -> None:
    """Complete the jobs at this rate. They leave the state at the same rate, which the archives must keep up with."""
    cluster.call("PUT", "/retention", {"retention_ms": RETENTION_SECONDS * 1000})
    begun = time.monotonic()
    for first in range(0, jobs, BATCH):
        time.sleep(max(0, begun + first / rate - time.monotonic()))
        items = [
            {"work_id": f"job-{number}", "queue": QUEUE, "share": f"s{number % SHARES}", "payload": f"{number:0126}"}
            for number in range(first, first + BATCH)
        ]
        cluster.call("POST", "/work/add_batch", {"items": items})

        claim = {"node_id": "filler", "queues": [QUEUE], "max": BATCH, "lease_ms": "5m", "request_id": f"claim-{first}"}
        claimed = cluster.call("POST", "/work/claim_batch", claim)["items"]
        expect("claimed jobs", len(claimed), BATCH)
        results = [{"work_id": job["work_id"], "token": job["token"], "result": {"pages": 3}} for job in claimed]
        cluster.call("POST", "/work/complete_batch", {"items": results})


def await_archives(cluster: Cluster, jobs: int) -> None:
    def are_full() -> bool:
        time.sleep(1)
        archives = [json.loads(queue(address, "status", "-o", "json"))["archive"] for address in addresses(cluster)]
        expect("dropped jobs (try a lower --rate)", [archive["dropped"] for archive in archives], [0] * len(VOTERS))
        return all(archive["jobs"] == jobs for archive in archives)

    wait_until(are_full, "the archives have all jobs", 2 * RETENTION_SECONDS)
    expect("jobs in the state", int(queue(cluster.address, "count", QUEUE)), 0)


@contextmanager
def adding(cluster: Cluster) -> Iterator[list[float]]:
    """Add jobs during the `with` block, and collect the latencies, ms. Each counts from when its add was due."""
    latencies: list[float] = []
    is_over = threading.Event()
    begun = time.monotonic()

    def add(adder: int) -> None:
        connection = http.client.HTTPConnection(addresses(cluster)[0].removeprefix("http://"), timeout=60)
        for number in itertools.count(adder, ADDERS):
            due = begun + number / ADDS_PER_SECOND
            if is_over.wait(due - time.monotonic()) and due > ended:
                break
            connection.request("POST", "/work/add", b'{"queue": "probe", "payload": 1}')
            response = connection.getresponse()
            expect(f"the status of {response.read()!r}", response.status in (200, 201), True)
            latencies.append((time.monotonic() - due) * 1000)
        connection.close()

    with ThreadPoolExecutor(ADDERS) as pool:
        adders = [pool.submit(add, adder) for adder in range(ADDERS)]
        try:
            yield latencies
        finally:
            ended = time.monotonic()
            is_over.set()
    for adder in adders:
        adder.result()


def peak_megabytes(pid: int) -> int:
    return int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) // 1024


def measure(cluster: Cluster, name: str, command: Callable[[int], object], runs_max: int = sys.maxsize) -> int:
    """Repeat a command, which gets the number of its run, and print its row. Return the number of runs."""
    for pid in cluster.pids():
        # Resets the peak to the current memory (proc_pid_clear_refs(5)).
        Path(f"/proc/{pid}/clear_refs").write_text("5")

    seconds: list[float] = []
    with adding(cluster) as latencies:
        while len(seconds) < runs_max and sum(seconds) < MEASURED_SECONDS:
            begun = time.monotonic()
            command(len(seconds))
            seconds.append(time.monotonic() - begun)

    latencies.sort()
    p99 = latencies[len(latencies) * 99 // 100]
    memory = max(map(peak_megabytes, cluster.pids()))
    times = f"{len(seconds):5} {statistics.median(seconds):9.2f} {max(seconds):9.2f}"
    print(f"{name:24} {times} {memory:8} {len(latencies):7} {p99:8.1f} {latencies[-1]:8.1f}", flush=True)
    return len(seconds)


def count(address: str, *conditions: str) -> int:
    return int(queue(address, "count", QUEUE, "--archived", *conditions))


def measure_all(cluster: Cluster, jobs: int) -> None:
    per_share = jobs // SHARES

    def list_share(run: int, *options: str) -> int:
        share = f"s{run % SHARES}"
        lines = queue(cluster.address, "list", QUEUE, "--archived", "--share", share, "-o", "jsonl", *options).splitlines()
        listed = [json.loads(line) for line in lines]
        expect("listed shares", {job["share"] for job in listed}, {share})
        return len({job["work_id"] for job in listed})

    def discard(run: int) -> None:
        printed = queue(cluster.address, "discard", "--share", f"s{run}", "--state", "any", "--all")
        expect("discarded jobs", int(printed), per_share)

    print(f"\n{f'{jobs:,} archived jobs':24}  runs  median s longest s  peak MB    adds   p99 ms   max ms")
    measure(cluster, "only adds", lambda _: time.sleep(MEASURED_SECONDS))
    measure(cluster, "list: a share's page", lambda run: expect("listed jobs", list_share(run), min(per_share, 100)))
    measure(cluster, "list: a whole share", lambda run: expect("listed jobs", list_share(run, "--all"), per_share))
    measure(cluster, "count", lambda _: expect("counted jobs", count(cluster.address), jobs))
    discarded = measure(cluster, "discard: a share", discard, DISCARDS_MAX)
    measure(cluster, "compact: three voters", lambda _: queue(cluster.address, "compact"), 1)

    for address in addresses(cluster):
        expect(f"jobs at {address}", count(address), jobs - discarded * per_share)
        expect(f"jobs of a discarded share at {address}", count(address, "--share", "s0"), 0)
        expect(f"jobs of another share at {address}", count(address, "--share", f"s{SHARES - 1}"), per_share)


def run_cluster(index: int, jobs: int, rate: int, filled: Barrier, turn: Lock) -> None:
    # A full archive would drop its oldest jobs.
    os.environ["QUEUE_ARCHIVE_MAX_JOBS"] = str(2 * jobs)
    try:
        # The turn lasts until the cluster's files are deleted, which stalls the disk.
        with ExitStack() as held, Cluster(base_port=PORT + 10 * index) as cluster:
            fill(cluster, jobs, rate)
            await_archives(cluster, jobs)
            filled.wait()
            held.enter_context(turn)
            measure_all(cluster, jobs)
    except BaseException:
        filled.abort()
        raise


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("sizes", metavar="JOBS", type=int, nargs="*", default=[100_000, 1_000_000])
    parser.add_argument("--rate", type=int, default=5000, help="jobs per second that fill each cluster")
    arguments = parser.parse_args()
    if any(jobs <= 0 or jobs % BATCH for jobs in arguments.sizes):
        parser.error(f"JOBS must be a multiple of {BATCH}")

    built("--package", "quorate", variable="QUEUE_BIN")
    context = multiprocessing.get_context("fork")
    filled, turn = context.Barrier(len(arguments.sizes)), context.Lock()
    processes = [
        context.Process(target=run_cluster, args=(index, jobs, arguments.rate, filled, turn), daemon=True)
        for index, jobs in enumerate(arguments.sizes)
    ]
    for process in processes:
        process.start()
    for process in processes:
        process.join()
    sys.exit(any(process.exitcode for process in processes))


if __name__ == "__main__":
    main()
