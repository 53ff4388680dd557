#!/usr/bin/env python3
"""The outbox on a closed cluster of three servers, and a PostgreSQL that fsyncs. Requires `clients/python[dev]`.

benches/clients/outbox_relay.py kills [TRANSACTIONS]   kills every part, and fails if a job is lost, repeated or out of order
benches/clients/outbox_relay.py latency                the time from a commit until a worker has the job, and the cost of idling
benches/clients/outbox_relay.py drain [ROWS…]          the time to relay a backlog, beside `queue add --file`
benches/clients/outbox_relay.py django                 the time of a request while the cluster is up, and while it is down
"""

import itertools
import json
import multiprocessing
import os
import random
import statistics
import subprocess
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Any

import psycopg
from cluster import ROOT, VOTERS, Cluster, below, built, wait_until

import quorate

sys.path.append(str(ROOT / "clients/python/tests"))
from postgres import Postgres

QUEUE = built("--package", "quorate", variable="QUEUE_BIN")
GROUPS = 50
app = quorate.App()
relays: list[subprocess.Popen[bytes]] = []
urlpatterns: list[Any] = []


@app.task
def record(group: int, number: int, is_kept: bool = True) -> None:
    """Do nothing: the checks read the arguments."""


@contextmanager
def systems() -> Iterator[tuple[Cluster, Postgres]]:
    """Provide an empty cluster and an empty outbox, which the environment names."""
    os.environ.pop("QUEUE_ACCESS_TOKEN", None)
    with Cluster(is_closed=True) as cluster, Postgres(fsync=True) as postgres:
        os.environ.update(QUEUE_BIN=QUEUE, QUEUE_ADDR=cluster.address, QUEUE_ACCESS_TOKEN=cluster.token)
        os.environ["QUEUE_OUTBOX_DATABASE"] = postgres.url
        postgres.create_outbox().close()
        try:
            yield cluster, postgres
        finally:
            restart_relays(0)


def restart_relays(count: int) -> None:
    """Kill all relays, and start this many."""
    for relay in relays:
        assert relay.poll() is None, "a relay has exited"
        relay.kill()
        relay.wait()
    relays[:] = [subprocess.Popen([QUEUE, "outbox", "relay"], stderr=subprocess.DEVNULL) for _ in range(count)]


def wait_until_relayed(postgres: Postgres, where: str = "true") -> None:
    """Wait until the outbox has no such row."""
    with postgres.connect() as database:
        sql = f"SELECT 1 FROM quorate_outbox WHERE {where} LIMIT 1"
        wait_until(lambda: not database.execute(sql).fetchone(), "rows remain", 600)


def produce(url: str, rollbacks: Any) -> None:
    """Add one or two jobs per transaction, and roll back a fifth. A group's counter is the record of what was committed."""
    while True:
        with suppress(psycopg.OperationalError), psycopg.connect(url) as database:
            while True:
                group, is_kept = random.randrange(GROUPS), random.random() >= 0.2
                database.execute("UPDATE groups SET commits = commits + 1 WHERE id = %s", [group])
                for _ in range(random.randint(1, 2)):
                    [[number]] = database.execute("UPDATE groups SET jobs = jobs + 1 WHERE id = %s RETURNING jobs", [group])
                    task = record.options(group=str(group))
                    if number % 2:
                        task.add_in_transaction(database, group, number, is_kept)
                    else:
                        database.execute(
                            "INSERT INTO quorate_outbox (job) VALUES (%s)", [task.outbox_json(group, number, is_kept)]
                        )
                    time.sleep(random.expovariate(150))
                database.commit() if is_kept else database.rollback()
                rollbacks.value += not is_kept
        time.sleep(0.05)


def kills(transactions: int = 10_000) -> None:
    """Kill each part in turn, and compare the queue with the database."""
    with systems() as (cluster, postgres):
        with postgres.connect() as database:
            database.execute(
                f"CREATE TABLE groups AS SELECT id, 0 AS jobs, 0 AS commits FROM generate_series(0, {GROUPS}) AS id"
            )
        context = multiprocessing.get_context("fork")  # A producer lives too briefly to import this program.
        rollbacks = [context.RawValue("i") for _ in range(4)]
        faults = Counter[str]()
        for fault in itertools.cycle(["relays", "leader", "relays", "cluster", "relays", "PostgreSQL"]):
            producers = [context.Process(target=produce, args=(postgres.url, it), daemon=True) for it in rollbacks]
            for producer in producers:
                producer.start()
            time.sleep(random.uniform(0.5, 1.5))
            faults[fault] += len(relays) if fault == "relays" else 1
            if fault == "relays":
                restart_relays(2)
            elif fault == "PostgreSQL":
                postgres.kill()
                postgres.start()
            else:
                voters = VOTERS if fault == "cluster" else [wait_until(cluster.leader, "no leader")]
                for action, voter in itertools.product([cluster.kill, cluster.start], voters):
                    action(voter)
            for producer in producers:
                producer.kill()
                producer.join()
            faults["producers"] += len(producers)
            with postgres.connect() as database:
                [[commits]] = database.execute("SELECT sum(commits) FROM groups")
            if commits + sum(it.value for it in rollbacks) >= transactions:
                break
        with postgres.connect() as database:
            # The lock waits for the last commits of the killed producers.
            counts = dict(database.execute("SELECT id, jobs FROM groups FOR UPDATE").fetchall())
        wait_until_relayed(postgres)
        received = defaultdict(list)
        while jobs := cluster.call("POST", "/work/claim_batch", {"node_id": "check", "max": GROUPS})["items"]:
            for job in jobs:
                received[job["payload"]["group"]].append(
                    job["payload"]["number"] if job["payload"]["is_kept"] else "rolled back"
                )
            cluster.call(
                "POST", "/work/complete_batch", {"items": [{"work_id": it["work_id"], "token": it["token"]} for it in jobs]}
            )
        wrong = {group: received[group] for group, count in counts.items() if received[group] != list(range(1, count + 1))}
        print(f"{commits} commits, {sum(it.value for it in rollbacks)} rollbacks; killed: {dict(faults)}")
        print(f"{sum(counts.values())} jobs committed, {sum(map(len, received.values()))} received; {len(wrong)} groups differ")
        assert not wrong, wrong


def percentiles(seconds: list[float]) -> str:
    """Describe a distribution of times."""
    return f"p50 {statistics.median(seconds) * 1e3:.1f} ms, p99 {statistics.quantiles(seconds, n=100)[98] * 1e3:.1f} ms"


def latency(jobs: int = 300) -> None:
    """Commit about 50 jobs per second, with one relay."""

    def work() -> dict[str, float]:
        claimed: dict[str, float] = {}
        while len(claimed) < jobs:
            items = cluster.call("POST", "/work/claim_batch", {"node_id": "w", "max": 100, "wait_ms": 5000})["items"]
            assert items, "no job has arrived"
            claimed |= dict.fromkeys([it["work_id"] for it in items], time.monotonic())
        return claimed

    def cpu_seconds() -> list[float]:
        return [sum(time.clock_gettime(~pid << 3 | 2) for pid in it) for it in ([relays[0].pid], below(postgres.process.pid))]

    with systems() as (cluster, postgres), postgres.connect(autocommit=False) as database, ThreadPoolExecutor() as thread:
        restart_relays(1)
        working, committed = thread.submit(work), {}
        for number in range(jobs):
            time.sleep(random.expovariate(50))
            id = record.add_in_transaction(database, 0, number)
            committed[id] = time.monotonic()
            database.commit()
        print("commit to worker:", percentiles([working.result()[id] - at for id, at in committed.items()]))
        before = cpu_seconds()
        time.sleep(3)
        print(
            "idle CPU of the relay and PostgreSQL:", *(f"{(b - a) / 3:.1%}" for a, b in zip(before, cpu_seconds(), strict=True))
        )


def drain(*counts: int) -> None:
    """Add jobs of 128 bytes, each time to a new cluster."""
    job = json.dumps({"payload": "x" * 126})
    for count in counts or (100_000, 1_000_000):
        with systems() as (cluster, postgres), postgres.connect() as database:
            database.execute("INSERT INTO quorate_outbox (job) SELECT %s::json FROM generate_series(1, %s)", [job, count])
            database.execute("CHECKPOINT")
            began = time.monotonic()
            restart_relays(2)
            wait_until_relayed(postgres, f"seq = {count}")
            relayed = time.monotonic() - began
            assert cluster.call("GET", "/work/count")["count"] == count
        with systems() as (cluster, _):
            (file := cluster.folder / "jobs.jsonl").write_text(f"{job}\n" * count)
            began = time.monotonic()
            subprocess.run([QUEUE, "add", "--file", file], check=True, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
            print(f"{count} jobs: two relays {relayed:.2f} s, queue add --file {time.monotonic() - began:.2f} s", flush=True)


def greet() -> None:
    """Do nothing."""


def django(requests: int = 500) -> None:
    """Call a view that inserts a row and enqueues a task in one transaction."""
    from django import conf, db, http, setup, test, urls

    def view(_: Any) -> Any:
        with db.transaction.atomic(), db.connection.cursor() as cursor:
            cursor.execute("INSERT INTO users DEFAULT VALUES")
            return http.HttpResponse(globals()["greet"].enqueue().id)

    def request() -> float:
        began = time.monotonic()
        assert browser.post("/").status_code == 200
        return time.monotonic() - began

    with systems() as (cluster, postgres):
        default = {"ENGINE": "django.db.backends.postgresql", "HOST": "127.0.0.1", "PORT": postgres.port}
        conf.settings.configure(
            ROOT_URLCONF=__name__,
            DATABASES={"default": default | {"USER": "tests", "NAME": "postgres"}},
            TASKS={"default": {"BACKEND": "quorate.django.QuorateBackend", "OPTIONS": {"outbox": True}}},
        )
        setup()
        from django.tasks import task

        from quorate.django import get_app

        globals()["greet"], browser = task(greet), test.Client()
        urlpatterns.append(urls.path("", view))
        db.connection.cursor().execute("CREATE TABLE users (id serial)")
        restart_relays(2)
        for state, action in (("up", cluster.kill), ("down", cluster.start)):
            print(f"cluster {state}:", percentiles([request() for _ in range(requests)]))
            for voter in VOTERS:
                action(voter)
        wait_until_relayed(postgres)
        get_app().run(burst=True, log_level="warning")
        completed = sum(it["state"] == "completed" for it in cluster.jobs("default"))
        print(f"{completed} of {2 * requests} jobs completed")
        assert completed == 2 * requests


if __name__ == "__main__":
    parts: dict[str, Any] = {"kills": kills, "latency": latency, "drain": drain, "django": django}
    if len(sys.argv) < 2 or sys.argv[1] not in parts:
        sys.exit(__doc__)
    parts[sys.argv[1]](*map(int, sys.argv[2:]))
