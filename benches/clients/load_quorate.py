"""Quorate, with threads and with asyncio."""

import asyncio
import time

import quorate

from meter import CALLERS, PAYLOAD, SECONDS, WORK, Meter, adds, adds_all, say, warm_up

#: How many jobs wait for each worker: more than it does in the time.
JOBS = 30_000


async def adds_of_tasks() -> None:
    """Add jobs from tasks that share a client."""
    async with quorate.AsyncClient() as queue:
        ends = time.perf_counter() + SECONDS

        async def caller() -> int:
            count = 0
            while time.perf_counter() < ends:
                await queue.add(PAYLOAD, queue="adds")
                count += 1
            return count

        added = sum(await asyncio.gather(*(caller() for _ in range(CALLERS))))
        say(f"add, {CALLERS} tasks", added / (time.perf_counter() - ends + SECONDS))


def work(kind: str, what: str, places: int) -> None:
    """Work on jobs with a function, or with a coroutine. Then replace them, so that the next worker doesn't run out of jobs."""
    meter = Meter(what, kind, JOBS, lambda: worker.stop())
    worker = quorate.Worker(meter.work if kind == "work" else meter.work_async, "work", concurrency=places)
    worker.run()
    queue.add_all([PAYLOAD] * meter.jobs_begun(), queue="work")


queue = quorate.Client()
warm_up(lambda: queue.add(PAYLOAD, queue="adds"))
adds("add, 1 thread", 1, lambda: queue.add(PAYLOAD, queue="adds"))
adds(f"add, {CALLERS} threads", CALLERS, lambda: queue.add(PAYLOAD, queue="adds"))
asyncio.run(adds_of_tasks())
adds_all(JOBS, lambda jobs: queue.add_all([PAYLOAD] * jobs, queue="work"))
for kind in ("work", "async work"):
    for what, (places, _) in WORK.items():
        work(kind, what, places)
