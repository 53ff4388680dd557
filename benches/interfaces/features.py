"""The features that `feature_times.py` times: how each is prepared, timed and checked."""

import importlib
import json
import os
import random
import string
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import batched
from typing import Any

from cluster import PORT, ROOT, Cluster

CLIENTS = ("python", "typescript", "go", "rust")
NATIVE = ("http", "cli", *CLIENTS)
ALL = ("http", "sqs", "cli", *CLIENTS)
#: The queue, or the job, that the features which only read have in common.
PREPARED = "prepared"
LOG_LINE = "x" * 89 + "\n"
#: The time limit of one measurement, s.
TIMEOUT = 60
#: The same where a lost log would never arrive.
LOG_TIMEOUT = 6


class WorkNotDone(Exception):
    """A driver has failed, or a count is wrong."""


def expect(what: str, found: int, wanted: int) -> None:
    if found != wanted:
        raise WorkNotDone(f"{found} {what} instead of {wanted}")


def wait_for(condition: Callable[[], bool], what: str, began: float, timeout: float = TIMEOUT) -> float:
    """Return the seconds until the condition holds. Its polls get rarer, so that they cost little and add at most 2 %."""
    while not condition():
        elapsed = time.perf_counter() - began
        if elapsed > timeout:
            raise WorkNotDone(f"not within {timeout} s: {what}")
        time.sleep(max(0.0005, elapsed / 50))
    return time.perf_counter() - began


def random_text(payload_bytes: int) -> str:
    """Return the text that makes `{"text": …}` this long."""
    letters = random.Random(0).choices(string.ascii_letters + " " * 9, k=payload_bytes - len('{"text": ""}'))
    return "".join(letters)


@dataclass
class Trial:
    """One measurement of a feature through an interface."""

    cluster: Cluster
    interface: str
    driver: list[str]
    environment: dict[str, str]
    #: A queue of its own.
    name: str
    count: int
    text: str

    def drive(self, action: str, name: str = "") -> float:
        """Run an action of the driver, and return the seconds that it reports."""
        command = [*self.driver, action, name or self.name, str(self.count), self.text]
        ended = subprocess.run(
            command, cwd=self.cluster.folder, env=self.environment, capture_output=True, text=True, timeout=TIMEOUT
        )
        if ended.returncode:
            raise WorkNotDone(ended.stderr[-2000:])

        seconds, items = ended.stdout.split()
        expect("items", int(items), self.count)
        return float(seconds)

    def jobs_in(self, state: str) -> int:
        return int(self.cluster.call("GET", f"/queues/{self.name}")["by_status"].get(state, 0))

    def run_job(self, id: str, job_type: str, count: int) -> Any:
        """Add a job for the worker, and return its result."""
        payload = {"text": self.text} if job_type == "noop" else {"count": count}
        self.cluster.call("POST", "/work/add", {"work_id": id, "queue": self.name, "work_type": job_type, "payload": payload})

        for _ in range(TIMEOUT // 5):
            job = self.cluster.call("GET", f"/work/get/{id}?wait_ms=5000")
            if job["state"] == "completed":
                return job.get("result")
        raise WorkNotDone(f"the job {id} is {job['state']}: {job.get('error')}")

    @contextmanager
    def process(self, command: list[str]) -> Iterator[None]:
        """Run a program during the block, and add the end of its output to a failure."""
        log = self.cluster.folder / f"{self.name}.log"
        with log.open("wb") as output:
            process = subprocess.Popen(command, env=self.environment, stdin=subprocess.DEVNULL, stdout=output, stderr=output)

        try:
            yield
        except WorkNotDone as error:
            raise WorkNotDone(f"{error}\n{log.read_text()[-2000:]}") from error
        finally:
            process.terminate()
            try:
                process.wait(10)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()

    @contextmanager
    def worker(self, job_type: str) -> Iterator[None]:
        """Run the interface's worker, which has completed one job when the block begins."""
        with self.process([*self.driver, "work", self.name, "0", job_type]):
            self.run_job(f"{self.name}-first", job_type, 1)
            yield

    def drain(self, job_type: str, payload: object) -> float:
        """Fill the paused queue, and resume it. Return the time of that by `perf_counter`, once all jobs are completed."""
        self.cluster.call("POST", f"/queues/{self.name}/pause")
        job = {"queue": self.name, "work_type": job_type, "payload": payload}
        add_jobs(self.cluster, [job | {"work_id": f"{self.name}-{number}"} for number in range(self.count)])

        began = time.perf_counter()
        self.cluster.call("POST", f"/queues/{self.name}/resume")
        wait_for(lambda: self.jobs_in("completed") == self.count + 1, "all jobs are completed", began)
        return began

    def log_lines(self, id: str) -> int:
        pieces = self.cluster.call("GET", f"/work/logs/{id}")["pieces"]
        return sum(piece["text"].count("\n") for piece in pieces)


def add_jobs(cluster: Cluster, jobs: list[dict[str, Any]]) -> None:
    batch_size = min(1000, 2**20 // len(json.dumps(jobs[0])))
    for batch in batched(jobs, batch_size, strict=False):
        cluster.call("POST", "/work/add_batch", {"items": batch})


def add_completed_jobs(cluster: Cluster, jobs: list[dict[str, Any]]) -> None:
    """Add jobs to the prepared queue, and complete all its jobs."""
    add_jobs(cluster, jobs)

    claim = {"node_id": "preparation", "queues": [PREPARED], "max": 1000}
    while claimed := cluster.call("POST", "/work/claim_batch", claim)["items"]:
        completions = [{"work_id": job["work_id"], "token": job["token"], "result": 1} for job in claimed]
        cluster.call("POST", "/work/complete_batch", {"items": completions})


def prepared_jobs(count: int, text: str, customer: str = "1") -> list[dict[str, Any]]:
    return [{"queue": PREPARED, "payload": {"text": text}, "tags": {"customer": customer}}] * count


def prepare_nothing(_cluster: Cluster, _count: int, _text: str) -> None:
    pass


def prepare_backlog(cluster: Cluster, count: int, text: str) -> None:
    add_jobs(cluster, prepared_jobs(count, text))


def prepare_states(cluster: Cluster, count: int, text: str) -> None:
    """Complete the jobs to find, and add 23,000 others."""
    add_completed_jobs(cluster, prepared_jobs(count, text))
    add_jobs(cluster, prepared_jobs(23_000, text))


def prepare_tags(cluster: Cluster, count: int, text: str) -> None:
    """Shuffle the jobs to find among 23,000 others, and complete half of all."""
    jobs = prepared_jobs(count, text, customer="7") + prepared_jobs(23_000, text)
    random.Random(0).shuffle(jobs)

    half = len(jobs) // 2
    add_completed_jobs(cluster, jobs[:half])
    add_jobs(cluster, jobs[half:])


def prepare_schedules(cluster: Cluster, count: int, text: str) -> None:
    schedule = {"cron": "30 3 * * *", "time_zone": "Europe/Berlin", "job": {"payload": {"text": text}}}
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(lambda number: cluster.call("PUT", f"/schedules/s{number}", schedule), range(count)))


def prepare_log(cluster: Cluster, count: int, _text: str) -> None:
    cluster.call("POST", "/work/add", {"work_id": PREPARED, "queue": PREPARED})
    token = cluster.call("POST", "/work/claim", {"node_id": "preparation", "queues": [PREPARED]})["work"]["token"]
    lease = {"work_id": PREPARED, "token": token}

    def is_stored(piece: dict[str, Any]) -> bool:
        receipts = cluster.call("POST", "/work/logs", {"items": [piece]})["items"]
        return bool(receipts[0].get("status") == "stored")

    output = LOG_LINE * count
    piece_bytes = 2**17
    for offset in range(0, len(output), piece_bytes):
        end = offset + piece_bytes
        piece = lease | {"offset": offset, "text": output[offset:end], "last": end >= len(output)}
        wait_for(partial(is_stored, piece), "the log is stored", time.perf_counter())
    cluster.call("POST", "/work/complete", lease)


def time_adds(action: str, trial: Trial) -> float:
    seconds = trial.drive(action)
    expect("pending jobs", trial.jobs_in("pending"), trial.count)
    return seconds


def time_processing(trial: Trial) -> float:
    with trial.worker("noop"):
        began = trial.drain("noop", {"text": trial.text})
        return time.perf_counter() - began


def time_results(trial: Trial) -> float:
    with trial.worker("noop"):
        seconds = trial.drive("result")
        expect("completed jobs", trial.jobs_in("completed"), trial.count + 1)
    return seconds


def time_workflow(job_type: str, trial: Trial) -> float:
    with trial.worker(job_type):
        began = time.perf_counter()
        result = trial.run_job(trial.name, job_type, trial.count)
        seconds = time.perf_counter() - began

        expect("results", result, trial.count)
        if job_type == "parent":
            # The first job and its child, and the parent.
            expect("completed jobs", trial.jobs_in("completed"), trial.count + 3)
    return seconds


def time_setting_schedules(trial: Trial) -> float:
    seconds = trial.drive("set-schedules")

    schedules = trial.cluster.call("GET", f"/schedules?after={trial.name}")["schedules"]
    expect("schedules", sum(it["job"]["queue"] == trial.name for it in schedules), trial.count)
    return seconds


def time_log_lines(trial: Trial) -> float:
    with trial.worker("log"):
        began = time.perf_counter()
        trial.run_job(trial.name, "log", trial.count)
        return wait_for(lambda: trial.log_lines(trial.name) == trial.count, "all lines are stored", began)


def time_logging_jobs(trial: Trial) -> float:
    unseen = [f"{trial.name}-{number}" for number in range(trial.count - 1, -1, -23)]

    def has_sampled_logs() -> bool:
        while unseen and trial.log_lines(unseen[-1]) == 1:
            unseen.pop()
        return not unseen

    # The servers' allowance for logs refills after the previous trial.
    if trial.count > 100:
        time.sleep(0.5)
    with trial.worker("log"):
        began = trial.drain("log", {"count": 1})
        return wait_for(has_sampled_logs, "the log of every 23rd job is stored", began, LOG_TIMEOUT)


def time_reading(action: str, trial: Trial) -> float:
    return trial.drive(action, PREPARED)


def time_backup(trial: Trial) -> float:
    seconds = trial.drive("backup")

    file = trial.cluster.folder / trial.name
    report = json.loads(trial.cluster.operate("backup", "--verify", str(file), "-o", "json"))
    file.unlink()
    # The cluster also has the job `warm-up`.
    expect("jobs in the backup", report["jobs"], trial.count + 1)
    return seconds


@contextmanager
def outbox_database(program: str) -> Iterator[Any]:
    """Run the PostgreSQL of the Python client's tests."""
    os.environ["QUEUE_BIN"] = program
    sys.path += [str(ROOT / "clients/python/src"), str(ROOT / "clients/python/tests")]
    postgres = importlib.import_module("postgres").Postgres(fsync=True)
    postgres.port = PORT + 50
    postgres.url = postgres.url_of("tests")

    with postgres:
        yield postgres


def time_outbox(trial: Trial) -> float:
    if trial.interface == "cli":
        return time_adds("add-many", trial)

    job = json.dumps({"queue": trial.name, "work_type": "noop", "payload": {"text": trial.text}})
    insert = "INSERT INTO quorate_outbox (job) SELECT %s::json FROM generate_series(1, %s)"
    with (
        outbox_database(trial.driver[0]) as postgres,
        postgres.create_outbox() as database,
        trial.process([*trial.driver, "--database", postgres.url]),
    ):
        database.execute(insert, [job, 1])
        wait_for(lambda: trial.jobs_in("pending") == 1, "the first row is relayed", time.perf_counter())

        database.execute(insert, [job, trial.count])
        return wait_for(lambda: trial.jobs_in("pending") == trial.count + 1, "all rows are relayed", time.perf_counter())


@dataclass
class Feature:
    name: str
    item: str
    sizes: tuple[int, int]
    interfaces: tuple[str, ...]
    #: Returns the seconds that a trial's work took.
    measure: Callable[[Trial], float]
    #: Runs once for all trials of a size.
    prepare: Callable[[Cluster, int, str], None] = prepare_nothing
    payload_bytes: int = 90
    #: Whether the command line starts a process for each item.
    cli_forks: bool = False


BACKUP = ("http", "cli", "rust")
LARGE = 100_000
FEATURES = [
    Feature("add", "jobs", (37, 1300), ALL, partial(time_adds, "add"), cli_forks=True),
    Feature("add-many", "jobs", (37, 23_000), ALL, partial(time_adds, "add-many")),
    Feature("process", "jobs", (37, 23_000), ALL, time_processing, cli_forks=True),
    Feature("add-100kb", "jobs", (7, 370), ALL, partial(time_adds, "add-many"), payload_bytes=LARGE),
    Feature("process-100kb", "jobs", (7, 370), ALL, time_processing, payload_bytes=LARGE, cli_forks=True),
    Feature("result", "jobs", (7, 370), NATIVE, time_results, cli_forks=True),
    Feature("steps", "steps", (7, 930), NATIVE, partial(time_workflow, "steps"), cli_forks=True),
    Feature("children", "children", (37, 23_000), NATIVE, partial(time_workflow, "parent"), cli_forks=True),
    Feature("set-schedules", "schedules", (37, 730), NATIVE, time_setting_schedules, cli_forks=True),
    Feature("list-schedules", "schedules", (37, 2300), NATIVE, partial(time_reading, "list-schedules"), prepare_schedules),
    Feature("write-log", "lines", (37, 2300), NATIVE, time_log_lines),
    Feature("logging-jobs", "jobs", (37, 2300), NATIVE, time_logging_jobs, cli_forks=True),
    Feature("read-log", "lines", (37, 23_000), NATIVE, partial(time_reading, "read-log"), prepare_log),
    Feature("list-state", "jobs", (37, 23_000), NATIVE, partial(time_reading, "list-state"), prepare_states),
    Feature("list-tag", "jobs", (37, 23_000), NATIVE, partial(time_reading, "list-tag"), prepare_tags),
    Feature("backup", "jobs", (37, 230_000), BACKUP, time_backup, prepare_backlog),
    Feature("backup-100kb", "jobs", (7, 730), BACKUP, time_backup, prepare_backlog, payload_bytes=LARGE),
    Feature("outbox", "jobs", (37, 23_000), ("cli", "relay"), time_outbox),
]
