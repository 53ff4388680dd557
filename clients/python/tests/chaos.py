"""A closed cluster of three servers with two workers, whose leaders and workers are killed."""

import os
import random
import subprocess
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from servers import listens, program, until

import quorate
from pytest_quorate import free_ports


@contextmanager
def chaotic_cluster(folder, environment, app):
    """Point the environment at the cluster, and provide the numbers of kills."""
    (key := folder / "cluster.key").touch(0o600)
    key.write_text(os.urandom(32).hex())
    ports = {name: free_ports()[0] for name in "abc"}
    environment.setenv("QUEUE_ADDR", ",".join(f"http://127.0.0.1:{it}" for it in ports.values()))
    operator = {"QUEUE_ADDR": os.environ["QUEUE_ADDR"], "QUEUE_CLUSTER_KEY_FILE": str(key)}
    processes, kills, ended, chance = {}, Counter(), threading.Event(), random.Random(1)

    def start(name):
        command = [sys.executable, "-m", "quorate", "worker", app, "--concurrency", "4"]
        if port := ports.get(name):
            flags = f"--node-id {name} --listen 127.0.0.1:{port} --peer-listen 127.0.0.1:{port + 1} --bootstrap-expect 3"
            command = [program(), "serve", "--data-dir", folder / name, *flags.split(), "--join", f"127.0.0.1:{ports['a'] + 1}"]
        with (folder / f"{name}.log").open("ab", buffering=0) as log:
            log.write(b"(new process)\n")
            processes[name] = subprocess.Popen(
                command, env=port and operator, cwd=Path(__file__).parent, stdout=log, stderr=log
            )
        until(lambda: not port or listens(port), 60)

    def kill(name):
        processes[name].kill()
        processes[name].wait()

    def has_worked(name):
        return " started, attempt " in (folder / f"{name}.log").read_text().rpartition("(new process)")[2]

    def keep_killing():
        with quorate.Client() as client:
            while not ended.wait(chance.uniform(1, 6)):
                # Crashes between two outcomes add up, and would rightly fail the job.
                if any(it.attempt > 2 and not it.has_ended for it in client.list()):
                    continue
                if kills.total() % 4 == 3:
                    kind, name = "leaders", until(lambda: client.call("GET", "/status")["leader_id"], 60)
                elif active := [it for it in ("worker-1", "worker-2") if has_worked(it)]:
                    kind, name = "workers", chance.choice(active)
                else:
                    continue
                kill(name)
                start(name)
                kills[kind] += 1

    try:
        for name in ports:
            start(name)
        create = [program(), "token", "create", "tests", "--scope", "work,manage"]
        token = until(lambda: subprocess.run(create, env=operator, stdout=subprocess.PIPE, text=True, check=False).stdout, 60)
        environment.setenv("QUEUE_ACCESS_TOKEN", token.strip())
        start("worker-1")
        start("worker-2")
        with ThreadPoolExecutor(1) as thread:
            killing = thread.submit(keep_killing)
            try:
                yield kills
            finally:
                ended.set()
            killing.result()
    finally:
        for name in processes:
            kill(name)
