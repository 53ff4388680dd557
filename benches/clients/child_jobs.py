#!/usr/bin/env python3
"""Checks and measures child jobs and batches on a closed cluster of three voters. Exits with 1 if a check fails.

    benches/clients/child_jobs.py kills [--parents 100] [--children 100] [--worker-kills 20] [--leader-kills 5]
    benches/clients/child_jobs.py batches [--items 100000] [--cancel]

`kills` runs all parents and their children on one Python worker with two slots. Every parent must get its results in order,
every child must be added once, and jobs must be unfinished after every kill.

`batches` runs the same jobs three times, each on a new cluster: from `queue add --file`, as a batch, and as a batch whose
adder is killed midway. That adder starts again once all its jobs are completed, when the callback must still be waiting.
Every job must run once, every row must have its job's result, and the callback must run once, after all jobs.
The time lasts from the start of the adder to the last completion, or to the callback's claim. The memory is the largest
increase of a voter's resident size. With `--cancel`, it cancels a batch instead, while another client adds jobs.
"""

import argparse
import http.client
import json
import queue
import random
import re
import signal
import ssl
import statistics
import subprocess
import sys
import threading
import time
import uuid
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any

from cluster import HERE, PORT, Cluster, Line, Program, poll, wait_until

UNFINISHED = "/work/count?state=scheduled,pending,claimed,running"
#: The connections that claim and complete jobs, and the jobs per request.
WORKERS, CLAIM_MAX = 4, 500
#: The deadline of each long wait, s.
TIMEOUT = 1200
CALLBACK = {"work_id": "callback", "queue": "callbacks", "depends_on": ["batch"], "on_dependency_failure": "run"}


class ClosedCluster(Cluster):
    """A closed cluster that also reports its memory."""

    def __init__(self) -> None:
        super().__init__(is_closed=True)

    def start_client(self, words: list[str], lines: queue.SimpleQueue[Line]) -> Program:
        """Start a client of this cluster."""
        return Program(words, lines, **self.variables)

    def megabytes(self, field: str) -> list[float]:
        """Return a field of each voter's /proc/PID/status."""
        statuses = (Path(f"/proc/{pid}/status").read_text() for pid in self.pids())
        return [int(re.findall(rf"{field}:\s*(\d+)", it)[0]) * 1024 / 1e6 for it in statuses]

    @contextmanager
    def adder(self, file: Path, *flags: str) -> Iterator[subprocess.Popen[bytes]]:
        """Run `queue add --file`, at most until the end of the block."""
        words = [self.program, "add", "items", "--file", str(file), "--timeout", "2m", *flags]
        environment = self.operator_environment | {"QUEUE_ACCESS_TOKEN": self.token}
        with subprocess.Popen(words, env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL) as process:
            try:
                yield process
            finally:
                process.kill()

    def add_file(self, file: Path, *flags: str) -> None:
        """Run `queue add --file` to its end."""
        with self.adder(file, *flags) as process:
            if code := process.wait(TIMEOUT):
                raise SystemExit(f"queue add has exited with {code}")


class Connection:
    """A persistent connection to the leader. `Cluster.call` pays for a TLS handshake in every call."""

    def __init__(self, cluster: Cluster) -> None:
        port, trust = PORT + wait_until(cluster.leader, "no leader"), ssl.create_default_context(cafile=cluster.authority)
        self._http = http.client.HTTPSConnection("127.0.0.1", port, timeout=60, context=trust)
        self._headers = {"Authorization": f"Bearer {cluster.token}"}

    def call(self, path: str, body: Any = None) -> Any:
        """Return a response, or `None` for 404. Other errors are retried for a minute."""
        text, deadline = body and json.dumps(body), time.monotonic() + 60
        while True:
            try:
                self._http.request("POST" if body else "GET", path, text, self._headers)
                status, detail = (response := self._http.getresponse()).status, response.read()
                if status < 300 or status == 404:
                    return json.loads(detail) if status < 300 else None
            except (OSError, http.client.HTTPException) as error:
                detail = repr(error).encode()
                self.close()
            if time.monotonic() > deadline:
                raise SystemExit(f"{path}: {detail.decode()}")
            time.sleep(0.1)

    def claim(self, name: str, wait_ms: int) -> Any:
        """Return the next jobs of a queue."""
        fields = {"queues": [name], "max": CLAIM_MAX, "wait_ms": wait_ms, "lease_ms": TIMEOUT * 1000}
        return self.call("/work/claim_batch", {"node_id": "bench", "request_id": uuid.uuid4().hex, **fields})["items"]

    def counts(self) -> dict[str, int]:
        """Return the batch's counts, which are 0 before it exists."""
        return defaultdict(int, (self.call("/work/get/batch") or {}).get("children", {}))

    def close(self) -> None:
        """Close the socket. A later call opens another."""
        self._http.close()


def kills(asked: argparse.Namespace) -> Iterator[str]:
    """Print the result of `kills`, and yield its problems."""
    victims = ["worker"] * asked.worker_kills + ["leader"] * asked.leader_kills
    random.shuffle(victims)
    lines, words = queue.SimpleQueue[Line](), [sys.executable, str(HERE / "children_worker.py")]
    ids, parents, runs = defaultdict[tuple[str, str], set[str]](set), set[str](), 0

    def progress() -> float:
        """Return how far the jobs are, from 0 to 1. The parents' first runs count as a fifth, so that kills hit them too."""
        nonlocal runs
        with suppress(queue.Empty):
            while kind_and_job := lines.get_nowait().words:
                if kind_and_job[0] == "parent":
                    parents.add(kind_and_job[1])
                else:
                    ids[kind_and_job[1], kind_and_job[2]].add(kind_and_job[3])
                    runs += 1
        return float((len(parents) + 4 * len(ids) / asked.children) / (5 * asked.parents))

    def advance(goal: float) -> None:
        """Wait for new progress, up to the goal. Only a stall times out, so that a debug build can finish too."""
        while (before := progress()) < 1:
            wait_until(lambda before=before: progress() > before, f"the jobs advance beyond {before:.1%}")
            if progress() >= goal:
                return

    with ClosedCluster() as cluster:
        job = {"work_type": "parent", "payload": {"children": asked.children}, "lease_ms": 5000}
        cluster.call("POST", "/work/add_batch", {"items": [job | {"work_id": f"parent-{it}"} for it in range(asked.parents)]})
        begun, worker = time.monotonic(), cluster.start_client(words, lines)
        try:
            for number, victim in enumerate(victims, 1):
                advance(0.9 * number / len(victims))
                if victim == "leader":
                    cluster.kill(leader := wait_until(cluster.leader, "no leader"))
                    wait_until(cluster.leader, "no new leader")
                    cluster.start(leader)
                else:
                    worker.end(signal.SIGKILL)
                    worker = cluster.start_client(words, lines)
                if not cluster.call("GET", UNFINISHED)["count"]:
                    yield f"no job was unfinished after kill {number}"
            advance(1)
            poll(lambda: time.sleep(1) or not cluster.call("GET", UNFINISHED)["count"], 180)
        except SystemExit:
            sys.stderr.writelines(worker.warnings[-10:])
            for log in cluster.folder.glob("*.log"):
                print(log.name, *log.read_text().splitlines()[-10:], sep="\n", file=sys.stderr)
            raise
        finally:
            worker.end(signal.SIGKILL)
        seconds, jobs = time.monotonic() - begun, list(cluster.jobs("default"))
    progress()
    correct = [it for it in jobs if it["work_id"] in parents and it.get("result") == asked.children]
    interrupted = [job for job in jobs for it in job["attempts"] if it.get("end") not in ("released", "completed")]
    print(f"{asked.worker_kills} workers and {asked.leader_kills} leaders were killed\n")
    print("| parents with results in order | children | children's runs | interrupted attempts | of parents | seconds |")
    print("|---|---|---|---|---|---|")
    of_parents = sum(it["work_id"] in parents for it in interrupted)
    print(f"| {len(correct)} | {len(jobs) - asked.parents} | {runs} | {len(interrupted)} | {of_parents} | {seconds:.0f} |")
    yield from (f"{it['work_id']} is {it['state']}: {it.get('error')}" for it in jobs if it["state"] != "completed")
    yield from (f"the child {key} was added as {sorted(it)}" for key, it in ids.items() if len(it) > 1)
    if (len(correct), len(jobs)) != (asked.parents, asked.parents * (1 + asked.children)):
        yield f"{len(correct)} parents have their results, and there are {len(jobs)} jobs"


@contextmanager
def workers(cluster: Cluster, done: list[int]) -> Iterator[list[Future[None]]]:
    """Complete jobs with their payloads as results, and append those to `done`."""
    stop = threading.Event()

    def work() -> None:
        with closing(Connection(cluster)) as connection:
            while not stop.is_set():
                if jobs := connection.claim("items", 200):
                    items = [{"work_id": it["work_id"], "token": it["token"], "result": it["payload"]} for it in jobs]
                    responses = connection.call("/work/complete_batch", {"items": items})["items"]
                    if error := next((it for it in responses if "code" in it), None):
                        raise SystemExit(f"a completion was rejected: {error}")
                    done.extend([it["payload"] for it in jobs])

    with ThreadPoolExecutor(WORKERS) as pool:
        futures = [pool.submit(work) for _ in range(WORKERS)]
        try:
            yield futures
        finally:
            stop.set()
            for future in futures:
                future.result()


def write_items(cluster: Cluster, items: int) -> Path:
    """Return a file of jobs whose payloads are their indexes."""
    with (path := cluster.folder / "items.jsonl").open("w") as file:
        file.writelines(f'{{"payload": {it}}}\n' for it in range(items))
    return path


def kill_adder(cluster: ClosedCluster, connection: Connection, file: Path, items: int) -> Iterator[str]:
    """Add half of the batch and its callback, and let those jobs finish."""
    with cluster.adder(file, "--batch", "batch") as adder:
        wait_until(lambda: connection.counts()["added"] >= items // 2 or adder.poll(), "half of the batch is added", TIMEOUT)
    connection.call("/work/add", CALLBACK)
    wait_until(lambda: not connection.counts()["unfinished"], "the added jobs finish", TIMEOUT)
    if not items // 2 <= (added := connection.counts()["added"]) < items:
        yield f"the adder ended after {added} items, not midway: try more --items"
    elif connection.claim("callbacks", 0):
        yield f"the callback ran after {added} items"


def check_batch(connection: Connection, items: int) -> Iterator[str]:
    """Check the result and the rows of a completed batch."""
    expected = {"total": items, "added": items, "unfinished": 0, "completed": items, "failed": 0, "cancelled": 0, "expired": 0}
    if not expected.items() <= ((batch := connection.call("/work/get/batch")).get("result") or {}).items():
        yield f"the batch is {batch['state']}, with the counts {batch['children']} and the result {batch.get('result')}"
    after, results = "", []
    while after is not None:
        page = connection.call(f"/work/children/batch?limit=1000{after}")
        results += [it["result"] for it in page["items"]]
        after = None if page["next"] is None else f"&after={page['next']}"
    if results != list(range(items)):
        yield f"of {len(results)} rows, {sum(index != it for index, it in enumerate(results))} lack their job's result"


def run_items(items: int, mode: str, problems: list[str]) -> float:
    """Print a row of `batches`, and return its seconds."""
    with ClosedCluster() as cluster, closing(Connection(cluster)) as connection:
        file, idle, done, callbacks = write_items(cluster, items), cluster.megabytes("VmRSS"), list[int](), []
        begun, cpu_before = time.monotonic(), cluster.processor_seconds()
        with workers(cluster, done) as running:
            if mode == "batch, adder killed":
                problems += kill_adder(cluster, connection, file, items)
            if mode == "no batch":
                cluster.add_file(file)
                wait_until(lambda: len(done) >= items or any(it.done() for it in running), "the jobs finish", TIMEOUT)
            else:
                cluster.add_file(file, "--batch", "batch")
                connection.call("/work/add", CALLBACK)
                while not (callbacks or any(it.done() for it in running) or time.monotonic() > begun + TIMEOUT):
                    callbacks = connection.claim("callbacks", 1000)
                problems += [f"{it} jobs are unfinished at the callback" for it in [connection.counts()["unfinished"]] if it]
            seconds, cpu = time.monotonic() - begun, cluster.processor_seconds() - cpu_before
        memory = max(peak - before for peak, before in zip(cluster.megabytes("VmHWM"), idle, strict=True))
        if sorted(done) != list(range(items)) or cluster.call("GET", UNFINISHED + "&queue=items")["count"]:
            problems.append(f"{mode}: {len(done)} completions of {len(set(done))} different jobs, or others are unfinished")
        if mode != "no batch":
            for job in callbacks:
                connection.call("/work/complete", {"work_id": job["work_id"], "token": job["token"]})
            if len(callbacks := callbacks + connection.claim("callbacks", 1000)) != 1:
                problems.append(f"{mode}: {len(callbacks)} callbacks ran")
            problems += check_batch(connection, items)
    numbers = f"{seconds:.1f} | {items / seconds:.0f} | {cpu / items * 1e6:.0f} | {memory:.0f}"
    print(f"| {mode} | {len(done)} | {len(callbacks)} | {numbers} |", flush=True)
    return seconds


def cancel(items: int) -> Iterator[str]:
    """Cancel a batch of which some jobs are leased, print how long that takes, and yield the problems."""
    with ClosedCluster() as cluster, closing(Connection(cluster)) as connection, closing(Connection(cluster)) as other:
        cluster.add_file(write_items(cluster, items), "--batch", "batch")
        connection.call("/work/add", CALLBACK)
        connection.claim("items", 0)

        def add() -> float:
            time.sleep(0.005)
            sent = time.monotonic()
            other.call("/work/add", {"work_id": uuid.uuid4().hex, "queue": "other"})
            return (time.monotonic() - sent) * 1000

        def cancel_all() -> float:
            begun = time.monotonic()
            connection.call("/work/cancel", {"work_id": "batch"})
            wait_until(lambda: not connection.counts()["unfinished"], "all children are cancelled", TIMEOUT)
            return time.monotonic() - begun

        before = [add() for _ in range(200)]
        with ThreadPoolExecutor(1) as pool:
            cancelling, meanwhile = pool.submit(cancel_all), [add()]
            while not cancelling.done():
                meanwhile.append(add())
        print(f"{connection.counts()['cancelled']} children were cancelled in {cancelling.result():.2f} s\n")
        print("| other adds | count | median ms | p99 ms | longest ms |\n|---|---|---|---|---|")
        for name, times in (("before", sorted(before)), ("meanwhile", sorted(meanwhile))):
            p99 = times[len(times) * 99 // 100]
            print(f"| {name} | {len(times)} | {statistics.median(times):.1f} | {p99:.1f} | {times[-1]:.1f} |")
        if connection.counts()["cancelled"] != items or connection.claim("items", 0):
            yield f"not all children are cancelled: {dict(connection.counts())}"
        if len(callbacks := connection.claim("callbacks", 10_000)) != 1:
            yield f"{len(callbacks)} callbacks ran"


def batches(asked: argparse.Namespace) -> Iterator[str]:
    """Print the result of `batches`, and yield its problems."""
    if asked.cancel:
        yield from cancel(asked.items)
        return
    problems: list[str] = []
    print("| run | completions | callbacks | seconds | jobs per second | servers' CPU per job, µs | peak MB above idle |")
    print("|---|---|---|---|---|---|---|")
    plain, batch, _ = (run_items(asked.items, it, problems) for it in ("no batch", "batch", "batch, adder killed"))
    print(f"\nA batch has {plain / batch:.2f} of the throughput of the same jobs without a batch.")
    yield from problems


def main() -> int:
    """Run one part, and print its problems."""
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parts = options.add_subparsers(dest="part", required=True)
    part = parts.add_parser("kills")
    for flag, default in (("--parents", 100), ("--children", 100), ("--worker-kills", 20), ("--leader-kills", 5)):
        part.add_argument(flag, type=int, default=default)
    part = parts.add_parser("batches")
    part.add_argument("--items", type=int, default=100_000)
    part.add_argument("--cancel", action="store_true")
    asked = options.parse_args()
    problems = list(kills(asked) if asked.part == "kills" else batches(asked))
    for problem in problems[:10]:
        print(problem, file=sys.stderr)
    return int(bool(problems))


if __name__ == "__main__":
    sys.exit(main())
