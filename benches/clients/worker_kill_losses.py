#!/usr/bin/env python3
"""Kills a worker again and again among short jobs with one attempt, and counts the jobs that ran twice, or failed unrun.

    benches/clients/worker_kill_losses.py [--kills 20] [--jobs 2000] [--places 4] [--clients python,python-async,typescript,rust,go] [--closed]

Three voters, and one worker at a time. It gets `kill -9` at even steps, and another starts. Each client has two rows:

- `process`: only the worker's process is killed, as by a crash or when memory runs out. Python's heartbeat process lives on.
  It has a session of its own, so killing the worker's process group does the same.
- `all`: the process group and every process below it are killed, as when a container or its machine ends.

A job has run if its function has said `begun`. Exits with 1 if a job ran twice, or if more jobs failed without having run than
one for each place and kill.
"""

import argparse
import os
import queue
import random
import signal
import sys
import time
from collections import Counter
from contextlib import suppress

from cluster import CLIENTS, Cluster, Line, Program, below, command, wait_until

#: How long a job takes, s: workers would prefetch such jobs.
LASTS = 0.0002
#: The lease, s. The jobs of a worker that the servers don't miss wait that long. Workers don't prefetch with shorter leases.
LEASE = 5
#: The most jobs of one call.
BATCH = 1000


def kill(worker: Program, what: str) -> None:
    """Kill a worker, and with `all` whatever it has started."""
    if what == "all":
        # The others go first, so that none of them hears of the worker's end.
        os.killpg(worker.process.pid, signal.SIGSTOP)
        for process in below(worker.process.pid):
            with suppress(ProcessLookupError):
                os.kill(process, signal.SIGKILL)
        os.killpg(worker.process.pid, signal.SIGKILL)
    worker.end(signal.SIGKILL)


def measure(cluster: Cluster, client: str, what: str, asked: argparse.Namespace) -> tuple[int, int, int]:
    """Return how many jobs ran twice, how many failed without having run, and how many failed after they had begun."""
    name, lines, begun = f"{client}-{what}", queue.SimpleQueue[Line](), Counter[str]()
    jobs = [{"queue": name, "payload": LASTS, "max_attempts": 1} for _ in range(asked.jobs)]
    for at in range(0, len(jobs), BATCH):
        cluster.call("POST", "/work/add_batch", {"items": jobs[at : at + BATCH]})

    def start() -> Program:
        return Program([*command(client), "work", name, str(asked.places), str(LEASE)], lines, **cluster.variables)

    def count(states: str) -> int:
        return int(cluster.call("GET", f"/work/count?queue={name}&state={states}")["count"])

    def hear(within: float) -> bool:
        with suppress(queue.Empty):
            said, job, *_ = lines.get(timeout=within).words
            begun.update([job] * (said == "begun"))
            return True
        return False

    for number in range(asked.kills):
        # The jobs that are left are spread over the kills that are left.
        goal = begun.total() + max(count("pending") // (asked.kills - number + 1), 1)
        worker = start()
        while begun.total() < goal:
            if not hear(60):
                raise SystemExit(f"{name}: no job begins after {number} kills, and {count('failed')} jobs have failed")
        time.sleep(random.random() * 0.002)  # Any moment, not only the beginning of a job.
        kill(worker, what)
        while hear(0):
            pass
    worker = start()
    wait_until(lambda: count("completed,failed") == asked.jobs, f"{name}: the jobs don't end", 120)
    worker.end()
    while hear(0):
        pass
    failed = {job["work_id"] for job in cluster.jobs(name) if job["state"] == "failed"}
    return sum(times > 1 for times in begun.values()), len(failed - begun.keys()), len(failed & begun.keys())


def main() -> int:
    """Print two lines for each client."""
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--kills", type=int, default=20)
    options.add_argument("--jobs", type=int, default=2000)
    options.add_argument("--places", type=int, default=4)
    options.add_argument("--clients", type=lambda names: names.split(","), default=CLIENTS)
    options.add_argument("--closed", action="store_true", help="require TLS and an access token")
    asked = options.parse_args()
    for client in asked.clients:
        command(client)  # which may have to be built
    print("| client | killed | ran twice | failed without having run | failed after they began |\n|---|---|---|---|---|")
    is_wrong = False
    with Cluster(is_closed=asked.closed) as cluster:
        for client in asked.clients:
            for what in ("process", "all"):
                twice, unrun, begun = measure(cluster, client, what, asked)
                print(f"| {client} | {what} | {twice} | {unrun} | {begun} |", flush=True)
                is_wrong |= twice > 0 or unrun > asked.places * asked.kills
    return int(is_wrong)


if __name__ == "__main__":
    sys.exit(main())
