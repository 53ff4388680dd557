#!/usr/bin/env python3
"""Runs the shop of `examples/django` through kills, drains, bursts, wrong clocks, poison jobs and deploys.

    benches/clients/django_shop_faults.py [--orders 1000] [--seed N] [--without outbox|path-rule]

`django_shop.py` has the rules for its orders. The cluster is closed and has host names. With `--without`, the shop lacks that
feature, and the run passes only if the check finds the fault that this causes.

Requires `clients/python[dev]`, PostgreSQL, Go, a C compiler, `ip`, and namespaces for its own network and DNS server.
"""

import argparse
import itertools
import json
import queue
import random
import shutil
import signal
import socket
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import override

from cluster import HERE, PORT, VOTERS, Cluster, Line, Program, built_go, wait_until
from django_shop import POISONED, Postgres, Shop, current_release, enter_namespaces

#: For each feature: the settings without it, and the violation that must follow.
CONTROLS = {
    "outbox": ('OPTIONS["outbox"] = False', "never charged"),
    # Every request to `/work/proceed` then exempts all calls, so the server allows any path.
    "path-rule": ('OPTIONS["tasks"] = {"store.tasks.fulfil": {"changed": ["*"]}}', "both shipped and refunded"),
}
BAD_DEPLOY = "deploy a typo, and roll it back"
#: A typo outside the steps, whose handler refunds.
TYPO = {
    'job.step("ask", set_state, order_id,': 'job.step("ask", set_state, label["order"],',
    "except quorate.StepFailed, quorate.WaitTimedOut:": "except Exception:",
}
DECLARED_CHANGE = {"@task(workflow=True)": '@task(workflow=True, changed=["audit"])'}
ADDED_STEP = {"    label = {": '    job.step("audit", len, items)\n    label = {'}
#: A task that ends its worker, once other jobs have had time to start beside it.
POISON_CODE = f"""
@task
def poison():
    import os, time
    time.sleep(0.3)
    os._exit({POISONED})

"""
POISON_TASK = {"def book_pickup(": f"{POISON_CODE}def book_pickup("}
#: The error of a wrong clock, s. It exceeds the time that an order waits for its approval.
CLOCK_ERROR = 2 * 86_400


class Dns:
    """Resolves every name to 127.0.0.1. While it is down, it doesn't respond."""

    def __init__(self, folder: Path) -> None:
        self.is_up, self.ignored = True, 0
        self._socket = socket.socket(type=socket.SOCK_DGRAM)
        self._socket.bind(("127.0.0.1", 53))
        for name, text in ("resolv.conf", "nameserver 127.0.0.1\n"), ("nsswitch.conf", "passwd: files\nhosts: files dns\n"):
            (folder / name).write_text(text)
            subprocess.run(["mount", "--bind", folder / name, f"/etc/{name}"], check=True)
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self) -> None:
        while True:
            query, asker = self._socket.recvfrom(512)
            question = query[12 : query.index(0, 12) + 5]
            answer = bytes.fromhex("c00c 0001 0001 00000001 0004 7f000001") * question.endswith(b"\0\1\0\1")
            self.ignored += not self.is_up
            if self.is_up:
                header = query[:2] + bytes([0x81, 0x80, 0, 1, 0, bool(answer), 0, 0, 0, 0])
                self._socket.sendto(header + question + answer, asker)


class ClusterWithClocks(Cluster):
    """A closed cluster with host names, in which each voter and the Python processes have their own wall clock."""

    def __init__(self) -> None:
        super().__init__(is_closed=True, domain="shop.test")
        self._library = self.folder / "wall_clock.so"
        subprocess.run(["cc", "-std=c23", "-O2", "-shared", "-fPIC", "-o", self._library, HERE / "wall_clock.c"], check=True)

    def clock_variables(self, machine: str) -> dict[str, str]:
        """Return the environment that gives a process the clock of a machine."""
        file = self.folder / f"{machine}.clock"
        if not file.exists():
            file.write_bytes(bytes(8))
        return {"LD_PRELOAD": str(self._library), "WALL_CLOCK_OFFSET_FILE": str(file)}

    def set_clock(self, machine: str, offset_seconds: int) -> None:
        """Step a machine's clock at once."""
        with (self.folder / f"{machine}.clock").open("r+b") as file:
            file.write(struct.pack("q", offset_seconds))

    @override
    def command(self, voter: int) -> list[str]:
        variables = self.clock_variables(f"n{voter}")
        return ["env", *(f"{name}={value}" for name, value in variables.items()), *super().command(voter)]


class Deploys:
    """Changes the code of the Python workers."""

    def __init__(self, shop: Shop) -> None:
        self._shop = shop
        #: The edits of the last good deploy.
        self._edits = [POISON_TASK]
        shop.install(current_release(), *self._edits)

    def add_or_remove_step(self) -> None:
        """Deploy another path, and declare the change as the manual says."""
        has_step = ADDED_STEP in self._edits
        self._edits = [POISON_TASK, DECLARED_CHANGE] if has_step else [POISON_TASK, DECLARED_CHANGE, ADDED_STEP]
        self._deploy(*self._edits)

    def roll_out_typo_and_back(self) -> None:
        """Run a bad deploy for some seconds."""
        self._deploy(*self._edits, TYPO)
        time.sleep(3)
        self._deploy(*self._edits)

    def _deploy(self, *edits: dict[str, str]) -> None:
        self._shop.install(current_release(), *edits)
        self._shop.roll("Python worker")


def faults_of(
    shop: Shop, deploys: Deploys, cluster: ClusterWithClocks, postgres: Postgres, dns: Dns, rng: random.Random
) -> dict[str, Callable[[], None]]:
    """Return the faults by name. Each one returns once the servers and the database are back, and the clocks are right."""

    def restart_leader(number: int = signal.SIGKILL) -> None:
        cluster.kill(leader := wait_until(cluster.leader, "no leader"), number)
        cluster.start(leader)

    def stop_dns() -> None:
        dns.is_up, ignored = False, dns.ignored
        restart_leader()
        time.sleep(3)
        dns.is_up = True
        assert dns.ignored > ignored, "nobody has asked DNS"

    def kill_cluster() -> None:
        for voter in VOTERS:
            cluster.kill(voter)
        time.sleep(2)
        for _ in range(2):
            shop.replace("web process", drains=False)
        for voter in VOTERS:
            cluster.start(voter)

    def wipe() -> None:
        cluster.kill(voter := rng.choice(VOTERS))
        shutil.rmtree(cluster.data_directory(voter))
        cluster.start(voter)

    def kill_postgres() -> None:
        postgres.kill()
        postgres.start()

    def burst() -> None:
        """Open 2,000 connections per second, each for one add. That lasts through the next few faults."""
        lines = queue.SimpleQueue[Line]()
        variables = {"QUEUE_ADDR": ",".join(f"http://127.0.0.1:{PORT + it}" for it in VOTERS), "SOURCE": "127.0.0.2"}
        variables = cluster.variables | variables | {"CA_FILE": str(cluster.authority)}
        load = Program([built_go("burst"), "once", "2000:6"], lines, **variables)
        lines.get(timeout=120)
        load.process.send_signal(signal.SIGUSR1)
        assert any(json.loads(lines.get(timeout=60).words[0])["ok"] for _ in range(6)), "the burst has added nothing"

    def step_leader_clock(offset_seconds: int) -> None:
        leader = wait_until(cluster.leader, "no leader")
        cluster.set_clock(f"n{leader}", offset_seconds)
        wait_until(
            lambda: "clock_off" in json.dumps(cluster.call("GET", "/status")["troubles"]), "the wrong clock isn't reported"
        )
        time.sleep(2)
        cluster.set_clock(f"n{leader}", 0)

    def step_application_clock(offset_seconds: int) -> None:
        cluster.set_clock("application", offset_seconds)
        shop.manage("shell", "--command", f"import time; assert abs(time.time() - {time.time() + offset_seconds}) < 600")
        time.sleep(3)
        cluster.set_clock("application", 0)

    def add_poison_job() -> None:
        shop.manage("shell", "--command", "from store.tasks import poison; poison.enqueue()")

    ways = itertools.product(shop.processes, [False, True])
    return {
        f"{'drain' if drains else 'kill'} a {kind}": partial(shop.replace, kind, drains=drains) for kind, drains in ways
    } | {
        "kill the leader": restart_leader,
        "drain the leader": partial(restart_leader, signal.SIGTERM),
        "kill PostgreSQL": kill_postgres,
        "stop DNS, and kill the leader": stop_dns,
        "kill all servers and web processes": kill_cluster,
        "wipe a server": wipe,
        "a burst of another producer": burst,
        "the leader's clock is two days ahead": partial(step_leader_clock, CLOCK_ERROR),
        "the leader's clock is two days behind": partial(step_leader_clock, -CLOCK_ERROR),
        "the application's clock is two days ahead": partial(step_application_clock, CLOCK_ERROR),
        "the application's clock is two days behind": partial(step_application_clock, -CLOCK_ERROR),
        "add a poison job": add_poison_job,
        "deploy an added or removed step": deploys.add_or_remove_step,
        BAD_DEPLOY: deploys.roll_out_typo_and_back,
    }


def run(shop: Shop, faults: dict[str, Callable[[], None]], orders: int, rng: random.Random) -> None:
    """Inject whole rounds of faults until there are enough orders. Orders arrive during every fault."""
    shop.open(rng)
    while not shop.has_orders(orders):
        for name in rng.sample(list(faults), len(faults)):
            time.sleep(rng.uniform(0.5, 2))
            faults[name]()
            shop.events[name] += 1
            shop.supervise()
    shop.finish_orders()


def main() -> bool:
    """Return whether the run ended as expected."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--orders", type=int, default=1000, help="the least number of orders")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="fixes the order of faults, not their timing")
    parser.add_argument("--without", choices=CONTROLS)
    options = parser.parse_args()

    enter_namespaces()
    print(f"seed {options.seed}", flush=True)
    rng = random.Random(options.seed)
    settings, expected_violation = CONTROLS.get(options.without, ("", None))
    cluster = ClusterWithClocks()
    dns = Dns(cluster.folder)
    clock = cluster.clock_variables("application")

    is_expected = False
    with (
        cluster,
        Postgres(fsync=True) as postgres,
        Shop(cluster, postgres, settings=settings, has_relay=options.without != "outbox", variables=clock) as shop,
    ):
        try:
            deploys = Deploys(shop)
            shop.manage("migrate", "--run-syncdb")
            shop.start(*shop.processes)
            run(shop, faults_of(shop, deploys, cluster, postgres, dns, rng), options.orders, rng)

            violations = shop.report(has_bad_deploys=BAD_DEPLOY in shop.events)
            assert shop.events["a Python worker was crashed by a poison job"], "no poison job has run"
            is_expected = expected_violation in violations if expected_violation else not violations
        finally:
            if not is_expected:
                shop.keep_logs(f"shop-{options.seed}")
    return is_expected


if __name__ == "__main__":
    sys.exit(not main())
