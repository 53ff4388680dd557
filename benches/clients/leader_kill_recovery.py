#!/usr/bin/env python3
"""Kills the leader again and again while every client adds jobs and works on them, and checks that no client suffers.

    benches/clients/leader_kill_recovery.py [--kills 20] [--clients python,python-async,typescript,rust,go] [--closed]

Three voters. Each client has 50 workers: five processes that work on ten jobs at a time, half a second each. Another process
adds 80 jobs a second. The leader gets `kill -9` and starts again a second later. Exits with 1 unless all of this holds:

- Every acknowledged job is completed, and the queue has no other job.
- No call of a client failed, and no worker wrote a warning.
- All worker processes live, and all 50 slots still work.

`repeated` counts attempts after a job's first one. They are allowed, but each means that a lease was lost. `longest pause` is
the longest time without a completed job while leaders are killed, by the queue's own clock.
"""

import argparse
import queue
import sys
import time
from collections import Counter
from functools import partial
from itertools import pairwise
from typing import Any

from cluster import CLIENTS, Cluster, Line, Program, command, poll, wait_until

#: The processes of each client, and how many jobs they have at a time together.
PROCESSES, PLACES = 5, 50
#: How long a job takes, s; and one of the last, which show that all slots work.
LASTS, LAST_LASTS = 0.5, 1.0


class Crew:
    """The processes of one client, and what they have said."""

    def __init__(self, client: str, cluster: Cluster) -> None:
        self.client, self.lines = client, queue.SimpleQueue[Line]()
        words = [*command(client), "work", client, str(PLACES // PROCESSES)]
        self.workers = [Program(words, self.lines, **cluster.variables) for _ in range(PROCESSES)]
        self.adder = Program([*command(client), "add", client, str(LASTS)], self.lines, **cluster.variables)
        self.added: set[str] = set()
        self.faults: list[str] = []
        #: How many jobs each worker has now, and the most that it had since the last look.
        self._has: Counter[Program] = Counter()
        self._most: Counter[Program] = Counter()

    def read(self) -> None:
        """Take note of what was said."""
        while not self.lines.empty():
            _, program, (said, *words) = self.lines.get()
            if said == "added":
                self.added.add(words[0])
            elif said == "failed":
                self.faults.append(f"a call failed: {' '.join(words)}")
            else:
                self._has[program] += 1 if said == "begun" else -1
                self._most[program] = max(self._most[program], self._has[program])

    def places(self) -> int:
        """Return how many jobs the workers had at once, each at its best since `forget`."""
        self.read()
        return sum(self._most.values())

    def have(self, places: int) -> bool:
        """Return whether at least this many slots work."""
        return self.places() >= places

    def forget(self) -> None:
        """Begin to count slots anew."""
        self.read()
        self._most.clear()

    def end(self) -> None:
        """End the workers, and note what is wrong with them."""
        for worker in self.workers:
            if (status := worker.process.poll()) is not None:
                self.faults.append(f"a worker has ended with {status}")
            elif status := worker.end():
                self.faults.append(f"a worker ended with {status} on SIGTERM")
        for program in (*self.workers, self.adder):
            self.faults += [f"warning: {line.strip()}" for line in program.warnings]


def finish(crew: Crew, cluster: Cluster) -> int:
    """Wait until the client's jobs are done, then return how many more its workers take at once."""
    unfinished = f"/work/count?queue={crew.client}&state=scheduled,blocked,pending,claimed,running"

    def all_ended() -> bool:
        return not cluster.call("GET", unfinished)["count"]

    crew.adder.end()
    crew.read()
    if not poll(all_ended, 90):
        crew.faults.append(f"{cluster.call('GET', unfinished)['count']} jobs have not ended 90 s after the last was added")
    crew.forget()
    last = [f"{crew.client}-last-{n}" for n in range(3 * PLACES)]
    items = [{"work_id": job, "queue": crew.client, "payload": LAST_LASTS} for job in last]
    cluster.call("POST", "/work/add_batch", {"items": items})
    crew.added.update(last)
    poll(all_ended, 60)
    return crew.places()


def check(crew: Crew, jobs: list[dict[str, Any]]) -> None:
    """Note each job that the queue's books do not have as the client does."""
    states = {job["work_id"]: job["state"] for job in jobs}
    for job in crew.added - states.keys():
        crew.faults.append(f"job {job} was acknowledged, and the queue has none")
    for job in states.keys() - crew.added:
        crew.faults.append(f"job {job} is in the queue, and was never acknowledged")
    crew.faults += [f"a job is {state}" for state in states.values() if state != "completed"]
    crew.faults += ["a job has a result of another attempt" for job in jobs if job.get("result", "done") != "done"]


def longest_pause(ended_at: list[int], begun: float, ended: float) -> str:
    """Return the longest time between two of these, in words."""
    times = sorted([begun, *(at for at in ended_at if begun < at < ended), ended])
    return f"{max(later - earlier for earlier, later in pairwise(times)) / 1000:.2f} s"


def main() -> int:
    """Print a line for each client, then what is wrong."""
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--kills", type=int, default=20)
    options.add_argument("--clients", type=lambda names: names.split(","), default=CLIENTS)
    options.add_argument("--closed", action="store_true", help="require TLS and an access token")
    asked = options.parse_args()
    for client in asked.clients:
        command(client)  # which may have to be built
    with Cluster(is_closed=asked.closed) as cluster:
        crews = [Crew(client, cluster) for client in asked.clients]
        for crew in crews:
            wait_until(partial(crew.have, PLACES // 2), f"{crew.client}: its workers get no jobs")
        begun = time.time() * 1000
        cluster.kill_leaders(asked.kills)
        ended = time.time() * 1000
        print("| client | jobs | repeated | longest pause | places that work |\n|---|---|---|---|---|")
        ends: list[int] = []
        for crew in crews:
            places = finish(crew, cluster)
            jobs = list(cluster.jobs(crew.client))
            check(crew, jobs)
            crew.end()
            if places < PLACES:
                crew.faults.append(f"{PLACES - places} of {PLACES} places get no jobs")
            repeated = sum(len(job["attempts"]) - 1 for job in jobs if job["attempts"])
            ends += (its := [job["ended_at_ms"] for job in jobs if "ended_at_ms" in job])
            print(f"| {crew.client} | {len(jobs):,} | {repeated} | {longest_pause(its, begun, ended)} | {places} |", flush=True)
        print(f"| all together | {len(ends):,} | | {longest_pause(ends, begun, ended)} | |")
    for crew in crews:
        for fault, count in Counter(crew.faults).most_common(10):
            print(f"{crew.client}: {fault}{f' ({count} times)' if count > 1 else ''}", file=sys.stderr)
    return int(any(crew.faults for crew in crews))


if __name__ == "__main__":
    sys.exit(main())
