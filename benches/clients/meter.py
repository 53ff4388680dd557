"""What `client_throughput.py` measures of each Python client, and how its programs say so: a line of JSON for each figure."""

import asyncio
import json
import threading
import time
from collections.abc import Callable

PAYLOAD = "x" * 128
#: How long each figure is measured, s.
SECONDS = 1.0
#: How long a client adds jobs before it is measured, s. Node compiles its code meanwhile.
WARM_UP = 3.0
#: The calls that are made at a time, and the slots of a worker.
CALLERS = PLACES = 64
#: What a worker is measured with: its slots, and how long a job takes, s. Of the last, the wait between two jobs counts.
WORK = {"1 place": (1, 0.0), f"{PLACES} places": (PLACES, 0.0), "wait": (1, 0.01)}


def say(what: str, figure: float) -> None:
    """Print a figure."""
    print(json.dumps([what, figure]), flush=True)


def warm_up(add: Callable[[], object]) -> None:
    """Add jobs without measuring."""
    ends = time.perf_counter() + WARM_UP
    while time.perf_counter() < ends:
        add()


def adds(what: str, callers: int, add: Callable[[], object]) -> None:
    """Add jobs from so many threads, and say how many a second."""
    counts = [0] * callers
    ends = time.perf_counter() + SECONDS

    def caller(number: int) -> None:
        while time.perf_counter() < ends:
            add()
            counts[number] += 1

    threads = [threading.Thread(target=caller, args=[number]) for number in range(callers)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    say(what, sum(counts) / (time.perf_counter() - ends + SECONDS))


def adds_all(jobs: int, add_all: Callable[[int], object]) -> None:
    """Add so many jobs with one call, and say how many a second."""
    begun = time.perf_counter()
    add_all(jobs)
    say("add, all in one call", jobs / (time.perf_counter() - begun))


class Meter:
    """The function of a worker. It ends the worker after a while, and says how many jobs a second came or the waits."""

    def __init__(self, what: str, kind: str, jobs: int, end: Callable[[], object]) -> None:
        self._what, self._jobs, self._end = f"{kind}, {what}", jobs, end
        self._lasts = WORK[what][1]
        self._begins: list[float] = []
        self._waits: list[float] = []
        self._ended = float("inf")
        self._tells = threading.Lock()

    def work(self, _: object = None) -> None:
        """Do a job as a function."""
        self._begin()
        if self._lasts:
            time.sleep(self._lasts)
        self._finish()

    async def work_async(self, _: object = None) -> None:
        """Do a job as a coroutine."""
        self._begin()
        if self._lasts:
            await asyncio.sleep(self._lasts)
        self._finish()

    def jobs_begun(self) -> int:
        """Return how many jobs the worker has begun."""
        return len(self._begins)

    def _begin(self) -> None:
        now = time.perf_counter()
        self._begins.append(now)
        self._waits.append(now - self._ended)

    def _finish(self) -> None:
        self._ended = now = time.perf_counter()
        lasted = now - self._begins[0]
        is_over = len(self._begins) >= self._jobs or lasted > SECONDS * (3 if self._lasts else 1)
        # Only the first that finds it over says so; others may be under way.
        if not is_over or not self._tells.acquire(blocking=False):
            return
        if self._lasts:
            waits = sorted(self._waits[1:])
            say(f"{self._what} p50, ms", waits[len(waits) // 2] * 1000)
            say(f"{self._what} p99, ms", waits[len(waits) * 99 // 100] * 1000)
        else:
            say(self._what, len(self._begins) / lasted)
        self._end()
