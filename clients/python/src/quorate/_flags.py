"""The flags that `quorate worker` and `manage.py quorate_worker` share."""

from __future__ import annotations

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


def worker_options(given: Mapping[str, Any]) -> dict[str, Any]:
    """Return the parsed flags as the arguments of `App.run`."""
    queues = [name.strip() for name in (given["queues"] or "").split(",") if name.strip()]
    return {name: given[name] for name in ("processes", "jobs_per_process", "concurrency", "drain")} | {"queues": queues}
