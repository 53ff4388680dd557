"""The rules of workflows."""

import asyncio
import operator
import pickle
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from uuid import UUID

import pytest
import uvloop
from pydantic import BaseModel, SecretStr
from servers import until
from test_examples import running
from test_resume import DAY, Position, app, queue, task, workflow, working
from test_resume_faults import SHORTAGE, wire

import quorate
from quorate import StepFailed, current_job

__all__ = ["app", "queue", "task", "wire", "workflow", "working"]


def throw(error):
    raise error


def test_each_run_gets_the_same_final_error(workflow, working):
    attempts, seen = [], []

    @workflow
    def work():
        job = current_job()
        try:
            job.step("a", lambda: attempts.append(1) or throw(OSError("x" + "ä" * 600)))
        except StepFailed as error:
            seen.append((vars(pickle.loads(pickle.dumps(error))), error.__context__))
        job.sleep("nap", datetime.now(UTC) + timedelta(seconds=0.2))

    with working():
        work.add().result(20)
    assert (len(attempts), seen[:2]) == (3, [({"step": "a", "type": "OSError", "message": "x" + "ä" * 511}, None)] * 2)


def test_a_backoff_frees_the_slot_and_pauses_the_share(app, client, queue):
    def work(job):
        job.step("a", throw, quorate.Retry("busy", after=3600, pause_share=60))

    added = client.add(queue=queue, share="host")
    assert client.send(added.id, "note")
    with running(quorate.worker(queue, workflow=True, client=app.async_client)(work)):
        until(lambda: client.get(added.id).state == "scheduled")
    saved = client.get(added.id).saved
    assert (saved.unread_messages, saved.failed_steps["a"].is_final) == (["note"], False)
    assert client.saved(added.id).errors["a"].retry_in > 3500
    assert "share host is paused" in str(client.why(client.add(queue=queue, share="host").id))
    client.cancel_all(queue=queue)


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run])
def test_a_race_keeps_its_winner(app, workflow, run, caplog):
    winners = []

    @workflow
    async def work():
        job, won = current_job(), asyncio.Event()
        slow = asyncio.create_task(job.step("slow", won.wait))
        fast = asyncio.gather(asyncio.gather(job.step("fast", int)))
        done, _ = await asyncio.wait([slow, fast], return_when=asyncio.FIRST_COMPLETED)
        winners.append(done == {fast})
        won.set()
        await slow
        if len(winners) == 1:
            await job.release()
        else:
            worker.stop()

    added, worker = work.add(), app.worker()
    run(asyncio.wait_for(worker.work(), 20))
    assert (added.result(0), winners, caplog.messages) == (None, [True, True], [])


def test_a_cancelled_step_saves_but_is_not_retried(app, client, workflow):
    calls, refunded = [], threading.Event()

    def ship():
        calls.append(refunded.wait(20))
        raise ConnectionError

    @workflow
    async def work():
        job = current_job()
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(job.step("ship", ship))
                group.create_task(job.step("invoice", throw, quorate.Refuse()))
        except* StepFailed:
            calls.append("handled")
            await job.step("refund", refunded.set)
            raise

    with running(app.worker()):
        ended = work.add().wait(20)
        assert {(it.attempt, it.is_final, it.reruns) for it in ended.saved.failed_steps.values()} == {(1, True, False)}
        client.retry(ended.id)
        assert (client.wait(ended.id, 20).state, calls) == ("failed", ["handled", True, "handled"])


def test_a_retry_reruns_unhandled_errors_and_dropped_retries(app, client, workflow):
    errors = {"a": quorate.Retry(after=3600), "b": OSError()}

    @workflow
    async def work():
        await asyncio.gather(*(current_job().step(it, lambda name: errors and throw(errors[name]), it) for it in "ab"))

    with running(app.worker()):
        added = work.add()
        assert added.wait(20).saved.failed_steps["a"].is_final
        errors.clear()
        client.retry(added.id)
        added.result(20)


def test_a_step_is_retried_beside_a_wait(app, workflow, working):
    errors = [quorate.Retry(after=0.2)]

    async def ask(job):
        await job.step("render", lambda: errors and throw(errors.pop()))
        await job.step("send", app.async_client.send, job.id, "reply", 7)

    @workflow
    async def work():
        return (await asyncio.gather(current_job().receive("reply", "reply"), ask(current_job())))[0].value

    with working():
        assert work.add().result(20) == 7


def test_a_snooze_inside_a_step_lets_the_others_save(workflow, working):
    calls = []

    async def once(name):
        calls.append(name)
        await (current_job().release() if name == "snooze" and calls.count(name) == 1 else asyncio.sleep(0.05))

    @workflow
    async def work():
        await asyncio.gather(*(current_job().options(max_attempts=2).step(it, once, it) for it in ("slow", "snooze")))

    with working():
        work.add().result(20)
    assert sorted(calls) == ["slow", "snooze", "snooze"]


def test_a_suspension_among_gathered_results_is_no_error(app, workflow):
    @workflow
    async def work():
        job = current_job()
        message, number = await asyncio.gather(job.receive("go", "go"), job.step("a", int), return_exceptions=True)
        return message.value + number

    with app.inline(messages=[("go", 7)]):
        assert work.options(max_attempts=1).add().result() == 7


def test_a_deploy_may_insert_and_remove_steps(app, queue):
    versions, calls = ["xab", "xab", "arb"], []

    @app.task(workflow=True, queue=queue, changed=["x", "r"])
    async def work():
        for name in versions.pop():
            await current_job().step(name, calls.append, name)
        if versions:
            await current_job().release()

    with running(app.worker()):
        work.add().result(20)
    assert calls == list("arbx")


def test_a_branch_that_misses_its_turn_fails_the_job(app, workflow):
    async def late():
        await asyncio.sleep(0.02)
        await current_job().step("a", saved.set)

    @workflow
    async def work():
        await asyncio.gather(late(), current_job().step("b", saved.wait))

    saved = asyncio.Event()
    with app.inline(), pytest.raises(quorate.QuorateError, match="'a' is called later"):
        work.add()


class Reply(BaseModel):
    score: float = 1
    key: SecretStr | None = None


class LongReply(Reply):
    text: str = "lost"


def returning(value, kind=None):
    def function():
        return value

    function.__annotations__ = {"return": kind} if kind else {}
    return function


def test_values_take_their_json_form(app, workflow):
    @workflow
    def work():
        job = current_job()
        assert job.step("typed", returning({1: DAY}, dict[int, type(DAY)])) == {1: DAY}
        assert job.options(result=False).step("unused", object) is None
        return job.step("plain", returning({"a": (Position(DAY), Decimal("1.10"), UUID(int=0), Reply())}, dict))

    with app.inline():
        assert work.add().result() == {"a": [{"day": "2030-01-02"}, "1.10", str(UUID(int=0)), {"score": 1, "key": None}]}


def test_numpy_scalars_become_plain_values(app, workflow):
    import numpy as np

    @workflow
    def work():
        job = current_job()
        assert job.step("bool", returning(np.False_, bool)) is False
        assert job.step("typed", returning((np.int64(1), DAY), tuple[int, type(DAY)])) == (1, DAY)
        job.step("nan", returning([np.float32(1), np.float32("nan")]))

    with app.inline(), pytest.raises(quorate.Refuse, match=r"result\[1\] is nan"):
        work.add()


MISTAKES = {
    r"result\['loss'\] is nan.*result=False": lambda job: job.step("a", returning({"loss": float("nan")})),
    r"result\[0\] has the key 1": lambda job: job.step("a", returning([{1: 2}])),
    r"\['key'\] has the type SecretStr": lambda job: job.step("a", returning(Reply(key="k"))),
    r"\['key'\] is a SecretStr": lambda job: job.step("a", returning(Reply(key="k"), Reply)),
    r"\['score'\]": lambda job: job.step("a", returning(Reply(score="inf"), Reply)),
    "is a LongReply": lambda job: job.step("a", returning(LongReply(), Reply)),
    "is a Decimal": lambda job: job.step("a", returning(Decimal(1), float)),
    "generator": lambda job: job.step("a", returning(it for it in "ab")),
    "state has the type set": lambda job: job.restart({1}),
    "can't save a checkpoint": lambda job: job.checkpoint(1),
    "already has a step": lambda job: asyncio.gather(job.step("a", int), job.step("a", int)),
    "'b' is inside step 'a'": lambda job: job.step("a", job.sleep, "b", 1),
    "'restart' is inside": lambda job: job.step("a", job.restart),
    "at once": lambda job: asyncio.gather(job.sleep("a", 1), job.sleep("b", 1)),
    "past its call 'a'": lambda job: job.step("a", int) and asyncio.sleep(0),
}


def test_a_mistake_fails_the_job_and_cannot_be_caught(workflow, working):
    calls = []

    @workflow
    async def work(mistake):
        calls.append(mistake)
        with suppress(BaseException):
            await MISTAKES[mistake](current_job())
        await current_job().step("next", calls.append, "next")

    with working():
        for mistake in MISTAKES:
            with pytest.raises((quorate.Refuse, quorate.JobEnded), match=mistake):
                work.add(mistake).result(20)
    assert calls == list(MISTAKES)


def test_a_drain_releases_the_job_before_its_next_step(app, client, workflow, monkeypatch):
    monkeypatch.setattr("quorate._scheduler.DRAIN_TIMEOUT", 0)

    @workflow
    def work():
        current_job().step("stop", worker.stop)
        current_job().step("next", int)

    added, worker = work.add(), app.worker()
    asyncio.run(asyncio.wait_for(worker.work(), 20))
    assert (client.get(added.id).state, client.get(added.id).saved.steps) == ("pending", ["stop"])


def test_the_drain_timeout_saves_what_a_shortage_has_left(app, client, workflow, wire):
    is_behind, may_end = threading.Event(), threading.Event()

    @workflow
    def work():
        current_job().step("a", int)
        until(lambda: "start" in wire.verbs)
        is_behind.set()
        may_end.wait(20)

    wire.refusals["save"] = SHORTAGE
    with running(app.worker(drain=0)):
        added = work.add()
        assert is_behind.wait(20)
        wire.refusals.clear()
    until(lambda: client.get(added.id).state == "pending")
    may_end.set()
    assert client.saved(added.id).steps == {"a": 0}


def test_a_shortage_keeps_the_job_in_its_slot_and_its_outcomes_in_order(app, client, workflow, wire):
    @workflow
    def work(fails):
        job = current_job()
        with suppress(StepFailed):
            job.step("a", throw, quorate.Retry(after=0.01))
        job.sleep("nap", 0.02)
        job.step("b", int)
        assert not fails
        wire.refusals.clear()
        job.receive("go", "go")

    wire.refusals["save"] = SHORTAGE
    with running(app.worker()):
        assert ((ended := work.add(True).wait(20)).state, ended.attempt) == ("failed", 1)
        added = work.add(False)
        until(lambda: client.get(added.id).waiting_for)
    assert client.call("GET", f"/work/saved/{added.id}?workflow=true")["order"] == [
        ["step", "a"],
        ["wait", "nap"],
        ["step", "b"],
    ]


@pytest.mark.parametrize("body", [lambda job, it: job.step(it, int), lambda job, it: job.sleep(it, 1), lambda _, it: it])
def test_inline_finds_a_workflow_that_is_not_deterministic(app, workflow, body):
    @workflow
    def work():
        return body(current_job(), str(random.random()))

    with app.inline(), pytest.raises(quorate.QuorateError, match="isn't deterministic"):
        work.add()


def test_a_spawned_worker_stays_a_workflow(app, client, queue):
    worker = quorate.Worker(operator.methodcaller("receive", "next", "note", 0), queue, workflow=True, client=app.async_client)
    with running(pickle.loads(pickle.dumps(worker))):
        assert "WaitTimedOut" in client.add(queue=queue, max_attempts=1).wait(20).error


def test_messages_survive_restarts_until_the_mailbox_closes(app, workflow):
    @workflow
    def work():
        job = current_job()
        total = job.last_checkpoint() or 0
        with suppress(quorate.WaitTimedOut):
            job.restart(total + job.receive("next", "add", 0, close=True).value)
        with pytest.raises(StepFailed, match="WrongState"):
            job.step("late", app.client.send, job.id, "add", 4)
        return [total, job.restarts]

    added, messages = work.add(), [("add", 1), ("other", 8), ("add", 2)]
    for message in messages:
        app.client.send(added.id, *message)
    with running(app.worker()):
        assert (added.result(20), added.wait().saved.dropped_messages) == ([3, 2], 1)
    with app.inline(messages=messages):
        assert work.add().result() == [3, 2]


def test_a_step_in_a_thread_pool_knows_its_job(workflow, working):
    @workflow
    def work():
        job = current_job()
        with ThreadPoolExecutor(3) as pool:
            return list(pool.map(lambda it: job.step(it, lambda: current_job().id), "abcdef"))

    with working():
        assert (added := work.add()).result(20) == [added.id] * 6


@pytest.mark.parametrize("is_workflow", [False, True])
def test_a_direct_call_points_to_inline(task, workflow, is_workflow):
    @(workflow if is_workflow else task)
    def work():
        current_job().step("a", int)

    with pytest.raises(RuntimeError if is_workflow else AttributeError, match=r"app\.inline"):
        work()


def test_a_lambda_that_blocks_parallel_steps_warns_in_the_log(app, client, workflow, monkeypatch):
    @workflow
    async def work():
        job, has_run = current_job(), asyncio.Event()
        await asyncio.gather(job.step("slow", lambda: time.sleep(0.02) or has_run.set()), job.step("other", has_run.wait))

    monkeypatch.setattr("quorate._workflow._BLOCKING_MAX", 0.01)
    with running(app.worker()):
        ended = work.add().wait(20)
    assert "step 'slow' blocked the event loop" in client.logs(ended.id)


def test_a_failure_waits_for_running_steps(app, workflow):
    calls, errors = [], [ConnectionError()]

    async def flaky():
        if errors:
            raise errors.pop()

    @workflow
    async def work():
        job = current_job()
        slow = job.step("slow", lambda: calls.append(1) or asyncio.sleep(0.2))
        await asyncio.gather(slow, flaky())

    with running(app.worker()):
        assert (work.add().wait(20).state, calls) == ("completed", [1])


def test_a_step_after_the_release_logs_an_error(app, client, workflow, caplog):
    async def ask(job):
        await asyncio.to_thread(until, lambda: job.is_settled)
        await job.step("send", int)

    @workflow
    async def work():
        await asyncio.gather(current_job().receive("reply", "reply"), ask(current_job()))

    added = work.add()
    with running(app.worker()):
        until(lambda: "step 'send' can't start" in caplog.text)
    client.cancel(added.id)


def test_an_invalid_message_can_be_skipped(app, workflow):
    @workflow
    def work():
        with pytest.raises(ValueError, match="receive 'first' got an invalid 'n' message"):
            current_job().receive("first", "n", type=int)
        return current_job().receive("second", "n", type=int).value

    with app.inline(messages=[("n", "x"), ("n", 2)]):
        assert work.add().result() == 2
