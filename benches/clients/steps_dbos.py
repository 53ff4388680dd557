"""The DBOS side of `steps`: steps_dbos.py DATABASE_URL. It calls workflows directly, without DBOS's queue.

For each line `CONCURRENCY JOBS STEPS BYTES` on stdin, it runs these jobs and prints `done`.
"""

import sys
from concurrent.futures import ThreadPoolExecutor

from dbos import DBOS

DBOS(config={"name": "steps", "system_database_url": sys.argv[1], "log_level": "ERROR", "run_admin_server": False})


@DBOS.step()
def text(size: int) -> str:
    """Return a value of this size."""
    return "x" * size


@DBOS.workflow()
def work(steps: int, size: int) -> int:
    """Run the steps, and return the size of their values."""
    return sum(len(text(size)) for _ in range(steps))


DBOS.launch()
for line in sys.stdin:
    concurrency, jobs, steps, size = map(int, line.split())
    with ThreadPoolExecutor(concurrency) as threads:
        assert set(threads.map(work, [steps] * jobs, [size] * jobs)) == {steps * size}
    print("done", flush=True)
DBOS.destroy()
