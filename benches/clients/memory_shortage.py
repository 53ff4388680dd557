#!/usr/bin/env python3
"""Runs parents on one server with little memory, and checks that it drains. Exits with 1 if a case fails.

    benches/clients/memory_shortage.py [--parents 300] [--memory-mb 64] [--cases same,second,results]

One Python worker with two slots runs all parents and children.

- `same` and `second`: each parent saves two steps of 100 KB, and then gathers four rate-limited children. These are in the
  parents' queue, or in a queue that the worker lists last. The steps must cause a shortage, and every parent must complete.
- `results`: one parent gathers 1,000 results of 200 KB, with a limit of 120 MB. It must fail with an error that names the
  limit, and another queue's jobs must complete meanwhile and afterwards.
"""

import argparse
import os
import queue
import sys
import time

from cluster import Cluster, Line, Program

#: A case has stalled if no job completes for this long, s.
STALL = 90
CHILDREN, RATE = 4, 20


def work(queues: list[str]) -> None:
    """Be the worker. The children are in the last queue."""
    import quorate

    app = quorate.App()

    @app.task(type="child", queue=queues[-1], share="api")
    def child(size: int) -> str:
        return "r" * size

    @app.task(type="parent", queue=queues[0], workflow=True)
    def parent(value: int, children: int, result: int) -> int:
        job = quorate.current_job()
        for name in ("first", "second"):
            job.step(name, lambda: "v" * value)
        return sum(map(len, job.gather("all", [child.job(result) for _ in range(children)]).results()))

    app.run(queues=queues, concurrency=2)


def count(cluster: Cluster, query: str) -> int:
    """Return the number of jobs that match."""
    return int(cluster.call("GET", f"/work/count?{query}")["count"])


def runs_a_job(cluster: Cluster) -> bool:
    """Add and complete a job of another queue. Returns `False` if the server refuses that."""
    cluster.try_call("POST", "/work/add", {"queue": "other"})
    work = (cluster.try_call("POST", "/work/claim", {"node_id": "other", "queues": ["other"]}) or {}).get("work")
    end = work and {"work_id": work["work_id"], "token": work["token"]}
    return bool(end and cluster.try_call("POST", "/work/complete", end))


def run(case: str, parents: int) -> list[str]:
    """Run a case, print its row, and return its problems."""
    queues, is_large = ["parents"] + ["children"] * (case != "same"), case == "results"
    payload = {"value": 100_000, "children": CHILDREN, "result": 10}
    if is_large:
        parents, payload = 1, {"value": 1, "children": 1000, "result": 200_000}
    with Cluster(is_single=True) as cluster:
        cluster.call("PUT", f"/queues/{queues[-1]}", {"share_rate": 1000 if is_large else RATE})
        parent = {"queue": "parents", "work_type": "parent", "payload": payload}
        cluster.call("POST", "/work/add_batch", {"items": [parent] * parents})
        worker = Program([sys.executable, __file__, "work", *queues], queue.SimpleQueue[Line](), QUEUE_ADDR=cluster.address)
        begun = moved_at = served_at = time.monotonic()
        counts, was_short, longest = (parents, 0), False, 0.0
        try:
            while time.monotonic() - moved_at < STALL:
                time.sleep(0.5)
                now, unfinished = time.monotonic(), "state=scheduled,pending,claimed,running"
                was_short |= any(it["code"] == "memory_short" for it in cluster.call("GET", "/status")["troubles"])
                if (current := tuple(count(cluster, f"{unfinished}&work_type={it}") for it in ("parent", "child"))) != counts:
                    counts, moved_at = current, now
                longest = max(longest, now - served_at)
                if runs_a_job(cluster):
                    served_at = now
                    if counts == (0, 0):
                        break
            else:
                print(cluster.call("GET", "/status"), file=sys.stderr)
        finally:
            worker.end()
        errors = [it.get("error", "") for it in cluster.call("GET", "/work/list?state=failed&limit=1000")["items"]]
        print(f"| {case} | {parents} | {counts[0]} | {len(errors)} | {longest:.1f} | {now - begun:.0f} |", flush=True)
        checks = {
            f"stalled with {counts} parents and children: {worker.warnings[-5:]}": now == served_at and counts == (0, 0),
            "memory was never short": was_short,
            f"errors: {errors[:3]}": len(errors) == 1 and "memory" in errors[0] if is_large else not errors,
        }
        if is_large and errors:
            print(errors[0].splitlines()[0], file=sys.stderr)
    return [f"{case}: {problem}" for problem, is_met in checks.items() if not is_met]


def main() -> int:
    """Print a row for each case, and the problems."""
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--parents", type=int, default=300)
    options.add_argument("--memory-mb", type=int, default=64)
    options.add_argument("--cases", type=lambda names: names.split(","), default=["same", "second", "results"])
    asked, problems = options.parse_args(), []
    print("| case | parents | unfinished | failed | longest pause of another queue, s | seconds |\n|---|---|---|---|---|---|")
    for case in asked.cases:
        os.environ["QUEUE_MEMORY_MAX_BYTES"] = str((120 if case == "results" else asked.memory_mb) << 20)
        problems += run(case, asked.parents)
    sys.stderr.writelines(f"{it}\n" for it in problems)
    return int(bool(problems))


if __name__ == "__main__":
    sys.exit(work(sys.argv[2:]) if sys.argv[1:2] == ["work"] else main())
