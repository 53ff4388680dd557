"""Process trees, for `steps` and `resume`."""

import os
from contextlib import suppress
from pathlib import Path

from cluster import below


def cpu_seconds(process: int) -> float:
    """Return the CPU time of a process and all processes below it, including those that have ended."""
    ticks = 0
    for it in (process, *below(process)):
        with suppress(OSError):
            ticks += sum(map(int, Path(f"/proc/{it}/stat").read_text().rpartition(")")[2].split()[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK")
