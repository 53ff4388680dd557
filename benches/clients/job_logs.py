#!/usr/bin/env python3
"""Checks and measures the output of jobs, on three voters. It requires `seq` and `perl`.

    benches/clients/job_logs.py kills | latency [--rounds 3] | commands --released PATH/queue [--rounds 3]

`kills`: on a closed cluster, a job prints 100,000 numbered lines over a minute, while its worker and two leaders are killed.
Exits with 1 if `queue logs -f`, or `queue logs` with one server down, repeats a line or misses more than the killed worker's
last second.

`latency`: the p99 of an add, without and with 200 jobs that log at the server's limit.

`commands`: the time of `queue worker` for 1,000 one-line commands, also with one server hung, beside a release's worker.
"""

import argparse
import json
import os
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from cluster import VOTERS, Cluster, built, wait_until

LINES, LINES_PER_SECOND = 100_000, 1670
#: Prints the lines that the file `printed` doesn't count yet, so that a second attempt continues.
COUNTER = f"""
$| = 1; open my $in, "<", $ARGV[0]; my $n = <$in> + 0;
while ($n < {LINES}) {{
    print ++$n, "\\n" for 1 .. ({LINES} - $n < 167 ? {LINES} - $n : 167);
    open my $out, ">", "$ARGV[0].new"; print $out $n; close $out; rename "$ARGV[0].new", $ARGV[0];
    select undef, undef, undef, 167 / {LINES_PER_SECOND};
}}"""
#: Prints 44 KB per second. 200 of these exceed 8 MiB.
NOISY = '$| = 1; while (1) { print +("x" x 99 . "\\n") x 440; sleep 1 }'


class Cli:
    """Runs `queue` as a user of a cluster."""

    def __init__(self, cluster: Cluster) -> None:
        self.program = built("--package", "quorate", variable="QUEUE_BIN")
        self.environment = os.environ | {"QUEUE_ADDR": cluster.address}
        if cluster.token:
            self.environment["QUEUE_ACCESS_TOKEN"] = cluster.token

    def run(self, *words: str) -> str:
        """Return what a command prints."""
        return subprocess.check_output([self.program, *words], env=self.environment, text=True, timeout=120)

    @contextmanager
    def start(self, *words: str, program: str | None = None, **streams: Any) -> Iterator[subprocess.Popen[bytes]]:
        """Run a command during the `with` block."""
        quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        process = subprocess.Popen([program or self.program, *words], env=self.environment, **quiet | streams)
        try:
            yield process
        finally:
            process.terminate()
            process.wait(60)


def add(cluster: Cluster, name: str, jobs: int) -> None:
    """Add jobs to a queue."""
    cluster.call("POST", "/work/add_batch", {"items": [{"queue": name, "payload": 1}] * jobs})


def kills() -> bool:
    """Return whether both reads have the lines that they should."""
    with Cluster(is_closed=True) as cluster, (cluster.folder / "followed").open("wb") as followed:
        cli, counter = Cli(cluster), cluster.folder / "printed"
        worker = ("worker", "--", "perl", "-e", COUNTER, str(counter))

        def until_printed(lines: int) -> None:
            wait_until(lambda: counter.exists() and int(counter.read_text()) >= lines, f"{lines} lines")

        cli.run("add", "--id", "j", "--lease", "5s")
        with cli.start("logs", "j", "-f", stdout=followed, stderr=None) as follower:
            with cli.start(*worker) as first:
                until_printed(20_000)
                cluster.kill_leaders(1)
                until_printed(45_000)
                first.kill()
                killed_at = int(counter.read_text())
            with cli.start(*worker):
                until_printed(70_000)
                cluster.kill_leaders(1)
                is_right = follower.wait(120) == 0
        reads = {"queue logs -f": (cluster.folder / "followed").read_text()}
        for voter in VOTERS:
            cluster.kill(voter)
            reads[f"queue logs without n{voter}"] = cli.run("logs", "j")
            cluster.start(voter)
    for name, text in reads.items():
        numbers = [int(line) for line in text.split()]
        missing, repeated = sorted(set(range(1, LINES + 1)) - set(numbers)), len(numbers) - len(set(numbers))
        where = f" ({missing[0]} to {missing[-1]}; the worker was killed at {killed_at})" if missing else ""
        print(f"{name}: {len(numbers)} lines, {repeated} repeated, {len(missing)} missing{where}")
        # The command prints in steps of a tenth of a second.
        is_right &= not repeated and all(killed_at - 1.1 * LINES_PER_SECOND < it <= killed_at + 167 for it in missing)
    return is_right


def latency(rounds: int) -> None:
    """Print the latencies of adds, and the rate of the output."""
    with Cluster() as cluster:
        cli, ratios = Cli(cluster), []

        def adds() -> dict[str, float]:
            # Longer than the 30 s after which Linux writes dirty pages.
            report = cli.run("bench", "add", "--producers", "8", "--rate", "200", "--duration", "40s", "-o", "json")
            return {name: us / 1000 for name, us in json.loads(report)["latency_us"]["add"].items()}

        def stored() -> int:
            # Two of the three servers store each log, and the leader needn't be one of them.
            return sum(it.stat().st_size for it in cluster.folder.glob("n*/logs/*/*")) // 2

        add(cluster, "noisy", 200)
        for _ in range(rounds):
            runs = {}
            # The commands run in both cases, because they share the machine with the servers.
            for name, flags in (("without", ["--no-logs"]), ("with", [])):
                os.sync()  # Otherwise the kernel writes the last round's output during this one.
                with cli.start("worker", "noisy", "--slots", "200", "--drain", "0s", *flags, "--", "perl", "-e", NOISY):
                    wait_until(lambda: cluster.call("GET", "/work/count?state=running")["count"] == 200, "200 running jobs")
                    before, began = stored(), time.monotonic()
                    runs[name] = it = adds()
                    rate = (stored() - before) / (time.monotonic() - began) / 2**20
                times = ", ".join(f"{part} {it[part]:.1f} ms" for part in ("p50", "p99", "max"))
                term = cluster.call("GET", "/status")["term"]
                print(f"{name:7} logs: {times}, {rate:.1f} MiB/s stored, term {term}", flush=True)
                if abs(rate - (8 if name == "with" else 0)) > 0.8:
                    raise SystemExit("the servers should store 8 MiB/s with logs, and nothing without")
            ratios.append(runs["with"]["p99"] / runs["without"]["p99"])
        print(f"p99 with / without, median of {rounds}: {statistics.median(ratios):.2f}")


def commands(released: str, rounds: int) -> None:
    """Print the times of both workers. They use the same servers."""
    with Cluster() as cluster:
        cli = Cli(cluster)

        def seconds(program: str) -> float:
            add(cluster, "lines", 1000)
            began, done = time.monotonic(), 0
            words = ("worker", "lines", "--slots", "4", "--", "echo", "one line")
            with cli.start(*words, program=program, stderr=subprocess.PIPE) as worker:
                for line in worker.stderr or ():
                    if (done := done + line.endswith(b" completed\n")) == 1000:
                        break
                return time.monotonic() - began

        for is_hung in (False, True):
            if is_hung:
                cluster.send_signal(next(it for it in reversed(VOTERS) if it != cluster.leader()), signal.SIGSTOP)
            times = [(seconds(released), seconds(cli.program)) for _ in range(rounds)]
            each = ", ".join(f"{new:.2f} / {old:.2f} s" for old, new in times)
            ratio = statistics.median(new / old for old, new in times)
            print(f"{'one server hung' if is_hung else 'all servers up'}: new / released {ratio:.2f} ({each})", flush=True)


def main() -> None:
    """Run one part."""
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("part", choices=["kills", "latency", "commands"])
    options.add_argument("--rounds", type=int, default=3)
    options.add_argument("--released", help="the path of a release's `queue`")
    asked = options.parse_args()
    if asked.part == "kills":
        sys.exit(not kills())
    elif asked.part == "latency":
        latency(asked.rounds)
    else:
        commands(asked.released or options.error("commands requires --released"), asked.rounds)


if __name__ == "__main__":
    main()
