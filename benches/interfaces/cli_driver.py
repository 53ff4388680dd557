"""The driver of the command line, which runs the program in `QUEUE_BIN`. `feature_times.py` describes its interface."""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

ACTION, NAME, COUNT, TEXT = sys.argv[1], sys.argv[2], int(sys.argv[3]), sys.argv[4]
PROGRAM = os.environ["QUEUE_BIN"]
PAYLOAD = json.dumps({"text": TEXT})
JOBS_FILE = Path("jobs.jsonl")
SLOTS = 64


def queue(*words: str) -> bytes:
    return subprocess.run([PROGRAM, *words], check=True, stdout=subprocess.PIPE).stdout


def count_lines(*words: str) -> int:
    return queue(*words).count(b"\n")


def work() -> None:
    options = ["--slots", str(SLOTS), "--gossip-advertise", "127.0.0.1"]
    if TEXT in ("steps", "parent"):
        options.append("--workflow")

    script = Path(__file__).with_name("cli_job.sh")
    os.execv(PROGRAM, [PROGRAM, "worker", NAME, *options, "--", str(script)])


def add(*options: str) -> int:
    for _ in range(COUNT):
        queue("add", NAME, "--type", "noop", "--payload", PAYLOAD, *options)
    return COUNT


def add_many() -> int:
    queue("add", NAME, "--type", "noop", "--file", str(JOBS_FILE))
    return COUNT


def set_schedules() -> int:
    times = ("--cron", "30 3 * * *", "--time-zone", "Europe/Berlin")
    for number in range(COUNT):
        queue("schedule", "set", f"{NAME}-{number}", NAME, *times, "--payload", PAYLOAD)
    return COUNT


def backup() -> int:
    queue("backup", NAME)
    return COUNT


ACTIONS: dict[str, Callable[[], int]] = {
    "add": add,
    "add-many": add_many,
    "result": partial(add, "--wait"),
    "set-schedules": set_schedules,
    "list-schedules": partial(count_lines, "schedule", "list", "-o", "jsonl"),
    "read-log": partial(count_lines, "logs", NAME),
    "list-state": partial(count_lines, "list", NAME, "--state", "completed", "--all", "-o", "jsonl"),
    "list-tag": partial(count_lines, "list", NAME, "--tag", "customer=7", "--all", "-o", "jsonl"),
    "backup": backup,
}


def main() -> None:
    if ACTION == "work":
        work()
    if ACTION == "add-many":
        JOBS_FILE.write_text(f'{{"payload": {PAYLOAD}}}\n' * COUNT)

    queue("get", "warm-up")
    began = time.perf_counter()
    items = ACTIONS[ACTION]()
    print(time.perf_counter() - began, items)


if __name__ == "__main__":
    main()
