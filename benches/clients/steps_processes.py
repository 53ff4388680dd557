"""Process trees, for `steps` and `resume`."""

import os
from contextlib import suppress
from pathlib import Path


def below(process: int) -> list[int]:
    """Return the ids of all processes below one."""
    children: list[int] = []
    with suppress(OSError):
        for thread in Path(f"/proc/{process}/task").iterdir():
            with suppress(OSError):
                children += map(int, (thread / "children").read_text().split())
    return [it for child in children for it in (child, *below(child))]


def cpu_seconds(process: int) -> float:
    """Return the CPU time of a process and all processes below it, including those that have ended."""
    ticks = 0
    for it in (process, *below(process)):
        with suppress(OSError):
            ticks += sum(map(int, Path(f"/proc/{it}/stat").read_text().rpartition(")")[2].split()[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK")
