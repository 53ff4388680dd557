"""Workflows as users write them. `test_workflow_programs` runs them, also in worker processes that it kills."""

import asyncio
import os
import random
import time
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path

import quorate
from quorate import StepFailed, WaitTimedOut, current_job

app = quorate.App()
workflow = app.task(workflow=True, backoff={"initial": 0.01}, max_attempts=5, lease=5)
DAY = 0.001


def requests_of(id):
    """Return the requests that a job has made to other services."""
    file = Path(os.environ["WORKFLOW_REQUESTS"], id)
    return file.read_text().splitlines() if file.exists() else []


def record(id, line):
    with Path(os.environ["WORKFLOW_REQUESTS"], id).open("a") as file:
        file.write(f"{line}\n")


def request(what):
    """Call another service, which fails while the test says so."""
    time.sleep(float(os.environ.get("WORKFLOW_LATENCY", 0)))
    earlier = requests_of(current_job().id)
    if f"# {what} is down" in earlier and f"# {what} is up" not in earlier:
        raise ConnectionError(f"{what} is down")
    record(current_job().id, what)
    return what


@workflow
async def saga():
    job = current_job()
    await job.step("charge", request, "charge")
    try:
        await asyncio.gather(job.step("ship", request, "ship"), job.step("invoice", request, "invoice"))
    except StepFailed:
        await job.step("refund", request, "refund")
        raise


@workflow
def article():
    job = current_job()
    try:
        draft = job.step("write", request, "large model")
    except StepFailed:
        draft = job.step("fallback", lambda: f"draft {random.random()}")
    job.step("review", request, f"review {draft}")
    job.receive("approval", "approval")
    job.step("publish", request, f"publish {draft}")


def export_status():
    request("poll")
    if len(requests_of(current_job().id)) < 8:
        raise quorate.Retry("not ready", after=0.02)
    return "ready"


@workflow
def polling():
    return current_job().options(max_attempts=100).step("status", export_status)


@workflow
def expense():
    job = current_job()
    job.step("ask", request, "ask")
    try:
        decision = job.receive("decision", ["approve", "reject"], timeout=3 * DAY)
    except WaitTimedOut:
        job.step("remind", request, "remind")
        decision = job.receive("late decision", ["approve", "reject"])
    return f"{decision.topic}: {decision.value}"


@dataclass
class Item:
    name: str
    price: Decimal


@workflow
async def cart():
    job, items = current_job(), []
    for number in range(500):
        update = await job.receive(f"update-{number}", ["add", "remove", "checkout"], type=Item | None)
        if update.topic == "checkout":
            break
        (items.append if update.topic == "add" else items.remove)(update.value)
    await job.step("charge", request, f"charge {sum(it.price for it in items)}")
    return [it.name for it in items]


def charge(key):
    if f"# declined {key}" not in requests_of(current_job().id):
        record(current_job().id, f"# declined {key}")
        raise ConnectionError("try again")
    request(key)


@workflow
def subscription():
    job = current_job()
    months = (job.last_checkpoint() or 0) + 1
    job.step("charge", charge, key=f"{job.id}/{job.restarts}/charge")
    if months == 24:
        return months
    try:
        return job.receive("month", "cancel", timeout=30 * DAY).value
    except WaitTimedOut:
        job.restart(months)


@workflow
async def chat():
    job = current_job()
    count = await job.last_checkpoint() or 0
    for turn in range(100):
        message = await job.receive(f"message-{turn}", ["say", "leave"])
        if message.topic == "leave":
            return count
        count += 1
        await job.step(f"reply-{turn}", record, job.id, f"{count}: {message.value}")
    return await job.restart(count)
