"""Runs the shop of `examples/django` with its customers, and judges it only by its own tables.

Every committed order must be charged once, approved, and then shipped, or refunded if the carrier declined. A bad deploy may
refund an order that it finds before its approval.
"""

import json
import os
import random
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, suppress
from functools import partial
from http.client import HTTPException
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlencode
from urllib.request import ProxyHandler, build_opener

import psycopg
from cluster import PORT, ROOT, Cluster, below, built, wait_until

sys.path.append(str(ROOT / "clients/python/tests"))
from postgres import Postgres as Postgres

WEB = f"127.0.0.1:{PORT + 50}"
#: The orders per second while the shop is up.
RATE = 8
#: Orders count as stuck after this long without any progress, s. It exceeds a lease.
STUCK_TIMEOUT = 60
#: The orders that a bad deploy has refunded before they reached the carrier. Their jobs stop after the rollback.
ABANDONED = 'SELECT "order" FROM store_payment WHERE cents < 0 EXCEPT SELECT "order" FROM store_shipment'
#: The exit code of a worker that a poison job has crashed.
POISONED = 77


class Release(NamedTuple):
    """A version of Quorate, and of the shop."""

    #: A checkout with the example and the clients.
    source: Path
    #: The program `queue`.
    program: str


class Shop(ExitStack):
    """The application's processes, its customers and its approver."""

    def __init__(
        self,
        cluster: Cluster,
        postgres: Postgres,
        *,
        settings: str = "",
        has_relay: bool = True,
        variables: Mapping[str, str] | None = None,
    ) -> None:
        """Describe a shop, which `install` and `start` then run. `settings` is Python that follows the example's settings."""
        super().__init__()
        self._postgres = postgres
        self._folder = cluster.folder
        self._settings = settings
        self._http = build_opener(ProxyHandler({}))

        self._environment = os.environ | cluster.variables | dict(variables or {})
        self._environment |= {"PGHOST": "127.0.0.1", "PGPORT": str(postgres.port), "PGUSER": "tests", "PGSSLMODE": "disable"}
        self._environment |= {"DJANGO_SETTINGS_MODULE": "checked", "STORE_PARTNERS": f"http://{WEB}", "no_proxy": "*"}
        self._environment |= {"PYTHONDONTWRITEBYTECODE": "1"}

        self._manage = [sys.executable, "-m", "django"]
        web = ["gunicorn", "--bind", WEB, "--reuse-port", "--threads", "16", "django.core.wsgi:get_wsgi_application()"]
        self._commands = {
            "web process": [sys.executable, "-m", *web],
            "Python worker": [*self._manage, "quorate_worker", "--concurrency", "8"],
            "Go worker": ["./labels"],
        }
        if has_relay:
            self._commands["relay"] = [*self._manage, "quorate_relay"]
        #: The running processes by their kind, the oldest first.
        self.processes: dict[str, list[subprocess.Popen[bytes]]] = {kind: [] for kind in self._commands}
        #: The folder of the latest `install`.
        self._installation = self._folder
        self._installations = 0

        #: Whoever holds this pauses the approver.
        self.approvals = threading.Lock()
        #: The faults and the exits of processes, by their name.
        self.events = Counter[str]()
        self.acknowledged = set[int]()
        self.rollbacks = 0
        self._customers: list[threading.Thread] = []
        self._is_closing = threading.Event()
        self.has_ended = threading.Event()
        self.callback(self._kill_all)
        self.callback(self.has_ended.set)
        self.callback(self._is_closing.set)

    def install(self, release: Release, *edits: Mapping[str, str]) -> None:
        """Install the code that processes run from their next start on. Each edit replaces texts in `tasks.py`."""
        self._installations += 1
        folder = self._folder / f"installation-{self._installations}"
        store = release.source / "examples/django/store"
        shutil.copytree(store, folder / "store", ignore=shutil.ignore_patterns("__pycache__"))
        (folder / "checked.py").write_text(f"from store.settings import *\n{self._settings}\n")

        code = (store / "tasks.py").read_text()
        for old, new in (replacement for edit in edits for replacement in edit.items()):
            assert old in code, f"the example lacks {old}"
            code = code.replace(old, new)
        (folder / "store/tasks.py").write_text(code)

        subprocess.run(
            ["go", "build", "-o", folder / "labels", store / "labels.go"], cwd=release.source / "clients/go", check=True
        )
        self._environment |= {"PYTHONPATH": f"{folder}:{release.source / 'clients/python/src'}", "QUEUE_BIN": release.program}
        self._installation = folder

    def manage(self, *words: str) -> None:
        """Run a command of Django."""
        subprocess.run([*self._manage, *words, "--verbosity", "0"], env=self._environment, check=True, timeout=120)

    def start(self, *kinds: str) -> None:
        """Start two processes of each kind."""
        for kind in kinds:
            self.processes[kind] += [self._launch(kind), self._launch(kind)]

    def stop(self, kind: str) -> None:
        """Drain all processes of a kind."""
        self.supervise()
        while self.processes[kind]:
            drain(self.processes[kind].pop())

    def replace(self, kind: str, *, drains: bool) -> None:
        """End the older process of a kind, and start another."""
        self.supervise()
        process = self.processes[kind].pop(0)
        if drains:
            drain(process)
        else:
            kill(process)
        self.processes[kind].append(self._launch(kind))

    def roll(self, kind: str) -> None:
        """Drain and replace the processes of a kind, one at a time."""
        for _ in range(len(self.processes[kind])):
            self.replace(kind, drains=True)

    def supervise(self) -> None:
        """Restart the processes that have exited, as systemd would, and count them in `events`."""
        for kind, processes in self.processes.items():
            for index, process in enumerate(processes):
                if process.poll() is not None:
                    cause = "was crashed by a poison job" if process.returncode == POISONED else "exited by itself"
                    self.events[f"a {kind} {cause}"] += 1
                    processes[index] = self._launch(kind)

    def _launch(self, kind: str) -> subprocess.Popen[bytes]:
        with (self._folder / f"{kind}.log").open("ab") as log:
            return subprocess.Popen(self._commands[kind], env=self._environment, cwd=self._installation, stdout=log, stderr=log)

    def _kill_all(self) -> None:
        for processes in self.processes.values():
            for process in processes:
                kill(process)

    def open(self, rng: random.Random) -> None:
        """Start the approver and the customers."""
        self._customers = [
            threading.Thread(target=self._order, args=(random.Random(rng.random()),), daemon=True) for _ in range(2)
        ]
        for thread in [*self._customers, threading.Thread(target=self._approve, daemon=True)]:
            thread.start()

    def has_orders(self, orders: int) -> bool:
        """Return whether this many orders are acknowledged."""
        assert all(customer.is_alive() for customer in self._customers), "a customer has given up"
        return len(self.acknowledged) >= orders

    def finish_orders(self) -> None:
        """Take no further orders, and wait until all are closed, or make no progress."""
        self._is_closing.set()
        for customer in self._customers:
            customer.join()

        unfinished = f"store_order WHERE state != 'closed' AND id NOT IN ({ABANDONED})"
        fewest = self.count(unfinished)
        deadline = time.monotonic() + STUCK_TIMEOUT
        while fewest and time.monotonic() < deadline:
            self.supervise()
            time.sleep(0.5)
            if (left := self.count(unfinished)) < fewest:
                fewest = left
                deadline = time.monotonic() + STUCK_TIMEOUT

    def report(self, *, has_bad_deploys: bool) -> Counter[str]:
        """Print the results of the run, and return the number of each violation."""
        violations = Counter[str]()
        for problem, order in self._violations(has_deploys=has_bad_deploys):
            if not violations[problem]:
                print(f"order {order}: {problem}; its job:", self.query(f"SELECT job FROM store_order WHERE id = {order}"))
            violations[problem] += 1

        for name, count in sorted(self.events.items()):
            print(f"{count:>4}  {name}")
        print(
            f"{self.count('store_order')} orders committed, {self.rollbacks} rolled back;",
            f"{self.count('store_shipment WHERE labels IS NOT NULL')} shipped,",
            f"{self.count('store_payment WHERE cents < 0')} refunded ({len(self.query(ABANDONED))} by a deploy);",
            f"violations: {dict(violations) or 'none'}",
        )

        assert not any("by itself" in name for name in self.events), "a process has exited by itself"
        return violations

    def keep_logs(self, name: str) -> None:
        """Copy the logs of all processes to a folder that outlasts the run."""
        kept = ROOT / "target" / "clients" / name
        shutil.copytree(self._folder, kept, ignore=shutil.ignore_patterns("n?", "labels"), dirs_exist_ok=True)
        print(f"logs: {kept}")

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

    def _order(self, rng: random.Random) -> None:
        """Place orders until the shop closes. A customer repeats a request until it gets a clear response."""
        while not self._is_closing.wait(rng.expovariate(RATE / 2)):
            items = rng.sample(["piano", "stool", "lamp"], rng.randint(1, 3)) + ["unicorn"] * (rng.random() < 0.05)
            submit = partial(self._post, "/orders", key=rng.getrandbits(64), item=items)
            if (response := wait_until(submit, "the shop takes no orders"))["accepted"]:
                self.acknowledged.add(response["order"])
            else:
                self.rollbacks += 1

    def _approve(self) -> None:
        """Approve each order that asks for it, until the request succeeds."""
        approved = set[int]()
        while not self.has_ended.wait(0.5):
            with self.approvals:
                asking = {it for [it] in self.query("SELECT id FROM store_order WHERE state = 'awaiting approval'")}
                approved |= {it for it in asking - approved if self._post(f"/orders/{it}/approve")}

    def _violations(self, *, has_deploys: bool) -> Iterator[tuple[str, int]]:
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


def drain(process: subprocess.Popen[bytes]) -> None:
    """End a process as a deploy would."""
    process.terminate()
    process.wait(120)


def kill(process: subprocess.Popen[bytes]) -> None:
    """Kill a process and its descendants, as the loss of their machine would."""
    for pid in [process.pid, *below(process.pid)] if process.poll() is None else []:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    process.wait()


def current_release() -> Release:
    """Return this checkout, with the program that `QUEUE_BIN` names, or a new build."""
    return Release(ROOT, built("--package", "quorate", variable="QUEUE_BIN"))


def enter_namespaces() -> None:
    """Restart this script with its own network and mounts, and without settings for a real cluster or database."""
    if "SHOP_IS_ISOLATED" not in os.environ:
        variables = {name: value for name, value in os.environ.items() if not name.startswith(("PG", "QUEUE_"))}
        variables |= {"SHOP_IS_ISOLATED": "1", "QUEUE_BIN": current_release().program}
        as_user = ["--map-current-user", "--keep-caps"] if os.geteuid() else []
        os.execvpe("unshare", ["unshare", "--net", "--mount", *as_user, sys.executable, *sys.argv], variables)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
