"""Steps, checkpoints, sleeps and signals."""

import asyncio
import os
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from datetime import date

import pytest
from servers import until
from test_examples import running

import quorate
from quorate import Suspended, current_job

DAY = date(2030, 1, 2)


@dataclass
class Position:
    day: date


@pytest.fixture
def queue():
    return f"resume-{os.urandom(4).hex()}"


@pytest.fixture
def app(server):
    return quorate.App(server.address)


@pytest.fixture
def task(app, queue):
    return app.task(queue=queue, backoff={"initial": 0})


@pytest.fixture(params=["worker", "inline"])
def working(request, app):
    return app.inline if request.param == "inline" else lambda: running(app.worker())


@pytest.fixture
def job(client, queue):
    client.add(queue=queue)
    yield client.claim(queue)[0]
    client.cancel_all(queue=queue)


def test_every_run_gets_the_stored_form_and_errors_are_not_saved(task, working):
    calls, seen = [], []

    def today(name) -> date:
        calls.append(name)
        return DAY

    @task
    def work():
        job = current_job()
        seen.append([job.step("typed", today, name="a"), job.step("plain", lambda: (1, {2: 3})), job.step("text", lambda: DAY)])
        assert job.last_checkpoint(type=Position) == (None if job.attempt == 1 else Position(DAY))
        job.checkpoint(Position(DAY))
        job.progress("overwrites nothing")
        return job.step("flaky", lambda: 1 / (job.attempt - 1)), job.last_checkpoint()

    with working():
        assert work.add().result(20) == [1, {"day": "2030-01-02"}]
    assert (calls, seen) == (["a"], [[DAY, [1, {"2": 3}], "2030-01-02"]] * 2)


def test_a_wait_frees_the_slot_runs_finally_and_uses_no_attempt(app, task, client, caplog):
    unwound = []

    @task
    def work():
        try:
            with suppress(Exception):
                return current_job().wait_for("go", type=Position).day.year
        finally:
            unwound.append(current_job().id)

    late, early = (work.options(max_attempts=1).add() for _ in range(2))
    client.signal(early.id, "go", Position(DAY))
    with running(app.worker()):
        assert early.result(20) == 2030
        assert client.get(late.id).saved == quorate.SavedSummary([], {"go": "waiting"}, "go", None, 0)
        client.signal(late.id, "go", {"day": "2031-01-01"})
        assert late.result(20) == 2031
    assert (unwound, caplog.messages) == ([late.id, early.id, late.id], [])
    with pytest.raises(quorate.IdConflict):
        client.signal(late.id, "go", 1)


def test_a_swallowed_suspension_starts_no_step_and_completes_nothing(client, app, queue):
    calls = []

    def work(job):
        with suppress(BaseException):
            job.wait_for("go")
        with suppress(Suspended):
            job.step("ship", calls.append, "shipped")
        calls.append("returned")

    added = client.add(queue=queue)
    with running(quorate.Worker(work, queue, client=app.async_client)):
        until(lambda: calls)
    assert (calls, client.get(added.id).state) == (["returned"], "scheduled")
    client.cancel(added.id)


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("mistake", ["race", "return", "step", "task"])
def test_a_misused_wait_fails_the_attempt(task, working, mistake):
    shipped, tasks = [], []

    @task
    async def work():
        job = current_job()
        if mistake == "race":
            first = asyncio.create_task(job.wait_for("go"))
            with suppress(RuntimeError):
                await job.sleep("nap", 60)
            await first
        elif mistake == "task":
            tasks.append(asyncio.gather(job.wait_for("go"), return_exceptions=True))
        else:
            job.wait_for("go")
        if mistake == "step":
            await job.step("ship", shipped.append, 1)

    with working(), pytest.raises((RuntimeError, quorate.JobEnded), match="at once" if mistake == "race" else "past its wait"):
        work.options(max_attempts=1).add().result(20)
    assert shipped == []


def test_a_wait_lets_parallel_steps_finish(task, working, caplog):
    calls = []

    async def slow(number):
        calls.append(number)
        await asyncio.sleep(0.1 - number / 50)
        await current_job().checkpoint(number)
        return number

    @task
    async def work():
        job = current_job()
        await job.last_checkpoint()
        async with asyncio.TaskGroup() as group:
            steps = [group.create_task(job.step(str(it), slow, it)) for it in range(4)]
            group.create_task(job.step("nested", job.sleep, "nap", 0.3))
        return [it.result() for it in steps]

    with working():
        assert work.add().result(20) == calls == [0, 1, 2, 3]
    assert caplog.messages == []


@pytest.mark.parametrize("is_loaded", [False, True])
def test_a_wait_lets_the_saves_start_that_were_launched_with_it(app, task, client, is_loaded):
    @task
    async def work():
        job = current_job()
        if is_loaded:
            await job.last_checkpoint()
        await asyncio.gather(job.wait_for("go"), job.step("ask", int), job.checkpoint(1))

    added = work.add()
    with running(app.worker()):
        until(lambda: client.get(added.id).waiting_for)
    assert (client.saved(added.id).steps, client.saved(added.id).checkpoint) == ({"ask": 0}, 1)
    client.cancel(added.id)


def test_steps_of_threads_match_by_name_and_a_wait_leaves_the_block(client, job):
    with job, ThreadPoolExecutor(4) as threads:
        assert list(threads.map(lambda it: job.step(it, str.upper, it), "abcd")) == list("ABCD")
        job.sleep("nap", 3600)
        pytest.fail("the block went on")
    client.signal(job.id, "nap")
    with client.claim(job.queue)[0] as again:
        again.sleep("nap", 3600)
        assert [again.step(it, str, "new") for it in "dxa"] == ["D", "new", "A"]
    assert (client.get(job.id).state, client.saved(job.id).steps) == ("completed", {})


def test_mistakes_raise_before_anything_is_saved(client, job):
    with pytest.raises(TypeError, match="async"):
        job.step("a", asyncio.sleep, 0)
    job.step("a", int)
    job.sleep("a", 0)
    for name in ("a", "", "a\n", "ä" * 129, 7):
        with pytest.raises(ValueError, match="name"):
            job.step(name, pytest.fail)
        with pytest.raises(ValueError, match="name"):
            job.wait_for(name)
    with pytest.raises(TypeError):
        job.checkpoint({"file": object()})
    assert client.saved(job.id) == quorate.Saved({"a": 0}, {"a": quorate.SavedWait("timed_out", None)}, None, 0)


def test_a_retry_resumes_unless_it_forgets(app, task, client):
    calls = []

    @task
    def work():
        for name in "ab":
            current_job().step(name, calls.append, name)
        current_job().wait_for("go", 0.02)

    with running(app.worker()):
        job = work.options(max_attempts=1).add()
        assert "WaitTimedOut" in job.wait(20).error
        for options, repeated in (({}, []), ({"from_": "b"}, ["b"]), ({"fresh": True}, ["a", "b"])):
            calls.clear()
            client.retry(job.id, **options)
            assert (job.wait(20).state, calls) == ("failed", repeated)


def test_a_dead_letter_has_its_values_but_runs_no_new_step(client, job):
    client.set_queue(dead := f"{job.queue}-dead", private=True)
    client.set_queue(job.queue, dead_letters_to=dead, dead_letters_after=1)
    job.step("a", int)
    job.fail("no card")
    with client.claim(dead, wait=20)[0] as letter:
        assert letter.step("a", pytest.fail) == 0
        with pytest.raises(quorate.WrongState, match="dead letter"):
            letter.step("b", pytest.fail)


def test_no_step_follows_a_cancellation(client, job):
    with pytest.raises(Suspended):
        job.step("a", client.cancel, job.id)
    with pytest.raises(Suspended):
        job.step("b", pytest.fail)
    assert (job.lost, client.saved(job.id).steps) == ("cancel_requested", {})


def test_a_lost_last_attempt_that_advanced_is_no_final_failure(app, task, client, caplog):
    @task
    def work():
        job = current_job()
        if job.attempt == 1:
            raise quorate.Retry
        if job.step("first", lambda: job.token) == job.token:
            job.step("lost", client.call, "POST", "/work/release", {"work_id": job.id, "token": job.token})
            pytest.fail("it went on")

    with running(app.worker()):
        assert work.options(max_attempts=2).add().wait(20).state == "completed"
    assert {it.levelname for it in caplog.records} == {"WARNING"}


@pytest.mark.parametrize(
    ("attempts", "kind", "state"), [(3, "step", "pending"), (3, "checkpoint", "pending"), (1, "step", "completed")]
)
def test_a_drain_requeues_the_job_after_its_save(app, task, client, attempts, kind, state):
    @task
    def work():
        job = current_job()
        job.step("stop", worker.stop)
        job.checkpoint(1)  # It directly follows a step, so a sleep may belong to it.
        job.step("next", int) if kind == "step" else job.checkpoint(2)

    added, worker = work.options(max_attempts=attempts).add(), app.worker()
    asyncio.run(asyncio.wait_for(worker.work(), 20))
    assert (found := client.get(added.id)).state == state
    if state == "pending":
        assert (found.attempt, found.saved.steps, found.saved.number) == (0, ["stop"], 1 + (kind == "checkpoint"))
        client.cancel(added.id)


def test_a_drain_lets_nested_and_parallel_steps_finish(app, task, client):
    async def outer():
        worker.stop()
        await asyncio.sleep(0.1)
        await current_job().step("inner", int)

    @task
    async def work():
        job = current_job()
        await job.last_checkpoint()
        await asyncio.gather(job.step("outer", outer), job.checkpoint(1))
        await job.step("next", int)

    added, worker = work.add(), app.worker()
    asyncio.run(asyncio.wait_for(worker.work(), 20))
    assert (client.get(added.id).state, client.get(added.id).saved.steps) == ("pending", ["inner", "outer"])
    client.cancel(added.id)


def test_workers_that_are_killed_after_a_save_use_no_attempt(server, client, queue):
    program = f"""
import asyncio, os, signal, quorate

def work(job):
    job.checkpoint(job.token)
    os.kill(os.getpid(), signal.SIGKILL)

asyncio.run(quorate.Worker(work, {queue!r}, client=quorate.AsyncClient({server.address!r})).work())
"""
    # The servers leave the job of a third worker that disappears within 5 s to its lease.
    added = client.add(queue=queue, max_attempts=2, lease=2)
    for _ in range(3):
        assert subprocess.run([sys.executable, "-c", program], timeout=20, check=False).returncode == -signal.SIGKILL
    with client.claim(queue, wait=20)[0] as job:
        assert (job.attempt, client.saved(added.id).number) == (1, 3)


def test_the_time_limit_applies_to_each_resumption(app, task):
    woke = threading.Event()

    @task
    def work():
        current_job().sleep("nap", 0.6)
        woke.set()
        for number in range(1000):
            current_job().step(str(number), time.sleep, 0.05)

    with running(app.worker()):
        ended = work.options(run_max=0.5, max_attempts=2).add().wait(20)
    assert (woke.is_set(), ended.state, ended.attempt) == (True, "failed", 2)


@pytest.mark.parametrize("size", [250_000, 9_000_000])
def test_a_save_beyond_the_limits_fails_the_job_once(app, task, working, size, caplog):
    runs, is_inline = [], working == app.inline

    @task
    async def work():
        runs.append(1)
        for name in "abcde":
            await current_job().step(name, lambda: "x" * size)

    with working(), pytest.raises(quorate.Refuse if is_inline else quorate.JobEnded, match="can't save"):
        work.add().result(20)
    assert (runs, [it.levelname for it in caplog.records]) == ([1], [] if is_inline else ["ERROR"])


def test_prefetched_jobs_resume_in_the_same_worker(app, task, caplog):
    calls = []

    @task
    async def work(number):
        await current_job().step("a", calls.append, number)
        await current_job().sleep("nap", 0.002)

    jobs = [work.add(it) for it in range(24)]
    with running(app.worker(concurrency=4)):
        assert {(it.state, it.attempt) for it in (job.wait(20) for job in jobs)} == {("completed", 1)}
    assert (sorted(calls), caplog.messages) == (list(range(24)), [])


@pytest.mark.parametrize("signals", [{"go": Position(DAY)}, {}])
def test_inline_waits_get_the_signals_of_the_test_and_of_other_jobs(app, signals):
    @app.task
    def child(parent):
        app.client.signal(parent, "child", 7)

    @app.task
    def work():
        (job := current_job()).sleep("nap", 3600)
        job.step("child", lambda: child.add(job.id).id)
        return [job.wait_for("child"), job.wait_for("go")]

    with app.inline(signals=signals), nullcontext() if signals else pytest.raises(quorate.QuorateError, match="signals="):
        assert (added := work.add()).result() == [7, {"day": "2030-01-02"}]
        assert list(app.client.saved(added.id).steps) == ["child"]
