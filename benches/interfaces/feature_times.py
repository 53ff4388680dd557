#!/usr/bin/env python3
"""Times each feature through each interface that has it, with a small and a large input, and lists the widest gaps.

    benches/interfaces/feature_times.py QUEUE [--checkout FOLDER] [--features add,steps] [--interfaces http,go] [--smoke]

Each row gets a new open cluster of three voters on loopback, with default settings. The interfaces take turns on it, each with
a queue of its own, and are used as their manuals show, with their defaults. A small input is timed three times, and its median
counts. A large input is timed once, so repeat a row before you trust a ratio below 1.5. Payloads have 90 bytes or 100 KB, and
log lines 90 bytes. Every measurement checks its counts; the script exits with 1 if one is wrong.

    add, set-schedules   One caller makes one call after the other.
    add-many, add-100kb  One call, or else batches in sequence: 10 messages with SQS, 1,000 jobs or 1 MiB with HTTP and Rust.
    process              A worker with 64 slots runs empty jobs, from the resume of their queue until all are completed.
    result               One caller adds a job and waits for its result, which a worker of the same interface returns.
    steps, children      One workflow runs empty steps, or gathers empty children and reads their results.
    write-log            One job writes lines, until all can be read. HTTP and Rust have no buffer, and send them in one call.
    logging-jobs         Like `process`, but each job writes one line, and the time lasts until every 23rd job's line is read.
    list-…, read-log     All pages are read. The jobs to find are among 23,000 others. Half of the tagged jobs are completed.
    backup               The backup is written to a file, and fsynced.
    outbox               From the commit of all rows until a running relay has added their jobs, beside `queue add --file`.
                         It requires PostgreSQL and `clients/python[dev]`.

HTTP and SQS are called from Go's standard library, because an SDK's own CPU time would hide the server's. They call the leader.

A driver is a program with the arguments ACTION NAME COUNT TEXT. NAME is a queue, a job's id or a file, and TEXT goes into
each payload. The driver connects by reading the job `warm-up`, performs the action, and prints its seconds and the number of
items. So a client's time excludes the start of its process, and the command line's includes it. The action `work` runs a worker
until SIGTERM; its TEXT is the type of the jobs to come.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import time
from itertools import product
from pathlib import Path
from typing import NamedTuple

sys.path.append(str(Path(__file__).resolve().parents[1] / "clients"))

from cluster import ROOT, Cluster, built_typescript
from features import ALL, FEATURES, Feature, Trial, WorkNotDone, random_text

HERE = Path(__file__).resolve().parent
INTERFACES = (*ALL, "relay")
SMALL_ROUNDS = 3
#: The most items for which the command line starts a process each.
FORKS_MAX = 130


class Row(NamedTuple):
    feature: Feature
    size: int
    #: The seconds per item of each interface; `None` if its work wasn't done.
    times: dict[str, float | None]


class Gap(NamedTuple):
    ratio: float
    interface: str
    fastest: str
    seconds_lost: float
    row: Row


def build_go(source: str, checkout: Path) -> str:
    program = checkout / "target" / "clients" / f"interfaces-{source}"
    subprocess.run(["go", "build", "-o", program, HERE / f"{source}.go"], cwd=checkout / "clients/go", check=True)
    return str(program)


def build_rust(checkout: Path) -> str:
    """Build the checkout's own copy of `driver.rs`."""
    target = ["--package", "client-worker", "--example", "interfaces-driver"]
    build = ["cargo", "build", "--quiet", "--release", "--locked", "--message-format", "json-render-diagnostics", *target]
    output = subprocess.check_output(build, cwd=checkout, text=True)

    messages = map(json.loads, output.splitlines())
    return str(next(it["executable"] for it in messages if it.get("executable")))


def build_driver(interface: str, program: str, checkout: Path) -> list[str]:
    """Return the command of an interface's driver."""
    match interface:
        case "http" | "sqs":
            return [build_go("http_driver", checkout), interface]
        case "cli":
            return [sys.executable, str(HERE / "cli_driver.py")]
        case "python":
            return [sys.executable, str(HERE / "driver.py")]
        case "typescript":
            return ["node", str(HERE / "driver.mjs"), str(built_typescript(checkout / "clients/typescript"))]
        case "go":
            return [build_go("driver", checkout)]
        case "rust":
            return [build_rust(checkout)]
        case _:
            return [program, "outbox", "relay"]


def forks(feature: Feature, interface: str) -> bool:
    return feature.cli_forks and interface == "cli"


def measure(feature: Feature, size: int, rounds: int, drivers: dict[str, list[str]], variables: dict[str, str]) -> Row:
    text = random_text(feature.payload_bytes)
    samples: dict[str, list[float]] = {it: [] for it in drivers if it in feature.interfaces}

    with Cluster(program=variables["QUEUE_BIN"]) as cluster:
        environment = os.environ | variables | cluster.variables
        cluster.call("POST", "/work/add", {"work_id": "warm-up"})
        feature.prepare(cluster, size, text)

        for number, interface in product(range(rounds), samples):
            name = f"{interface}{number}"
            count = min(size, FORKS_MAX) if forks(feature, interface) else size
            cluster.call("PUT", f"/queues/{name}", {})
            trial = Trial(cluster, interface, drivers[interface], environment, name, count, text)
            try:
                samples[interface].append(feature.measure(trial) / count)
            except (WorkNotDone, subprocess.TimeoutExpired) as error:
                print(f"{feature.name} through {interface}: {str(error)[-2000:]}", file=sys.stderr)

    times = {interface: statistics.median(it) if len(it) == rounds else None for interface, it in samples.items()}
    return Row(feature, size, times)


def gaps_of(row: Row) -> list[Gap]:
    """Compare each interface with the fastest, except where it starts a process for each item."""
    times = {interface: it for interface, it in row.times.items() if it and not forks(row.feature, interface)}
    if len(times) < 2:
        return []

    fastest = min(times, key=times.__getitem__)
    best = times.pop(fastest)
    return [Gap(it / best, interface, fastest, (it - best) * row.size, row) for interface, it in times.items()]


def format_time(row: Row, interface: str) -> str:
    if interface not in row.times:
        return ""
    if (seconds := row.times[interface]) is None:
        return "failed"

    micros = seconds * 1e6
    number = f"{micros:.2g}" if micros < 10 else f"{micros:,.0f}"
    return f"{number} †" if forks(row.feature, interface) else number


def print_cells(*cells: str) -> None:
    print(f"| {' | '.join(cells)} |", flush=True)


def print_header(*cells: str) -> None:
    print_cells(*cells)
    print("|" + "---|" * len(cells))


def print_row(row: Row, interfaces: list[str]) -> None:
    worst = max(gaps_of(row), key=lambda gap: gap.ratio, default=None)
    ratio = f"{worst.ratio:.1f} ({worst.interface})" if worst else ""
    times = (format_time(row, it) for it in interfaces)
    print_cells(row.feature.name, f"{row.size:,} {row.feature.item}", *times, ratio)


def print_gaps(rows: list[Row]) -> None:
    gaps = sorted((gap for row in rows for gap in gaps_of(row)), key=lambda gap: gap.ratio, reverse=True)

    print_header("feature", "size", "interface", "fastest", "ratio", "ms lost in all")
    for gap in gaps[:10]:
        size = f"{gap.row.size:,} {gap.row.feature.item}"
        print_cells(
            gap.row.feature.name, size, gap.interface, gap.fastest, f"{gap.ratio:.1f}", f"{gap.seconds_lost * 1e3:,.0f}"
        )


def parse_arguments() -> argparse.Namespace:
    choices = {"features": [it.name for it in FEATURES], "interfaces": list(INTERFACES)}

    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("queue", type=Path, help="the `queue` binary, for the servers and the command line")
    parser.add_argument("--checkout", type=Path, default=ROOT, help="the checkout whose clients are used")
    for option, names in choices.items():
        parser.add_argument(f"--{option}", type=lambda text: text.split(","), default=names, help=f"some of {', '.join(names)}")
    parser.add_argument("--smoke", action="store_true", help="only build and test the drivers, with three items")
    arguments = parser.parse_args()

    for option, names in choices.items():
        if unknown := set(getattr(arguments, option)) - set(names):
            parser.error(f"unknown {option}: {', '.join(sorted(unknown))}")
    return arguments


def main() -> int:
    arguments = parse_arguments()
    program = str(arguments.queue.resolve())
    checkout = arguments.checkout.resolve()
    drivers = {it: build_driver(it, program, checkout) for it in arguments.interfaces}
    variables = {"QUEUE_BIN": program, "PYTHONPATH": str(checkout / "clients/python/src")}
    features = [it for it in FEATURES if it.name in arguments.features and drivers.keys() & it.interfaces]

    began = time.monotonic()
    rows = []
    print("Microseconds per item:\n")
    print_header("feature", "size", *drivers, "worst ratio")
    for feature in features:
        small, large = feature.sizes
        for size, rounds in [(3, 1)] if arguments.smoke else [(small, SMALL_ROUNDS), (large, 1)]:
            rows.append(measure(feature, size, rounds, drivers, variables))
            print_row(rows[-1], list(drivers))

    print(f"\n† One process per item, for at most {FORKS_MAX} items. The ratios leave these times out.\n")
    print_gaps(rows)
    print(f"\nThe run took {time.monotonic() - began:.0f} s.")
    return int(any(None in row.times.values() for row in rows))


if __name__ == "__main__":
    sys.exit(main())
