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
        with (folder / f"{name}.log").open("ab") as log:
            processes[name] = subprocess.Popen(
                command, env=port and operator, cwd=Path(__file__).parent, stdout=log, stderr=log
            )
        until(lambda: not port or listens(port), 60)

    def kill(name):
        processes[name].kill()
        processes[name].wait()

    def keep_killing():
        with quorate.Client() as client:
            while not ended.wait(chance.uniform(1, 4)):
                if kills.total() % 4 == 3:
                    kind, name = "leaders", until(lambda: client.call("GET", "/status")["leader_id"], 60)
                else:
                    kind, name = "workers", chance.choice(["worker-1", "worker-2"])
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
