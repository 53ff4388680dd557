"""What a run asks before its steps: interrupted steps, parallel branches, and values that travel with the next request."""

import asyncio
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from servers import until
from test_deploys import deploy_while_waiting, stop_reason
from test_examples import running
from test_resume import app, queue, workflow
from test_resume_faults import SHORTAGE, wire

import quorate
from quorate import current_job

__all__ = ["app", "queue", "wire", "workflow"]

KILLED_WORKER = """
import os, signal, sys, quorate

def work(job):
    job.step("charge", int)
    job.step("ship", os.kill, os.getpid(), signal.SIGKILL)

quorate.Worker(work, sys.argv[2], workflow=True, client=quorate.AsyncClient(sys.argv[1])).run()
"""


@pytest.fixture
def interrupted(server, client, queue):
    """A job of the type `order`, whose worker was killed in the step `ship`."""
    added = client.add({}, queue=queue, type="order", lease=2, backoff={"initial": 0})
    worker = subprocess.run([sys.executable, "-c", KILLED_WORKER, server.address, queue], timeout=20, check=False)
    assert worker.returncode == -signal.SIGKILL
    assert (client.get(added.id).saved.steps, client.get(added.id).saved.started_steps) == (["charge"], ["ship"])
    return added


@pytest.fixture
def short_steps(monkeypatch):
    """Count every step as short, even on a busy machine."""
    monkeypatch.setattr("quorate._workflow._SHORT_STEP", 60)


@pytest.fixture
def no_timer(monkeypatch):
    monkeypatch.setattr("quorate._save_timer.SaveTimer.start", lambda *_: None)


def test_an_interrupted_step_keeps_the_job_on_its_path(app, client, workflow, interrupted):
    done, names = [], ["refund"]

    @workflow
    def order():
        current_job().step("charge", pytest.fail)
        current_job().step(names[-1], done.append, names[-1])
        return list(client.saved(current_job().id).steps)

    with running(app.worker()):
        assert "ship" in until(lambda: stop_reason(client, interrupted))
        names.append("ship")
        # Its value is saved at once, so a crash that follows the step can't repeat it again.
        assert (interrupted.result(20), done) == (["charge", "ship"], ["ship"])


def test_an_interrupted_step_with_one_attempt_fails_the_job_until_a_retry(app, client, workflow, interrupted):
    done = []

    @workflow
    def order():
        current_job().step("charge", pytest.fail)
        try:
            current_job().options(max_attempts=1).step("ship", done.append, "ship")
        except Exception:
            current_job().step("refund", done.append, "refund")

    with running(app.worker()):
        assert ("step ship was interrupted" in interrupted.wait(20).error, done) == (True, [])
        client.retry(interrupted.id)
        interrupted.result(20)
    assert done == ["ship"]


def test_an_async_branch_waits_until_the_others_have_caught_up(app, client, queue):
    done, is_deployed = [], []

    async def new_branch():
        if is_deployed:
            await current_job().step("mail", done.append, "mail")

    async def old_branch():
        if is_deployed:
            await current_job().step("audit", asyncio.sleep, 0.1)
        await current_job().step("charge", done.append, "charge")

    @app.task(workflow=True, queue=queue, changed=["audit"])
    async def order():
        await asyncio.gather(new_branch(), old_branch())
        await current_job().receive("go", "go")

    with running(app.worker()):
        ended = deploy_while_waiting(client, order.add(), lambda: is_deployed.append(True))
    assert (ended.state, done) == ("completed", ["charge", "mail"])


def test_a_thread_waits_until_the_others_have_caught_up(app, client, workflow, wire, monkeypatch):
    monkeypatch.setattr("quorate._path._BRANCH_TIMEOUT", 20)
    done, is_deployed = [], []

    @workflow
    def order():
        job = current_job()
        with ThreadPoolExecutor() as pool:
            if is_deployed:
                wire.verbs.clear()
                pool.submit(job.step, "mail", done.append, "mail")
                until(lambda: "proceed" in wire.verbs)
            job.step("charge", done.append, "charge")
        job.receive("go", "go")

    with running(app.worker()):
        ended = deploy_while_waiting(client, order.add(), lambda: is_deployed.append(True))
    assert (ended.state, done) == ("completed", ["charge", "mail"])


@pytest.mark.parametrize("is_async", [False, True])
def test_a_job_stops_only_after_its_running_step_has_saved(app, client, queue, monkeypatch, is_async):
    monkeypatch.setattr("quorate._path._BRANCH_TIMEOUT", 0.2)
    done, names = [], ["ship"]

    def run(name):
        time.sleep(0.5 if name == "audit" else 0)
        done.append(name)

    def plain():
        job = current_job()
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda it: job.step(it, run, it), names))
        job.receive("go", "go")

    async def coroutine():
        await asyncio.gather(*(current_job().step(it, run, it) for it in names))
        await current_job().receive("go", "go")

    def deploy():
        names[:] = "audit", "refund"

    order = app.task(workflow=True, queue=queue, changed=["audit"])(coroutine if is_async else plain)
    with running(app.worker()):
        stopped = deploy_while_waiting(client, order.add(), deploy)
    assert ("ship" in stopped.saved.stopped, stopped.saved.steps, done) == (True, ["ship", "audit"], ["ship", "audit"])
    client.cancel(stopped.id)


@pytest.mark.usefixtures("short_steps")
@pytest.mark.parametrize("is_async", [False, True])
def test_a_timer_saves_the_value_while_the_function_blocks(app, client, workflow, is_async):
    def plain():
        current_job().step("a", int)
        return until(lambda: client.saved(current_job().id).steps)

    async def coroutine():
        await current_job().step("a", int)
        return until(lambda: client.saved(current_job().id).steps)

    work = workflow(coroutine if is_async else plain)
    with running(app.worker()):
        assert [work.add().result(30) for _ in range(2)] == [{"a": 0}] * 2


@pytest.mark.usefixtures("short_steps", "no_timer")
@pytest.mark.parametrize("reason", ["none", "one attempt", "long step", "time limit"])
def test_a_value_is_saved_at_once_unless_its_step_is_cheap_to_repeat(app, client, workflow, monkeypatch, reason):
    @workflow
    def work():
        current_job().options(max_attempts=1 if reason == "one attempt" else 2).step("a", int)
        return list(client.saved(current_job().id).steps)

    if reason == "long step":
        monkeypatch.setattr("quorate._workflow._SHORT_STEP", 0)
    monkeypatch.setattr("quorate._saves._LIMIT_MARGIN", 60)
    with running(app.worker()):
        added = work.options(run_max=50 if reason == "time limit" else 600).add()
        assert added.result(20) == ([] if reason == "none" else ["a"])


ENDINGS = {
    "error": lambda _: 1 / 0,
    "fail": lambda job: job.fail("no"),
    "release": lambda job: job.release(3600),
    "sleep": lambda job: job.sleep("nap", 3600),
    "call": lambda job: job.call("child", {"queue": job.queue, "delay": 3600}),
    "wait_for": lambda job: job.wait_for("go"),
}


@pytest.mark.usefixtures("short_steps", "no_timer")
@pytest.mark.parametrize("ending", ENDINGS)
def test_a_pending_value_is_saved_before_the_attempt_ends(app, client, workflow, ending):
    @workflow
    def work():
        current_job().step("a", int)
        ENDINGS[ending](current_job())

    with running(app.worker()):
        added = work.options(backoff={"initial": 3600, "max": 3600}).add()
        until(lambda: client.get(added.id).state in ("scheduled", "failed"))
    assert client.saved(added.id).steps == {"a": 0}


@pytest.mark.usefixtures("short_steps", "no_timer")
def test_the_drain_timeout_saves_a_pending_value(app, client, workflow):
    is_pending, may_end = threading.Event(), threading.Event()

    @workflow
    def work():
        current_job().step("a", int)
        is_pending.set()
        may_end.wait(20)

    with running(app.worker(drain=0)):
        added = work.add()
        assert is_pending.wait(20)
    until(lambda: client.get(added.id).state == "pending")
    may_end.set()
    assert client.saved(added.id).steps == {"a": 0}


@pytest.mark.usefixtures("short_steps", "no_timer")
def test_a_value_that_meets_a_shortage_is_saved_later_in_its_order(app, client, workflow, wire):
    @workflow
    def work():
        for name in "abc":
            current_job().step(name, int)
        wire.refusals.clear()
        current_job().receive("go", "go")

    wire.refusals["save"] = SHORTAGE
    with running(app.worker()):
        added = work.add()
        until(lambda: client.get(added.id).waiting_for)
    assert client.get(added.id).saved == quorate.SavedSummary(list("abc"), {"go": "waiting"}, "go", None, 0)
