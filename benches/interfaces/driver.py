"""The driver of the Python client. `feature_times.py` describes its arguments and its output."""

import sys
import time
from collections.abc import Callable

import quorate

ACTION, NAME, COUNT, TEXT = sys.argv[1], sys.argv[2], int(sys.argv[3]), sys.argv[4]
SLOTS = 64

app = quorate.App()


def current_job() -> quorate.Claimed:
    job = quorate.current_job()
    assert isinstance(job, quorate.Claimed)
    return job


@app.task(queue=NAME)
def noop(text: str) -> int:  # noqa: ARG001
    return 1


@app.task(queue=NAME, workflow=True)
def steps(count: int) -> int:
    job = current_job()
    return sum(job.step(f"step-{number}", lambda: 1) for number in range(count))


@app.task(queue=NAME, workflow=True)
def parent(count: int) -> int:
    children = current_job().gather("children", [noop.job("x" * 78) for _ in range(count)])
    return sum(children.results())


@app.task(queue=NAME)
def log(count: int) -> int:
    job = current_job()
    for _ in range(count):
        job.log("x" * 89)
    return count


def add() -> int:
    for _ in range(COUNT):
        noop.add(TEXT)
    return COUNT


def add_many() -> int:
    payloads = [{"text": TEXT} for _ in range(COUNT)]
    return len(app.client.add_all(payloads, queue=NAME, type="noop"))


def set_schedules() -> int:
    for number in range(COUNT):
        app.client.set_schedule(f"{NAME}-{number}", {"text": TEXT}, cron="30 3 * * *", time_zone="Europe/Berlin", queue=NAME)
    return COUNT


ACTIONS: dict[str, Callable[[], int]] = {
    "add": add,
    "add-many": add_many,
    "result": lambda: sum(noop.add(TEXT).result() for _ in range(COUNT)),
    "set-schedules": set_schedules,
    "list-schedules": lambda: len(app.client.schedules()),
    "read-log": lambda: app.client.logs(NAME).count("\n"),
    "list-state": lambda: len(app.client.list(queue=NAME, state="completed")),
    "list-tag": lambda: len(app.client.list(queue=NAME, tags={"customer": "7"})),
}


def main() -> None:
    if ACTION == "work":
        app.run(concurrency=SLOTS)
        return

    app.client.get("warm-up")
    began = time.perf_counter()
    items = ACTIONS[ACTION]()
    print(time.perf_counter() - began, items)


if __name__ == "__main__":
    main()
