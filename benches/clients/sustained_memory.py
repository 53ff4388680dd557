#!/usr/bin/env python3
"""Runs jobs with small results at a steady rate, in real time, on three servers that each have a memory limit.

Prints a row each minute. Fails if a request is rejected, the load falls behind, or the peak memory of the last five
minutes exceeds that of the five before by 5 %. Run it as root, because it creates a control group for each server.
"""

import argparse
import http.client
import json
import os
import re
import threading
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from cluster import VOTERS, Cluster

#: Producers, and as many workers.
CALLERS = 2
BATCH = 250
IS_CGROUP_V1 = Path("/sys/fs/cgroup/memory").is_dir()
GROUPS = {it: Path("/sys/fs/cgroup", "memory" * IS_CGROUP_V1, f"quorate-{os.getpid()}-{it}") for it in VOTERS}


class LimitedCluster(Cluster):
    """Runs each server in its control group."""

    def command(self, voter: int) -> list[str]:
        """Return the command that joins the group, and then runs the voter."""
        return ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(GROUPS[voter] / "cgroup.procs"), *super().command(voter)]


class Caller:
    """One connection, with counts of its completed jobs and its errors."""

    def __init__(self, cluster: Cluster) -> None:
        address = cluster.address.split(",")[0].removeprefix("http://")
        self.connection = http.client.HTTPConnection(address, timeout=60)
        self.errors: Counter[str] = Counter()
        self.completed = 0

    def call(self, method: str, path: str, body: object = None) -> dict[str, Any]:
        """Send a request once. After an error, return an empty response."""
        try:
            self.connection.request(method, path, None if body is None else json.dumps(body).encode())
            response = self.connection.getresponse()
            value: dict[str, Any] = json.load(response)
            if response.status == 200:
                return value
            self.errors[value["code"]] += 1
        except (OSError, http.client.HTTPException) as error:
            self.errors[type(error).__name__] += 1
            self.connection.close()
        time.sleep(0.1)
        return {}

    def produce(self, rate: float) -> None:
        """Add this many jobs per second."""
        due = time.monotonic()
        while True:
            self.call("POST", "/work/add_batch", {"items": [{"payload": "x" * 126}] * BATCH})
            due += BATCH / rate
            time.sleep(max(0, due - time.monotonic()))

    def work(self, name: str) -> None:
        """Claim jobs and complete them."""
        while True:
            claimed = self.call("POST", "/work/claim_batch", {"node_id": name, "max": 4 * BATCH, "wait_ms": 1000})
            items = [
                {"work_id": job["work_id"], "token": job["token"], "result": {"ok": True}}
                for job in claimed.get("items", [])
            ]
            if items and self.call("POST", "/work/complete_batch", {"items": items}):
                self.completed += len(items)


def memory_mib(group: Path) -> int:
    """Return the anonymous memory of a server."""
    if not (pids := (group / "cgroup.procs").read_text().split()):
        raise SystemExit(f"the server in {group.name} has died")
    return int(re.findall(r"RssAnon:\s+(\d+)", Path(f"/proc/{pids[0]}/status").read_text())[0]) >> 10


def measure(cluster: Cluster, rate: int, minutes: int) -> None:
    """Run the load, and end the program if the cluster doesn't sustain it."""
    callers = [Caller(cluster) for _ in range(2 * CALLERS)]
    for number in range(CALLERS):
        threading.Thread(target=callers[2 * number].produce, args=[rate / CALLERS], daemon=True).start()
        threading.Thread(target=callers[2 * number + 1].work, args=[f"w{number}"], daemon=True).start()
    began, peaks = time.monotonic(), list[int]()
    for minute in range(1, minutes + 1):
        peaks.append(0)
        while time.monotonic() < began + 60 * minute:
            peaks[-1] = max(peaks[-1], *map(memory_mib, GROUPS.values()))
            time.sleep(0.25)
        completed = sum(it.completed for it in callers)
        errors = dict(sum((it.errors for it in callers), Counter()))
        ids = Caller(cluster).call("GET", "/retention").get("tombstones")
        print(f"minute {minute}: {completed} jobs, {ids} tombstones, {peaks[-1]} MiB, errors {errors}", flush=True)
    if errors or completed < 0.99 * rate * 60 * minutes:
        raise SystemExit("the cluster didn't sustain the rate")
    if max(peaks[-5:]) > 1.05 * max(peaks[-10:-5], default=0):
        raise SystemExit("the memory still grows")


def main() -> None:
    """Read the options, and start the servers."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--mib", type=int, default=1024, help="the memory limit of each server")
    parser.add_argument("--rate", type=int, default=5000, help="jobs per second")
    parser.add_argument("--retention", default="5m", help="as for `queue retention`")
    parser.add_argument("--minutes", type=int, default=30, help="the length of the run")
    options = parser.parse_args()
    with ExitStack() as stack:
        for group in GROUPS.values():
            group.mkdir()
            stack.callback(group.rmdir)
            (group / ("memory.limit_in_bytes" if IS_CGROUP_V1 else "memory.max")).write_text(str(options.mib << 20))
        cluster = stack.enter_context(LimitedCluster())
        if not (operator := Caller(cluster)).call("PUT", "/retention", {"retention_ms": options.retention}):
            raise SystemExit(f"can't set the retention: {', '.join(operator.errors)}")
        measure(cluster, options.rate, options.minutes)


main()
