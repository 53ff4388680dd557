"""A grid of idle machines: users pay with credits, and their Python runs in a sandbox without a network.

python grid.py signup USER                 opens an account with 100 credits
python grid.py submit USER CORES FILE      pays for a job, and prints what it printed
python grid.py offer CORES                 runs jobs on this machine
"""

import os
import subprocess
import sys
from pathlib import Path
from uuid import uuid4

import quorate

CREDITS, PRICE = 100, 9
#: Linux alone: no network, no other processes, 1 GiB of memory, a minute of processor time.
SANDBOX = ["unshare", "--map-root-user", "--net", "--pid", "--fork", "--kill-child", "prlimit", "--as=1073741824", "--cpu=60"]


def open_grid(queue: quorate.Client) -> None:
    """Have a job that needs many cores wait at most 2 s for room, then keep a machine free for it."""
    queue.call("PUT", "/queues/grid", {"reserve_after_ms": 2000})


def signup(queue: quorate.Client, user: str) -> None:
    """Open an account: one job, in a queue that only those who name it get jobs of."""
    queue.add(CREDITS, id=f"account-{user}", queue=f"account.{user}", private=True)


def submit(queue: quorate.Client, user: str, name: str, code: str, cores: int = 1) -> bool:
    """Pay for a job and add it, both or neither. False when there are too few credits."""
    # Whoever has claimed the account is the only one who can book.
    for account in queue.claim(f"account.{user}", wait=10):
        if account.payload < PRICE * cores:
            account.release()
            return False
        job = {"id": name, "payload": code, "queue": "grid", "needs": {"cores": cores}, "share": user, "run_max": 120}
        account.complete(then=[{"payload": account.payload - PRICE * cores, "queue": f"account.{user}"}, job])
        return True
    raise LookupError(f"{user} has no account")


def offer(cores: int) -> quorate.Worker:
    """Return this machine as a worker, with so many cores for all of its jobs."""

    @quorate.worker("grid", capacity={"cores": cores}, concurrency=cores)
    def run(job: quorate.Claimed) -> str:
        command = [*SANDBOX, sys.executable, "-I", "-"]
        # A stranger's code must not get this machine's access token.
        environment = {name: value for name, value in os.environ.items() if not name.startswith("QUEUE_")}
        done = subprocess.run(command, input=str(job.payload), env=environment, capture_output=True, text=True)
        if done.returncode:
            raise quorate.Refuse(done.stderr[-2000:])
        return done.stdout[:100_000]

    return run


if __name__ == "__main__":
    with quorate.Client() as client:
        match sys.argv[1:]:
            case ["signup", user]:
                signup(client, user)
            case ["submit", user, cores, file]:
                name = f"{user}-{Path(file).stem}-{uuid4().hex}"  # With a used id, the user would pay for no job.
                paid = submit(client, user, name, Path(file).read_text(), int(cores))
                print(client.wait(name).result if paid else "not enough credits")
            case ["offer", cores]:
                open_grid(client)
                offer(int(cores)).run()
