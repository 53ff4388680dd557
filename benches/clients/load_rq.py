"""RQ. Its worker has one job at a time, here without a process for each."""

import os
from functools import partial
from signal import SIGTERM

from redis import Redis
from rq import Queue, SimpleWorker

from meter import CALLERS, PAYLOAD, WORK, Meter, adds, adds_all, warm_up

#: How many jobs wait for each worker.
JOBS = 500

meter: Meter


def work(_: str) -> None:
    """Do a job."""
    meter.work()


def main() -> None:
    """Add jobs, then work on them. The worker imports `work` by its module's name, so this file can't be the main program."""
    global meter
    connection = Redis.from_url(os.environ["BROKER"])
    queue = Queue("adds", connection=connection)
    warm_up(lambda: queue.enqueue(work, PAYLOAD))
    adds("add, 1 thread", 1, lambda: queue.enqueue(work, PAYLOAD))
    adds(f"add, {CALLERS} threads", CALLERS, lambda: queue.enqueue(work, PAYLOAD))
    queue = Queue("work", connection=connection)
    many = [Queue.prepare_data(work, [PAYLOAD]) for _ in range(2 * JOBS)]
    adds_all(len(many), lambda _: queue.enqueue_many(many))
    for what, (places, _) in WORK.items():
        if places == 1:
            worker = SimpleWorker([queue], connection=connection)
            meter = Meter(what, "work", JOBS, partial(worker.request_stop, SIGTERM, None))
            worker.work(burst=True, logging_level="ERROR")
