"""The Quorate side of `steps`, with the same lines as `steps_dbos.py`. It adds the jobs, runs them, and reads their results."""

import sys
import threading

import quorate

app = quorate.App()


def text(size: int) -> str:
    """Return a value of this size."""
    return "x" * size


@app.task
def work(steps: int, size: int) -> int:
    """Run the steps, and return the size of their values."""
    job = quorate.current_job()
    assert isinstance(job, quorate.Claimed)
    return sum(len(job.step(f"s{it}", text, size)) for it in range(steps))


for line in sys.stdin:
    concurrency, jobs, steps, size = map(int, line.split())
    worker = app.worker(concurrency=concurrency)
    (thread := threading.Thread(target=worker.run, daemon=True)).start()
    assert {it.result(120) for it in [work.add(steps, size) for _ in range(jobs)]} == {steps * size}
    worker.stop()
    thread.join(60)
    print("done", flush=True)
