"""The Python worker of `resume`: resume_worker.py CONCURRENCY. `resume_worker.mjs` and `resume_worker.sh` do the same.

It appends `ran JOB STEP TOKEN` to the file $NOTES when a step runs, and `got JOB STEP TOKEN VALUE` when the call returns.
A step's value is the token of the attempt that ran it.
"""

import os
import sys
import time

import quorate

NOTES = os.open(os.environ["NOTES"], os.O_WRONLY | os.O_APPEND)


def effect(job: quorate.Claimed, step: int) -> int:
    """Note that a step runs."""
    os.write(NOTES, f"ran {job.id} {step} {job.token}\n".encode())
    time.sleep(0.02)
    return job.token


def work(job: quorate.Claimed) -> None:
    """Run 20 steps, with a sleep and a signal between them."""
    for step in range(20):
        value = job.step(f"s{step}", effect, job, step)
        os.write(NOTES, f"got {job.id} {step} {job.token} {value}\n".encode())
        if step == 6:
            job.sleep("nap", 0.5)
        if step == 13 and job.wait_for("approval", timeout=3600) != job.id:
            raise quorate.Refuse("the signal of another job")


quorate.Worker(work, "resume", concurrency=int(sys.argv[1])).run()
