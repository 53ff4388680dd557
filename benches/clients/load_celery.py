"""Celery, with threads. The worker is a process of its own, which imports this file, too."""

import os
import signal
import subprocess
import sys

from celery import Celery, group

from meter import CALLERS, PAYLOAD, WORK, Meter, adds, adds_all, warm_up

#: How many jobs wait for each worker.
JOBS = 2000

app = Celery("load_celery", broker=os.environ["BROKER"])
app.conf.update(task_acks_late=True, task_ignore_result=True, worker_redirect_stdouts=False, broker_pool_limit=CALLERS)
meter = Meter(os.environ.get("WORK", "wait"), "work", JOBS, lambda: os.kill(os.getpid(), signal.SIGTERM))


@app.task
def work(_: str) -> None:
    """Do a job."""
    meter.work()


def main() -> None:
    """Add jobs, then work on them."""
    warm_up(lambda: work.delay(PAYLOAD))
    adds("add, 1 thread", 1, lambda: work.delay(PAYLOAD))
    adds(f"add, {CALLERS} threads", CALLERS, lambda: work.delay(PAYLOAD))
    adds_all(JOBS, lambda jobs: group(work.s(PAYLOAD) for _ in range(jobs)).apply_async())
    for what, (places, _) in WORK.items():
        group(work.s(PAYLOAD) for _ in range(JOBS)).apply_async()
        worker = f"-W ignore -m celery --quiet -A load_celery worker -l ERROR -P threads -c {places}"
        subprocess.run([sys.executable, *worker.split()], env=os.environ | {"WORK": what}, check=True)
        app.control.purge()


if __name__ == "__main__":
    main()
