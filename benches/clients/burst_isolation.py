#!/usr/bin/env python3
"""What load does to the other callers of a closed cluster. Each part prints its result, and exits with 1 if that is wrong.

    benches/clients/burst_isolation.py adds go=4|pool|once USUAL BURST [--cores 0.1] [--source 127.0.0.2] [--single]
    benches/clients/burst_isolation.py reconnect WORKERS pause|kill [--cores 0]
    benches/clients/burst_isolation.py refusals

adds: USUAL adds a second arrive for 4 s, BURST for 8 s, and USUAL again for 16 s, from another address than the workers.
Meanwhile one worker runs short jobs, and others hold long ones. One of those is killed during the burst.
reconnect: busy workers all use the leader, which is gone for 1.2 s.
refusals: a token exceeds its rate, and keeps its connection.
--cores is the CPU limit of each server, which requires root and a writable cgroup tree. 0 means none.
"""

import argparse
import http.client
import json
import os
import queue
import resource
import signal
import ssl
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from itertools import pairwise
from pathlib import Path

from cluster import PORT, Cluster, Line, Program, built, built_go, command, wait_until

#: The seconds before, during and after the burst.
BEFORE, DURING, AFTER = 4, 8, 16
#: The chart's readiness probe: its period and its timeout in seconds, and how many failures make a server unready.
PROBE_PERIOD, PROBE_TIMEOUT, PROBE_FAILURES = 2, 5, 3

lines: queue.SimpleQueue[Line] = queue.SimpleQueue()
_said: list[Line] = []


def said(program: Program, start: str) -> list[Line]:
    """Return the lines of a program that begin with this."""
    while not lines.empty():
        _said.append(lines.get())
    return [it for it in _said if it.program is program and it.words[0].startswith(start)]


def judge(is_right: bool, result: str) -> None:
    """Print the result, and exit."""
    print("right:" if is_right else "WRONG:", result)
    raise SystemExit(not is_right)


@contextmanager
def limited(cluster: Cluster, cores: float) -> Iterator[None]:
    """Limit the CPU time of the running servers, as in a container."""
    is_v1 = Path("/sys/fs/cgroup/cpu/cpu.cfs_quota_us").exists()
    root = Path("/sys/fs/cgroup", "cpu" * is_v1)
    groups = {root / f"{cluster.folder.name}-{pid}": pid for pid in cluster.pids() if cores}
    try:
        for group, pid in groups.items():
            group.mkdir()
            (group / ("cpu.cfs_quota_us" if is_v1 else "cpu.max")).write_text(str(round(cores * 100_000)))
            (group / "cgroup.procs").write_text(str(pid))
        yield
    finally:
        for group, pid in groups.items():
            with suppress(OSError):
                (root / "cgroup.procs").write_text(str(pid))
            with suppress(OSError):
                group.rmdir()


def probe(voter: int, unready: set[int]) -> None:
    """Probe a server as a kubelet does, and note if it becomes unready."""
    failures = 0
    while failures < PROBE_FAILURES:
        begun, failures = time.monotonic(), failures + 1
        connection = http.client.HTTPConnection("127.0.0.1", PORT + voter, timeout=PROBE_TIMEOUT)
        with suppress(OSError, http.client.HTTPException), closing(connection):
            connection.request("GET", "/ready")
            failures *= connection.getresponse().status != 200 or time.monotonic() > begun + PROBE_TIMEOUT
        time.sleep(max(begun + PROBE_PERIOD - time.monotonic(), 0))
    unready.add(voter)


def add_jobs(cluster: Cluster, name: str, count: int, **job: object) -> None:
    """Add jobs to a queue."""
    for first in range(0, count, 1000):
        cluster.call("POST", "/work/add_batch", {"items": [{"queue": name, **job}] * min(count - first, 1000)})


def lost(cluster: Cluster, *queues: str) -> int:
    """Return how many jobs of these queues have lost an attempt."""
    return sum(
        it["attempt"] > (it["state"] in ("claimed", "running", "completed")) for name in queues for it in cluster.jobs(name)
    )


def adds(cluster: Cluster, given: argparse.Namespace) -> None:
    """Run the part `adds`."""

    def worker(name: str, slots: int, jobs: int, seconds: float) -> Program:
        add_jobs(cluster, name, jobs, payload=seconds)
        return Program([*command("python"), "work", name, str(slots)], lines, **cluster.variables)

    short, long, victim = worker("short", 4, 1500, 0.2), worker("long", 2, 2, 300), worker("victim", 1, 1, 300)
    add_jobs(cluster, "shell", 2, payload=0)
    program = built("--package", "quorate", variable="QUEUE_BIN")
    Program([program, "worker", "shell", "--slots", "2", "--", "sleep", "45"], lines, **cluster.variables)
    phases = f"{given.usual}:{BEFORE}", f"{given.burst}:{DURING}", f"{given.usual}:{AFTER}"
    variables = cluster.variables | {"SOURCE": given.source, "CA_FILE": str(cluster.authority)}
    load = Program([built_go("burst"), given.kind, *phases], lines, **variables)
    wait_until(lambda: said(load, "warm") and said(long, "begun") and said(victim, "begun"), "the programs don't start")
    heir, unready = worker("victim", 1, 0, 0), set[int]()
    with limited(cluster, given.cores):
        for voter in range(1, len(cluster.pids()) + 1):
            threading.Thread(target=probe, args=(voter, unready), daemon=True).start()
        begun = time.monotonic()
        load.process.send_signal(signal.SIGUSR1)
        time.sleep(BEFORE + DURING - 2)
        os.killpg(victim.process.pid, signal.SIGKILL)
        asked = time.monotonic()
        status = Program([program, "status", "-o", "plain"], lines, **cluster.variables)
        status_seconds = time.monotonic() - asked if status.process.wait() == 0 else float("inf")
        load.process.wait()
        ended = time.monotonic()
    seconds = [json.loads(it.words[0]) for it in said(load, "{")]
    rate = sum(it["ok"] for it in seconds[BEFORE + 1 : BEFORE + DURING + 1]) / DURING
    is_late = [it["waiting"] > given.usual or it["ok"] < given.usual / 2 for it in seconds[BEFORE + DURING :]]
    recovery = max((second + 1 for second, late in enumerate(is_late) if late), default=0)
    starts = [begun, *(it.at for it in said(short, "begun") if begun < it.at < ended), ended]
    pause, losses = max(later - it for it, later in pairwise(starts)), lost(cluster, "short", "long", "shell")
    moved = min((it.at for it in said(heir, "begun")), default=float("inf")) - (begun + BEFORE + DURING)
    problems = [it.words[1] for it in said(status, "trouble")]
    is_seen = status_seconds <= 5 and ("overloaded" in problems or given.kind.startswith("go"))
    judge(
        rate >= given.usual and recovery <= 12 and pause <= 3 and moved <= 5 and not losses and not unready and is_seen,
        f"{rate:.0f} adds/s in the burst, {sum(it['failed'] for it in seconds)} failed, normal after {recovery} s; workers "
        f"paused {pause:.1f} s, lost {losses}; a dead worker's job moved {moved:+.1f} s after the burst; "
        f"{len(unready)} servers unready; status took {status_seconds:.1f} s {problems}",
    )


def reconnect(cluster: Cluster, given: argparse.Namespace) -> None:
    """Run the part `reconnect`."""
    add_jobs(cluster, "flood", given.workers, work_type="t", payload="")
    leader = wait_until(cluster.leader, "no leader")
    workers = Program([built_go("burst"), f"workers={given.workers}"], lines, **cluster.variables)
    wait_until(lambda: len(said(workers, "begun")) >= given.workers, "the workers don't start")
    time.sleep(3)
    with limited(cluster, given.cores):
        cluster.send_signal(leader, signal.SIGSTOP) if given.fault == "pause" else cluster.kill(leader)
        time.sleep(1.2)
        cluster.send_signal(leader, signal.SIGCONT) if given.fault == "pause" else cluster.start(leader)
        time.sleep(9)
    losses = lost(cluster, "flood")
    judge(not losses, f"{losses} of {given.workers} healthy workers lost their jobs")


def refusals(cluster: Cluster, _: argparse.Namespace) -> None:
    """Run the part `refusals`."""
    token = cluster.operate("token", "create", "limited", "--scope", "add", "--requests-per-second", "5").strip()
    connection = http.client.HTTPSConnection(
        "127.0.0.1", PORT + 1, context=ssl.create_default_context(cafile=cluster.authority)
    )
    refused = closed = 0
    for _request in range(60):
        connection.request("POST", "/work/add", '{"payload": 1}', {"Authorization": f"Bearer {token}"})
        (response := connection.getresponse()).read()
        refused, closed = refused + (response.status == 429), closed + response.will_close
    judge(refused > 0 and not closed, f"{refused} adds were refused, and {closed} responses closed the connection")


def main() -> None:
    """Run one part."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parts = parser.add_subparsers(required=True)
    for run, cores, arguments in (
        (adds, 0.1, {"kind": str, "usual": int, "burst": int}),
        (reconnect, 0, {"workers": int, "fault": str}),
        (refusals, 0, {}),
    ):
        part = parts.add_parser(run.__name__)
        part.set_defaults(run=run)
        for name, kind in arguments.items():
            part.add_argument(name, type=kind)
        part.add_argument("--cores", type=float, default=cores)
        part.add_argument("--source", default="127.0.0.2")
        part.add_argument("--single", action="store_true")
    given = parser.parse_args()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    with Cluster(is_closed=True, is_single=given.single) as cluster:
        given.run(cluster, given)


if __name__ == "__main__":
    main()
