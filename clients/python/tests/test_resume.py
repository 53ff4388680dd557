"""Steps, checkpoints, sleeps and receives."""

import asyncio
import os
import signal
import subprocess
import sys
import threading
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
    return app.task(queue=queue, max_attempts=3, backoff={"initial": 0})


@pytest.fixture
def workflow(app, client, queue):
    yield app.task(workflow=True, queue=queue, max_attempts=3, backoff={"initial": 0})
    client.cancel_all(queue=queue)


@pytest.fixture(params=["worker", "inline"])
def working(request, app):
    return app.inline if request.param == "inline" else lambda: running(app.worker())


@pytest.fixture
def job(client, queue):
    client.add(queue=queue)
    yield client.claim(queue)[0]
    client.cancel_all(queue=queue)


def test_every_run_gets_the_stored_form_of_a_step(workflow, working):
    calls, seen = [], []

    def today(name) -> date:
        calls.append(name)
        return DAY

    @workflow
    def work():
        job = current_job()
        seen.append([job.step("typed", today, name="a"), job.step("plain", lambda: (1, 2)), job.step("text", lambda: DAY)])
        if len(seen) == 1:
            raise ConnectionError

    with working():
        work.add().result(20)
    assert (calls, seen[:2]) == (["a"], [[DAY, [1, 2], "2030-01-02"]] * 2)


def test_the_next_attempt_gets_the_last_checkpoint(task, working):
    @task
    def work():
        job = current_job()
        assert job.last_checkpoint(type=Position) == (None if job.attempt == 1 else Position(DAY))
        job.checkpoint(Position(DAY))
        job.progress("overwrites nothing")
        return 1 / (job.attempt - 1), job.last_checkpoint()

    with working():
        assert work.add().result(20) == [1, {"day": "2030-01-02"}]


def test_a_wait_frees_the_slot_runs_finally_and_uses_no_attempt(app, workflow, client, caplog):
    unwound = []

    @workflow
    def work():
        try:
            with suppress(Exception):
                return current_job().receive("go", "go", type=Position).value.day.year
        finally:
            unwound.append(current_job().id)

    late, early = (work.options(max_attempts=1).add() for _ in range(2))
    client.send(early.id, "go", Position(DAY))
    with running(app.worker()):
        assert early.result(20) == 2030
        assert client.get(late.id).saved == quorate.SavedSummary([], {"go": "waiting"}, "go", None, 0)
        client.send(late.id, "go", {"day": "2031-01-01"})
        assert late.result(20) == 2031
    assert (unwound, caplog.messages) == ([late.id, early.id, late.id], [])
    with pytest.raises(quorate.WrongState):
        client.send(late.id, "go", 1)


def test_a_swallowed_suspension_starts_no_step_and_completes_nothing(client, app, queue):
    calls = []

    def work(job):
        with suppress(BaseException):
            job.receive("go", "go")
        with suppress(Suspended):
            job.step("ship", calls.append, "shipped")
        calls.append("returned")

    added = client.add(queue=queue)
    with running(quorate.Worker(work, queue, workflow=True, client=app.async_client)):
        until(lambda: calls)
    assert (calls, client.get(added.id).state) == (["returned"], "scheduled")
    client.cancel(added.id)


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("mistake", ["race", "return", "step", "kept"])
def test_a_misused_wait_fails_the_job(workflow, working, mistake):
    shipped, kept = [], []

    @workflow
    async def work():
        job = current_job()
        if mistake == "race":
            first = asyncio.create_task(job.receive("go", "go"))
            with suppress(Exception):
                await job.sleep("nap", 60)
            await first
        elif mistake == "kept":
            kept.append(job.receive("go", "go"))
        else:
            job.receive("go", "go")
        if mistake == "step":
            await job.step("ship", shipped.append, 1)

    with (
        working(),
        pytest.raises((quorate.Refuse, quorate.JobEnded), match="at once" if mistake == "race" else "past its call"),
    ):
        work.options(max_attempts=1).add().result(20)
    assert shipped == []


def test_a_wait_lets_parallel_steps_finish(workflow, working, caplog):
    calls = []

    async def slow(number):
        calls.append(number)
        await asyncio.sleep(0.1 - number / 50)
        return number

    @workflow
    async def work():
        job = current_job()
        async with asyncio.TaskGroup() as group:
            steps = [group.create_task(job.step(str(it), slow, it)) for it in range(4)]
            group.create_task(job.sleep("nap", 0.3))
        return [it.result() for it in steps]

    with working():
        assert work.add().result(20) == sorted(calls) == [0, 1, 2, 3]
    assert caplog.messages == []


def test_a_wait_lets_the_steps_start_that_were_launched_with_it(app, workflow, client):
    @workflow
    async def work():
        job = current_job()
        await asyncio.gather(job.receive("go", "go"), job.step("ask", int))

    added = work.add()
    with running(app.worker()):
        until(lambda: client.get(added.id).waiting_for)
    assert client.saved(added.id).steps == {"ask": 0}
    client.cancel(added.id)


def test_steps_of_threads_match_by_name_and_wake_ends_a_sleep(app, client, workflow):
    orders = ["dcba", "abcd"]

    @workflow
    def work():
        job, function = current_job(), str.upper if len(orders) == 2 else pytest.fail
        with ThreadPoolExecutor(4) as threads:
            results = list(threads.map(lambda it: job.step(it, function, it), orders.pop()))
        job.sleep("nap", 3600)
        return results

    with running(app.worker()):
        added = work.add()
        until(lambda: client.get(added.id).waiting_for)
        with pytest.raises(quorate.WrongState):
            client.wake(added.id, "other")
        client.wake(added.id, "nap")
        assert added.result(20) == list("DCBA")


@pytest.mark.parametrize("name", ["", "a\n", "ä" * 129, 7])
def test_an_invalid_name_fails_the_job(app, workflow, name):
    @workflow
    def work(is_step):
        current_job().step(name, pytest.fail) if is_step else current_job().receive(name, "go")

    for is_step in (False, True):
        with app.inline(), pytest.raises(quorate.Refuse, match="name"):
            work.add(is_step)


def test_a_plain_function_cannot_have_an_async_step(app, workflow):
    @workflow
    def work():
        current_job().step("a", asyncio.sleep, 0)

    with app.inline(), pytest.raises(quorate.Refuse, match="async"):
        work.add()


def test_a_checkpoint_without_a_json_form_raises(client, job):
    with pytest.raises(TypeError):
        job.checkpoint({"file": object()})
    assert client.saved(job.id) == quorate.Saved({}, {}, None, 0)


OUTSIDE_CALLS = {
    "step": lambda job: job.step("a", pytest.fail),
    "options": lambda job: job.options(max_attempts=1).step("a", pytest.fail),
    "sleep": lambda job: job.sleep("a", 0),
    "receive": lambda job: job.receive("a", "a", 0),
    "restart": lambda job: job.restart(),
    "wait_for": lambda job: job.wait_for("a"),
}


@pytest.mark.parametrize("is_async", [False, True])
def test_a_call_outside_a_workflow_fails_the_job_and_cannot_be_caught(task, working, is_async):
    runs = []

    def plain(method):
        runs.append(method)
        with suppress(Exception):
            OUTSIDE_CALLS[method](current_job())
        runs.append("refund")

    async def coroutine(method):
        runs.append(method)
        with suppress(Exception):
            await OUTSIDE_CALLS[method](current_job())
        runs.append("refund")

    work = task(coroutine if is_async else plain)
    with working():
        for method in OUTSIDE_CALLS:
            with pytest.raises((quorate.Refuse, quorate.JobEnded), match=f"`job.{method}` .*`workflow=True`"):
                work.add(method).result(20)
    assert runs == list(OUTSIDE_CALLS)


def test_a_step_of_a_claimed_job_fails_it_and_leaves_the_block(client, job, caplog):
    with job:
        job.step("a", pytest.fail)
        pytest.fail("the block went on")
    assert (client.get(job.id).state, "workflow=True" in client.get(job.id).error) == ("failed", True)
    assert "workflow=True" in caplog.text


def test_wait_for_fails_a_workflow_and_names_receive(workflow, working):
    @workflow
    def work():
        try:
            current_job().wait_for("approval", timeout=1)
        except Exception:
            current_job().step("refund", pytest.fail)

    with working(), pytest.raises((quorate.Refuse, quorate.JobEnded), match=r"receive\('approval', \['approval'\], timeout="):
        work.add().result(20)


def test_signal_names_its_replacements(app):
    for client in (app.client, app.async_client):
        with pytest.raises(quorate.QuorateError, match=r"`send.*`wake"):
            client.signal("a", "approval", True)


def test_a_retry_resumes_unless_it_forgets(app, workflow, client):
    calls = []

    @workflow
    def work():
        for name in "ab":
            current_job().step(name, calls.append, name)
        current_job().receive("go", "go", 0.02)

    with running(app.worker()):
        job = work.options(max_attempts=1).add()
        assert "WaitTimedOut" in job.wait(20).error
        for options, repeated in (({}, []), ({"from_": "b"}, ["b"]), ({"fresh": True, "force": True}, ["a", "b"])):
            calls.clear()
            client.retry(job.id, **options)
            assert (job.wait(20).state, calls) == ("failed", repeated)


def test_a_dead_letter_has_its_values_but_runs_no_new_step(app, client, queue):
    values = []

    def work(job):
        values.append(job.step("a", len, values))
        if job.queue == queue:
            raise ConnectionError
        job.step("b", pytest.fail)

    client.set_queue(dead := f"{queue}-dead", private=True)
    client.set_queue(queue, dead_letters_to=dead, dead_letters_after=1)
    added = client.add(queue=queue)
    with running(quorate.Worker(work, queue, dead, workflow=True, client=app.async_client)):
        until(lambda: any("dead letter" in (it.error or "") for it in client.get(added.id).attempts))
    assert values[:2] == [0, 0]
    client.cancel_all(queue=dead)


def test_no_step_follows_a_cancellation(app, client, workflow):
    reasons = []

    @workflow
    def work():
        job = current_job()
        with suppress(Suspended):
            job.step("a", client.cancel, job.id)
        with pytest.raises(Suspended):
            job.step("b", reasons.append, "it has run")
        reasons.append(job.lost)

    with running(app.worker()):
        added = work.add()
        assert (until(lambda: reasons), client.saved(added.id).steps) == (["cancel_requested"], {})


def test_a_lost_last_attempt_that_advanced_is_no_final_failure(app, task, client, caplog):
    @task
    def work():
        job = current_job()
        if job.attempt == 1:
            raise quorate.Retry
        if job.last_checkpoint() is None:
            job.checkpoint(1)
            client.call("POST", "/work/release", {"work_id": job.id, "token": job.token})
            job.checkpoint(2)
            pytest.fail("it went on")

    with running(app.worker()):
        assert work.options(max_attempts=2).add().wait(20).state == "completed"
    assert {it.levelname for it in caplog.records} == {"WARNING"}


@pytest.mark.parametrize(("attempts", "state"), [(3, "pending"), (1, "completed")])
def test_a_drain_requeues_the_job_after_its_checkpoint(app, task, client, attempts, state):
    @task
    def work():
        worker.stop()
        current_job().checkpoint(1)
        current_job().checkpoint(2)

    added, worker = work.options(max_attempts=attempts).add(), app.worker()
    asyncio.run(asyncio.wait_for(worker.work(), 20))
    assert (found := client.get(added.id)).state == state
    if state == "pending":
        assert (found.attempt, found.saved.number) == (0, 1)
        client.cancel(added.id)


def test_a_drain_lets_parallel_steps_finish(app, workflow, client):
    has_started = asyncio.Event()

    async def stop():
        await has_started.wait()
        worker.stop()

    @workflow
    async def work():
        job = current_job()
        await asyncio.gather(job.step("stop", stop), job.step("slow", lambda: has_started.set() or asyncio.sleep(0.1)))
        await job.step("next", int)

    added, worker = work.add(), app.worker()
    asyncio.run(asyncio.wait_for(worker.work(), 20))
    assert (client.get(added.id).state, sorted(client.get(added.id).saved.steps)) == ("pending", ["slow", "stop"])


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


def test_the_time_limit_applies_to_each_resumption(app, workflow):
    woke = threading.Event()

    @workflow
    def work():
        current_job().sleep("nap", 0.6)
        woke.set()
        current_job().step("hang", until, lambda: current_job().lost)

    with running(app.worker()):
        ended = work.options(run_max=0.5, max_attempts=2).add().wait(20)
    assert (woke.is_set(), ended.state, ended.attempt) == (True, "failed", 2)


@pytest.mark.parametrize("size", [250_000, 9_000_000])
def test_a_save_beyond_the_limits_fails_the_job_once(app, workflow, working, size, caplog):
    runs, is_inline = [], working == app.inline

    @workflow
    async def work():
        runs.append(1)
        for name in "abcde":
            await current_job().step(name, lambda: "x" * size)

    with working(), pytest.raises(quorate.Refuse if is_inline else quorate.JobEnded, match=r"can't (be )?save"):
        work.add().result(20)
    assert (runs, [it.levelname for it in caplog.records]) == ([1], [] if is_inline else ["ERROR"])


def test_prefetched_jobs_resume_in_the_same_worker(app, workflow, caplog):
    calls = []

    @workflow
    async def work(number):
        await current_job().step("a", calls.append, number)
        await current_job().sleep("nap", 0.002)

    jobs = [work.add(it) for it in range(24)]
    with running(app.worker(concurrency=4)):
        assert {(it.state, it.attempt) for it in (job.wait(20) for job in jobs)} == {("completed", 1)}
    assert (sorted(calls), caplog.messages) == (list(range(24)), [])


@pytest.mark.parametrize("messages", [[("go", Position(DAY))], []])
def test_inline_receives_get_the_messages_of_the_test_and_of_other_jobs(app, workflow, messages):
    @app.task
    def child(parent):
        app.client.send(parent, "child", 7)

    @workflow
    def work():
        (job := current_job()).sleep("nap", 3600)
        job.step("child", lambda: child.add(job.id).id)
        return [job.receive("child", "child").value, job.receive("go", "go").value]

    with app.inline(messages=messages), nullcontext() if messages else pytest.raises(quorate.QuorateError, match="messages="):
        assert (added := work.add()).result() == [7, {"day": "2030-01-02"}]
        assert list(app.client.saved(added.id).steps) == ["child"]
