#!/usr/bin/env python3
"""Runs the shop of `examples/django` through bursts, bad deploys, kills and drains, and judges it only by its own tables.

    benches/clients/django_shop_faults.py [--orders 1000] [--seed N] [--without outbox|path-rule]

Every committed order must be charged once, approved, and then shipped, or refunded if the carrier declined. A bad deploy may refund an
order that it finds before its approval. The cluster is closed and has host names. With `--without`, the shop lacks that feature, and
the run passes only if the check finds the fault that this causes.

Requires `clients/python[dev]`, PostgreSQL, Go, `ip`, and namespaces, because the run has its own network and DNS server.
"""

import argparse
import itertools
import json
import os
import queue
import random
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from functools import partial
from http.client import HTTPException
from pathlib import Path
from typing import Any
from urllib.parse import urlencode
from urllib.request import ProxyHandler, build_opener

import psycopg
from cluster import PORT, ROOT, VOTERS, Cluster, Line, Program, below, built, built_go, wait_until

sys.path.append(str(ROOT / "clients/python/tests"))
from postgres import Postgres

EXAMPLE, WEB = ROOT / "examples/django", f"127.0.0.1:{PORT + 50}"
#: The orders per second while the shop is up.
RATE = 8
#: Orders count as stuck after this long without any progress, s. It exceeds a lease.
STUCK_TIMEOUT = 60
#: For each feature: the settings without it, and the violation that must follow.
CONTROLS = {
    "outbox": ('OPTIONS["outbox"] = False', "never charged"),
    # Every request to `/work/proceed` then exempts all calls, so the server allows any path.
    "path-rule": ('OPTIONS["tasks"] = {"store.tasks.fulfil": {"changed": ["*"]}}', "both shipped and refunded"),
}
DEPLOY = "deploy a typo, and roll it back"
#: The orders that were refunded before they reached the carrier, which only a bad deploy does. Their jobs stop after the rollback.
ABANDONED = 'SELECT "order" FROM store_payment WHERE cents < 0 EXCEPT SELECT "order" FROM store_shipment'
#: A deploy with a typo outside the steps, whose handler refunds.
BAD_DEPLOY = {
    'job.step("ask", set_state, order_id,': 'job.step("ask", set_state, label["order"],',
    "except (quorate.StepFailed, quorate.WaitTimedOut):": "except Exception:",
}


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


class Shop(ExitStack):
    """The application's processes, its customers and its approver."""

    def __init__(self, cluster: Cluster, postgres: Postgres, without: str | None) -> None:
        super().__init__()
        self._postgres, self._folder, self._http = postgres, cluster.folder, build_opener(ProxyHandler({}))
        (self._folder / "checked.py").write_text(f"from store.settings import *\n{CONTROLS[without][0] if without else ''}\n")
        shutil.copytree(EXAMPLE / "store", self._folder / "store", ignore=shutil.ignore_patterns("__pycache__"))
        self._environment = os.environ | cluster.variables
        self._environment |= {"PGHOST": "127.0.0.1", "PGPORT": str(postgres.port), "PGUSER": "tests", "PGSSLMODE": "disable"}
        self._environment |= {"DJANGO_SETTINGS_MODULE": "checked", "STORE_PARTNERS": f"http://{WEB}", "no_proxy": "*"}
        self._environment |= {
            "PYTHONPATH": f"{self._folder}:{ROOT / 'clients/python/src'}",
            "PYTHONDONTWRITEBYTECODE": "1",
            "QUEUE_BIN": built("--package", "quorate", variable="QUEUE_BIN"),
        }
        manage, labels = [sys.executable, "-m", "django"], self._folder / "labels"
        subprocess.run(["go", "build", "-o", labels, EXAMPLE / "store/labels.go"], cwd=ROOT / "clients/go", check=True)
        subprocess.run([*manage, "migrate", "--run-syncdb", "--verbosity", "0"], env=self._environment, check=True)
        web = ["gunicorn", "--bind", WEB, "--reuse-port", "--threads", "16", "django.core.wsgi:get_wsgi_application()"]
        self._commands: dict[str, list[Any]] = {
            "web process": [sys.executable, "-m", *web],
            "Python worker": [*manage, "quorate_worker", "--concurrency", "8"],
            "Go worker": [labels],
        } | ({} if without == "outbox" else {"relay": [*manage, "quorate_relay"]})
        self.processes = {kind: [self._start(kind) for _ in range(2)] for kind in self._commands}
        self.callback(lambda: [kill(it) for of_kind in self.processes.values() for it in of_kind])
        self.has_ended, self.rollbacks, self.acknowledged = threading.Event(), 0, set[int]()
        self.callback(self.has_ended.set)

    def _start(self, kind: str) -> subprocess.Popen[bytes]:
        with (self._folder / f"{kind}.log").open("ab") as log:
            return subprocess.Popen(self._commands[kind], env=self._environment, cwd=self._folder, stdout=log, stderr=log)

    def replace(self, kind: str, *, drains: bool) -> None:
        """End the older process of a kind, and start another."""
        process = self.processes[kind].pop(0)
        if drains:
            process.terminate()
            process.wait(120)
        kill(process)
        self.processes[kind].append(self._start(kind))

    def deploy_and_roll_back(self) -> None:
        """Run the bad deploy for some seconds."""
        self._deploy(BAD_DEPLOY)
        time.sleep(3)
        self._deploy({})

    def _deploy(self, changes: dict[str, str]) -> None:
        code = (EXAMPLE / "store/tasks.py").read_text()
        for old, new in changes.items():
            assert old in code, f"the example lacks {old}"
            code = code.replace(old, new)
        (self._folder / "store/tasks.py").write_text(code)
        for _ in range(2):
            self.replace("Python worker", drains=True)

    def supervise(self) -> Iterator[str]:
        """Restart the processes that have exited by themselves, as systemd would, and yield their kinds."""
        for kind, processes in self.processes.items():
            for at, process in enumerate(processes):
                if process.poll() is not None:
                    processes[at] = self._start(kind)
                    yield kind

    def query(self, sql: str) -> list[Any]:
        """Return rows, once the database is up."""

        def ask() -> list[list[Any]] | None:
            with suppress(psycopg.OperationalError), self._postgres.connect() as database:
                return [database.execute(sql).fetchall()]
            return None

        return list(wait_until(ask, "the database is down")[0])

    def count(self, rows: str) -> int:
        """Return the number of such rows."""
        return int(self.query(f"SELECT count(*) FROM {rows}")[0][0])

    def _post(self, path: str, **form: object) -> dict[str, Any] | None:
        """Return the response, with `accepted`, or `None` if the outcome is unknown."""
        try:
            with self._http.open(f"http://{WEB}{path}", urlencode(form, doseq=True).encode(), 30) as response:
                return {"accepted": True, **json.load(response)}
        except (OSError, HTTPException, ValueError) as error:
            return {"accepted": False} if getattr(error, "code", 0) == 409 else None

    def order(self, orders: int, rng: random.Random) -> None:
        """Place orders until enough are acknowledged. A customer repeats a request until it gets a clear response."""
        while len(self.acknowledged) < orders and not self.has_ended.wait(rng.expovariate(RATE / 2)):
            items = rng.sample(["piano", "stool", "lamp"], rng.randint(1, 3)) + ["unicorn"] * (rng.random() < 0.05)
            submit = partial(self._post, "/orders", key=rng.getrandbits(64), item=items)
            if (response := wait_until(submit, "the shop takes no orders"))["accepted"]:
                self.acknowledged.add(response["order"])
            else:
                self.rollbacks += 1

    def approve(self) -> None:
        """Approve each order that asks for it, until the request succeeds."""
        approved = set[int]()
        while not self.has_ended.wait(0.5):
            asking = {it for [it] in self.query("SELECT id FROM store_order WHERE state = 'awaiting approval'")}
            approved |= {it for it in asking - approved if self._post(f"/orders/{it}/approve")}

    def violations(self, *, has_deploys: bool) -> Iterator[tuple[str, int]]:
        """Yield what is wrong, each with its order."""
        orders = {order: row for order, *row in self.query("SELECT id, items, state, is_approved FROM store_order")}
        pickups = dict(self.query('SELECT "order", labels FROM store_shipment'))
        shipped = {order: labels for order, labels in pickups.items() if labels is not None}
        payments = dict(self.query('SELECT "order", array_agg(cents) FROM store_payment GROUP BY 1'))
        abandoned = {order for [order] in self.query(ABANDONED)} if has_deploys else set()
        yield from (("charged or shipped without an order", order) for order in (shipped | payments).keys() - orders.keys())
        yield from (("only committed or only acknowledged", order) for order in self.acknowledged ^ orders.keys())
        for order, (items, state, is_approved) in orders.items():
            price, booked = 100 * len(items), sorted(payments.get(order, []))
            if not booked:
                yield "never charged", order
            elif booked not in ([price], [-price, price]):
                yield "charged or refunded twice, or a wrong amount", order
            elif (order in shipped) == (len(booked) == 2):
                yield "both shipped and refunded" if order in shipped else "neither shipped nor refunded", order
            elif order in abandoned and not is_approved:
                continue
            elif order in shipped and shipped[order] != [f"{order}/{it}" for it in items]:
                yield "shipped with wrong labels", order
            elif order not in shipped and not (order in pickups and order % 5 == 0):
                yield "refunded although the carrier didn't decline", order
            elif not is_approved:
                yield "not approved", order
            elif state != "closed":
                yield "never closed", order


def kill(process: subprocess.Popen[bytes]) -> None:
    """Kill a process and its descendants, as the loss of their machine would."""
    for pid in [process.pid, *below(process.pid)] if process.poll() is None else []:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    process.wait()


def faults_of(shop: Shop, cluster: Cluster, postgres: Postgres, dns: Dns, rng: random.Random) -> dict[str, Callable[[], None]]:
    """Return the faults by name. Each one returns once the servers and the database are back."""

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
        DEPLOY: shop.deploy_and_roll_back,
    }


def run(shop: Shop, faults: dict[str, Callable[[], None]], orders: int, rng: random.Random) -> Counter[str]:
    """Inject the faults in rounds while orders come in, and wait for the orders' end. Return the number of each fault."""
    customers = [threading.Thread(target=shop.order, args=(orders, random.Random(rng.random())), daemon=True) for _ in range(2)]
    for thread in [*customers, threading.Thread(target=shop.approve, daemon=True)]:
        thread.start()
    counts = Counter[str]()
    while any(it.is_alive() for it in customers):
        for name in rng.sample(list(faults), len(faults)):
            time.sleep(rng.uniform(0.5, 2))
            faults[name]()
            counts.update([name, *(f"a {it} exited by itself" for it in shop.supervise())])
    progress, deadline = None, 0.0
    unfinished = f"store_order WHERE state != 'closed' AND id NOT IN ({ABANDONED})"
    while (left := shop.count(unfinished)) and (left != progress or time.monotonic() < deadline):
        if left != progress:
            progress, deadline = left, time.monotonic() + STUCK_TIMEOUT
        counts.update(f"a {it} exited by itself" for it in shop.supervise())
        time.sleep(0.5)
    return counts


def main() -> bool:
    """Return whether the run ended as expected."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--orders", type=int, default=1000)
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="fixes the order of faults, not their timing")
    parser.add_argument("--without", choices=CONTROLS)
    asked = parser.parse_args()
    if "SHOP_IS_ISOLATED" not in os.environ:
        variables = {name: it for name, it in os.environ.items() if not name.startswith(("PG", "QUEUE_"))}
        variables |= {"SHOP_IS_ISOLATED": "1", "QUEUE_BIN": built("--package", "quorate", variable="QUEUE_BIN")}
        as_user = ["--map-current-user", "--keep-caps"] if os.geteuid() else []
        os.execvpe("unshare", ["unshare", "--net", "--mount", *as_user, sys.executable, *sys.argv], variables)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    rng, cluster, begun = random.Random(asked.seed), Cluster(is_closed=True, domain="shop.test"), time.monotonic()
    print(f"seed {asked.seed}", flush=True)
    dns, is_expected = Dns(cluster.folder), False
    with cluster, Postgres(fsync=True) as postgres, Shop(cluster, postgres, asked.without) as shop:
        try:
            counts = run(shop, faults_of(shop, cluster, postgres, dns, rng), asked.orders, rng)
            found = Counter[str]()
            for problem, order in shop.violations(has_deploys=DEPLOY in counts):
                if not found[problem]:
                    print(f"order {order}: {problem}; its job:", shop.query(f"SELECT job FROM store_order WHERE id = {order}"))
                found[problem] += 1
            print(*(f"{count:>4}  {name}" for name, count in sorted(counts.items())), sep="\n")
            print(
                f"{shop.count('store_order')} orders committed, {shop.rollbacks} rolled back;",
                f"{shop.count('store_shipment WHERE labels IS NOT NULL')} shipped,",
                f"{shop.count('store_payment WHERE cents < 0')} refunded ({len(shop.query(ABANDONED))} by a deploy)",
                f"in {time.monotonic() - begun:.0f} s; violations: {dict(found) or 'none'}",
            )
            is_whole = len(shop.acknowledged) >= asked.orders and not any("by itself" in it for it in counts)
            is_expected = is_whole and (CONTROLS[asked.without][1] in found if asked.without else not found)
        finally:
            if not is_expected:
                kept = ROOT / "target" / "clients" / f"shop-{asked.seed}"
                shutil.copytree(cluster.folder, kept, ignore=shutil.ignore_patterns("n?", "labels"), dirs_exist_ok=True)
                print(f"logs: {kept}")
    return is_expected


if __name__ == "__main__":
    sys.exit(not main())
