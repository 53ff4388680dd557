"""The Python worker of `step_throughput.py`: `steps_worker.py sync|async`. A payload is the number of steps."""

import sys

import quorate


def work(job: quorate.Claimed) -> int:
    """Run the steps, and return their number."""
    return sum(job.step(f"step-{it}", lambda: 1) for it in range(job.payload))


async def work_async(job: quorate.AsyncClaimed) -> int:
    """Run the steps, and return their number."""

    async def one() -> int:
        return 1

    return sum([await job.step(f"step-{it}", one) for it in range(job.payload)])


quorate.Worker(work if sys.argv[1] == "sync" else work_async, "steps", concurrency=64, workflow=True).run()
