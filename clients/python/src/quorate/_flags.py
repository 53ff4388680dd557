"""The flags that `quorate worker` and `manage.py quorate_worker` share."""

from argparse import ArgumentParser
from collections.abc import Mapping
from typing import Any


def add_worker_flags(worker: ArgumentParser) -> None:
    """Add the flags to a command."""
    worker.add_argument("--processes", type=int, metavar="N", help="run N worker processes, and restart any that exits")
    worker.add_argument(
        "--jobs-per-process", type=int, metavar="N", help="restart each process after N jobs (requires --processes)"
    )
    worker.add_argument(
        "--concurrency", type=int, default=1, metavar="N", help="run N jobs at a time in each process (default: 1)"
    )
    worker.add_argument(
        "--queues", metavar="NAME,…", help="claim from these queues only, in strict order (default: the queues of all tasks)"
    )
    worker.add_argument(
        "--drain", type=float, metavar="SECONDS", help="let running jobs continue this long after Ctrl-C or SIGTERM"
    )
    worker.add_argument("--exclude-queues", metavar="NAME,…", help="don't claim from these queues")
    worker.add_argument("--burst", action="store_true", help="exit once no job is ready and none is running")
    levels = ["debug", "info", "warning", "error", "critical"]
    worker.add_argument("--log-level", type=str.lower, choices=levels, help="log this level and above (default: info)")
    worker.add_argument("--liveness-file", metavar="PATH", help="touch this file every second, unless the worker is stuck")


def worker_options(given: Mapping[str, Any]) -> dict[str, Any]:
    """Return the parsed flags as the arguments of `App.run`."""
    names = "processes", "jobs_per_process", "concurrency", "drain", "burst", "log_level", "liveness_file"
    return {name: given[name] for name in names} | {name: given[name] or () for name in ("queues", "exclude_queues")}
