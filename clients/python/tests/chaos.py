"""A closed cluster of three servers with two workers, whose leaders and workers are killed."""

import random
import subprocess
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

from servers import listens, three_servers, until

import quorate

WORKERS = ("worker-1", "worker-2")


@contextmanager
def chaotic_cluster(folder, environment, app):
    """Point the environment at the cluster, and provide the numbers of kills."""
    cluster = three_servers(folder, is_closed=True)
    workers, kills, ended, chance = {}, Counter(), threading.Event(), random.Random(1)

    def start_worker(name):
        command = [sys.executable, "-m", "quorate", "worker", app, "--concurrency", "4"]
        with (folder / f"{name}.log").open("ab", buffering=0) as log:
            log.write(b"(new process)\n")
            workers[name] = subprocess.Popen(command, cwd=Path(__file__).parent, stdout=log, stderr=log)

    def kill_worker(name):
        workers[name].kill()
        workers[name].wait()

    def restart_leader():
        leader = until(cluster.leader, 60)
        cluster.kill(leader)
        cluster.launch(leader)
        until(lambda: listens(cluster.ports[leader]), 60)

    def has_worked(name):
        return " started, attempt " in (folder / f"{name}.log").read_text().rpartition("(new process)")[2]

    def keep_killing():
        with quorate.Client() as client:
            while not ended.wait(chance.uniform(1, 6)):
                # Crashes between two outcomes add up, and would rightly fail the job.
                if any(it.attempt > 2 and not it.has_ended for it in client.list()):
                    continue
                if kills.total() % 4 == 3:
                    restart_leader()
                    kills["leaders"] += 1
                elif active := [it for it in WORKERS if has_worked(it)]:
                    name = chance.choice(active)
                    kill_worker(name)
                    start_worker(name)
                    kills["workers"] += 1

    with cluster, ExitStack() as stack:
        cluster.token = cluster.new_token("tests", "work,manage")
        for variable, value in cluster.variables.items():
            environment.setenv(variable, value)
        for name in WORKERS:
            start_worker(name)
            stack.callback(kill_worker, name)

        with ThreadPoolExecutor(1) as thread:
            killing = thread.submit(keep_killing)
            try:
                yield kills
            finally:
                ended.set()
            killing.result()
