"""The worker of `child_jobs.py kills`, with two slots for parents and children.

It prints `parent ID` when a parent starts or resumes, and `child PARENT INDEX ID` when a child runs.
"""

import os
import random
import time

import quorate

app = quorate.App()


# A job waits for its lease to expire if its worker dies before its first heartbeat.
@app.task(type="child", lease=5)
def child(parent: str, index: int) -> str:
    """Return a result that no other child has. The random duration lets children overtake each other."""
    os.write(1, f"child {parent} {index} {quorate.current_job().id}\n".encode())
    time.sleep(random.uniform(0, 0.02))
    return f"{parent}/{index}"


@app.task(type="parent", workflow=True)
def parent(children: int) -> int:
    """Return the number of results, if they are in order."""
    job = quorate.current_job()
    os.write(1, f"parent {job.id}\n".encode())
    results = list(job.gather("all", [child.job(job.id, it) for it in range(children)]).results())
    if results != [f"{job.id}/{it}" for it in range(children)]:
        raise quorate.Refuse(f"wrong results: {results}")
    return len(results)


app.run(concurrency=2)
