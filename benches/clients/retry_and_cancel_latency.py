#!/usr/bin/env python3
"""How long a job waits for another worker when its own is killed, and how long until a function hears of a cancel.

    benches/clients/retry_and_cancel_latency.py [--times 20] [--lease SECONDS] [--clients python,python-async,typescript,rust,queue-worker]

Three voters, and two worker processes of a client or of `queue worker`. Takeover: from `kill -9` of the worker that has a job until
the function of the other one begins with it. Cancel: from the call that cancels a job until its function knows. Without --lease,
each worker asks for its default lease. Exits with 1 when an attempt isn't counted, or a function is never told.
"""

import argparse
import queue
import random
import signal
import statistics
import time
import uuid

from cluster import CLIENTS, Cluster, Line, Program, built, command

#: How long a job takes when nothing happens to it, s: longer than any lease here.
LASTS = 90
#: How long one takes that shows a worker's readiness, s: workers prefetch shorter jobs.
MOMENT = 0.05
#: The name of `queue worker` among the clients.
QUEUE_WORKER = "queue-worker"
#: What `queue worker` runs: the same as `work` in `worker.py`. It waits with `tail`, so that it ends soon after a killed worker.
SCRIPT = """
trap 'echo told "$QUEUE_WORK_ID" SIGTERM; exit 1' TERM
lasts=$(cat)
echo begun "$QUEUE_WORK_ID" "$QUEUE_ATTEMPT"
if [ "$QUEUE_ATTEMPT" = 1 ]; then timeout --foreground "$lasts" tail --pid=$PPID -f /dev/null & wait; fi
echo ended "$QUEUE_WORK_ID"
"""


def worker_command(client: str, lease: str) -> list[str]:
    """Return how to run a new worker with one place, for the queue that has the client's name."""
    if client != QUEUE_WORKER:
        return [*command(client), "work", client, "1", *([lease] if lease else [])]
    options = ["--worker", uuid.uuid4().hex, *(["--lease", f"{float(lease) * 1000:.0f}ms"] if lease else [])]
    return [built("--package", "quorate", variable="QUEUE_BIN"), "worker", client, *options, "--", "sh", "-c", SCRIPT]


class Workers:
    """The workers of one client, each with one place, and their jobs."""

    def __init__(self, client: str, lease: str, cluster: Cluster) -> None:
        self._client, self._lease, self._cluster = client, lease, cluster
        self._lines: queue.SimpleQueue[Line] = queue.SimpleQueue()

    def start(self) -> Program:
        """Start a worker while no other one is idle; it has done a job then, and waits for the next."""
        worker = Program(worker_command(self._client, self._lease), self._lines, QUEUE_ADDR=self._cluster.address)
        self.hear("ended", self.add(MOMENT))
        time.sleep(0.3)
        return worker

    def add(self, lasts: float) -> str:
        """Add a job, and return its id."""
        return str(self._cluster.call("POST", "/work/add", {"queue": self._client, "payload": lasts})["work_id"])

    def hear(self, said: str, job: str) -> Line:
        """Wait until a function says this of a job."""
        while True:
            try:
                line = self._lines.get(timeout=LASTS)
            except queue.Empty:
                raise SystemExit(f"{self._client}: no function has {said} a job within {LASTS} s") from None
            if line.words[:2] == [said, job]:
                return line
            if line.words[0] == "told":
                raise SystemExit(f"{self._client}: a worker that lives has lost its job: {line.words[2]}")

    def take_over(self, idle: Program) -> tuple[float, Program]:
        """Kill the only worker while it has a job; return how long the job was with nobody, and who has taken it."""
        job = self.add(LASTS)
        self.hear("begun", job)
        other = self.start()
        killed_at = time.monotonic()
        idle.end(signal.SIGKILL)
        begun = self.hear("begun", job)
        if begun.words[2] != "2":
            raise SystemExit(f"{self._client}: the second attempt is counted as {begun.words[2]}")
        self.hear("ended", job)
        return begun.at - killed_at, other

    def cancel(self) -> float:
        """Cancel a job that the only worker has; return how long its function did not know."""
        job = self.add(LASTS)
        self.hear("begun", job)
        time.sleep(random.random())  # heartbeats come at times of their own
        cancelled_at = time.monotonic()
        self._cluster.call("POST", "/work/cancel", {"work_id": job})
        return self.hear("told", job).at - cancelled_at


def words(times: list[float]) -> str:
    """Return the median and the longest of these."""
    return f"{statistics.median(times):.2f} / {max(times):.2f}"


def main() -> None:
    """Print a line for each client."""
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--times", type=int, default=20)
    options.add_argument("--lease", default="")
    options.add_argument("--clients", type=lambda names: names.split(","), default=(*CLIENTS, QUEUE_WORKER))
    asked = options.parse_args()
    for client in asked.clients:
        worker_command(client, asked.lease)  # which may have to be built
    print("| p50 / longest, s | takeover | cancel |\n|---|---|---|")
    with Cluster() as cluster:
        for client in asked.clients:
            workers = Workers(client, asked.lease, cluster)
            worker, takeovers = workers.start(), []
            for _ in range(asked.times):
                took, worker = workers.take_over(worker)
                takeovers.append(took)
            cancels = [workers.cancel() for _ in range(asked.times)]
            print(f"| {client} | {words(takeovers)} | {words(cancels)} |", flush=True)
            worker.end()


if __name__ == "__main__":
    main()
