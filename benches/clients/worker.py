"""A program with the Python client, for the benchmarks in this folder. The other `worker.*` files do the same.

    worker.py KIND work QUEUE CONCURRENCY [LEASE]    prints `begun JOB ATTEMPT`, `ended JOB`; `told JOB WHY` when it is lost
    worker.py KIND add QUEUE SECONDS                 adds 80 jobs a second from eight callers; prints `added JOB`, `failed WHY`

KIND is `sync` or `async`. The program ends on SIGTERM. The payload says how many seconds a job's first attempt takes; later
attempts end at once.
"""

import asyncio
import logging
import signal
import sys
import threading
import time

import quorate

#: How often a function that can't be cancelled looks whether its job is lost, s.
LOOKS_EVERY = 0.005


def say(*words: object) -> None:
    """Print a line in one piece, whichever thread does it."""
    sys.stdout.write(" ".join(map(str, words)) + "\n")
    sys.stdout.flush()


def work(job: quorate.Claimed) -> str:
    """Take as long as the job says, or until it is lost."""
    say("begun", job.id, job.attempt)
    until = time.monotonic() + (job.payload if job.attempt == 1 else 0)
    while (left := until - time.monotonic()) > 0:
        if job.lost:
            say("told", job.id, job.lost)
            return "lost"
        time.sleep(min(left, LOOKS_EVERY))
    say("ended", job.id)
    return "done"


async def work_async(job: quorate.AsyncClaimed) -> str:
    """Do the same as a coroutine, which is cancelled when its job is lost."""
    say("begun", job.id, job.attempt)
    try:
        await asyncio.sleep(job.payload if job.attempt == 1 else 0)
    except asyncio.CancelledError:
        say("told", job.id, job.lost)
        raise
    say("ended", job.id)
    return "done"


def add(queue: str, seconds: float) -> None:
    """Add jobs from threads that share a client."""
    client, stopped = quorate.Client(), threading.Event()

    def caller() -> None:
        while not stopped.wait(0.1):
            try:
                say("added", client.add(seconds, queue=queue).id)
            except Exception as error:
                say("failed", type(error).__name__, error)

    signal.signal(signal.SIGTERM, lambda *_: stopped.set())
    callers = [threading.Thread(target=caller) for _ in range(8)]
    for thread in callers:
        thread.start()
    while not stopped.wait(0.2):
        pass
    for thread in callers:
        thread.join()


async def add_async(queue: str, seconds: float) -> None:
    """Add jobs from tasks that share a client."""
    async with quorate.AsyncClient() as client:
        stopped = asyncio.Event()
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopped.set)

        async def caller() -> None:
            while not stopped.is_set():
                await asyncio.sleep(0.1)
                try:
                    say("added", (await client.add(seconds, queue=queue)).id)
                except Exception as error:
                    say("failed", type(error).__name__, error)

        await asyncio.gather(*(caller() for _ in range(8)))


def main(kind: str, role: str, queue: str, number: str, lease: str = "") -> None:
    """Do what the arguments say."""
    logging.basicConfig(level=logging.WARNING)
    if role == "work":
        function = work if kind == "sync" else work_async
        quorate.Worker(function, queue, concurrency=int(number), lease=float(lease) if lease else None).run()
    elif kind == "sync":
        add(queue, float(number))
    else:
        asyncio.run(add_async(queue, float(number)))


if __name__ == "__main__":
    main(*sys.argv[1:])
