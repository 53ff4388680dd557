"""Workflows whose code changes while a job is unfinished, and retries of only the part that failed."""

import asyncio
from copy import deepcopy
from dataclasses import asdict
from datetime import date
from decimal import Decimal

import pytest
from servers import until
from test_examples import running
from test_resume import app, queue, task, workflow, working
from test_workflows import throw

import quorate
from quorate import current_job

__all__ = ["app", "queue", "task", "workflow", "working"]


@pytest.fixture(autouse=True)
def short_branch_timeout(monkeypatch):
    monkeypatch.setattr("quorate._path._BRANCH_TIMEOUT", 0.05)


def stop_reason(client, added):
    """Return why a job is stopped, once no worker holds it."""
    job = client.get(added.id)
    return job.state == "scheduled" and job.saved and job.saved.stopped


def deploy_while_waiting(client, added, deploy):
    """Return the job once it has ended or stopped."""
    until(lambda: client.get(added.id).waiting_for == "go")
    deploy()
    client.send(added.id, "go")
    until(lambda: client.get(added.id).has_ended or stop_reason(client, added))
    return client.get(added.id)


@pytest.mark.parametrize("ending", ["refund", "return", "restart"])
def test_a_run_that_leaves_its_path_stops_until_the_rollback(app, client, workflow, ending, caplog):
    done, is_deployed = [], []

    @workflow
    def order():
        job = current_job()
        if job.restarts or (is_deployed and ending == "return"):
            return
        if is_deployed and ending == "restart":
            job.restart(None)
        try:
            job.step("ship", done.append, "ship" if not is_deployed else {}["typo"])
            job.receive("go", "go")
        except Exception:
            job.step("refund", done.append, "refund")

    with running(app.worker()):
        added = order.options(max_attempts=1).add()
        stopped = deploy_while_waiting(client, added, lambda: is_deployed.append(True))
        assert ("ship" in stopped.saved.stopped, done) == (True, ["ship"])
        is_deployed.clear()
        added.result(20)
    assert (done, stopped.saved.stopped in caplog.text) == (["ship"], True)
    assert {it.levelname for it in caplog.records} == {"WARNING"}


def test_a_retry_before_the_rollback_keeps_a_step_between_its_attempts(app, client, workflow):
    done, version = [], ["old"]

    @workflow
    def order():
        if version == ["new"]:
            current_job().step("refund", done.append, "refund")
        current_job().step("ship", lambda: done.append("ship") if version == ["rollback"] else throw(quorate.Retry(after=3600)))

    with running(app.worker()):
        added = order.add()
        until(lambda: client.get(added.id).state == "scheduled")
        version[0] = "new"
        client.cancel(added.id)
        client.retry(added.id)
        assert "ship" in until(lambda: stop_reason(client, added))
        version[0] = "rollback"
        added.result(20)
    assert done == ["ship"]


@pytest.mark.parametrize("change", ["items", "annotation"])
def test_an_unreadable_outcome_of_children_cannot_be_caught(app, client, queue, workflow, change):
    caught, items = [], ["a"]

    def declare(result):
        def label(item):
            return item

        label.__annotations__["return"] = result
        return quorate.App().task(label, queue=queue)

    app.task(declare(str)._function, queue=queue)
    labels = [declare(str)]

    @workflow
    def order():
        try:
            list(current_job().gather("labels", map(labels[-1].job, items)).results())
            current_job().receive("go", "go")
        except Exception as error:
            caught.append(error)

    with running(app.worker()):
        deploy = (lambda: items.append("b")) if change == "items" else (lambda: labels.append(declare(Decimal)))
        ended = deploy_while_waiting(client, added := order.add(), deploy)
        assert (ended.state, "'labels'" in ended.error, caught) == ("failed", True, [])
        del items[1:], labels[1:]
        client.retry(added.id)
        added.result(20)


@pytest.mark.parametrize("shape", ["branches", "loop", "children"])
def test_retry_only_pays_each_item_once(app, client, task, workflow, shape):
    paid, broken = [], {1}

    def pay(item):
        if item in broken:
            raise quorate.Refuse("declined")
        paid.append(item)

    child = task(pay)

    async def branch(job, item):
        await job.step(f"pay-{item}", pay, item)
        await job.step(f"mail-{item}", lambda: None)

    async def attempt(call):
        return (await asyncio.gather(call, return_exceptions=True))[0]

    @workflow
    async def payroll():
        job = current_job()
        if shape == "branches":
            errors = await asyncio.gather(*(branch(job, it) for it in range(4)), return_exceptions=True)
        elif shape == "loop":
            errors = [await attempt(branch(job, it)) for it in range(4)]
        else:
            errors = [await attempt(job.gather("pay-1", map(child.job, range(4))))]
        for error in errors:
            if isinstance(error, quorate.StepFailed):
                await job.step("alert", lambda: None)
                raise error

    with running(app.worker()):
        added = payroll.add()
        assert "--only" not in added.wait(20).error
        broken.clear()
        with pytest.raises(quorate.WrongState, match="alert"):
            client.retry(added.id, only="pay-1")
        client.retry(added.id, only="pay-1", force=True)
        added.result(20)
    assert sorted(paid) == [0, 1, 2, 3]


def test_a_step_that_was_passed_since_retry_only_cannot_be_skipped(app, client, workflow):
    done, broken, last = [], [True], ["ship"]

    @workflow
    def order():
        try:
            current_job().step("mail", lambda: throw(quorate.Refuse("down")) if broken else None)
        except quorate.StepFailed:
            current_job().step("ship", done.append, "ship")
            raise
        current_job().step(last[-1], done.append, last[-1])
        current_job().receive("go", "go")

    with running(app.worker()):
        (added := order.options(max_attempts=1).add()).wait(20)
        broken.clear()
        client.retry(added.id, only="mail", force=True)
        assert "ship" in deploy_while_waiting(client, added, lambda: last.append("refund")).saved.stopped
    assert done == ["ship"]


def test_a_retry_keeps_an_error_if_a_run_has_skipped_the_child_that_compensates_it(app, client, task, workflow):
    refunds = []

    @task
    def refund():
        refunds.append(1)

    @workflow
    def order():
        try:
            current_job().step("ship", throw, quorate.Refuse("down"))
        except quorate.StepFailed:
            if not refunds:
                current_job().call("refund", refund)
            raise

    with running(app.worker()):
        assert not client.get(order.add().wait(20).id).saved.failed_steps["ship"].reruns


@pytest.mark.parametrize("change", ["nothing", "wait", "items"])
def test_a_run_notices_a_renamed_sleep_and_unread_items_but_no_early_message(app, client, workflow, change):
    changes = []

    @workflow
    def order():
        job = current_job()
        job.sleep("renamed" if "wait" in changes else "nap", 0)
        job.gather("all", [{"queue": "unused"}] * ("items" in changes))
        job.receive("go", "go")
        job.step("ship", lambda: None)
        job.receive("early", "early")

    client.send((added := order.add()).id, "early")
    with running(app.worker()):
        ended = deploy_while_waiting(client, added, lambda: changes.append(change))
    assert (ended.state == "completed", ended.state == "failed") == (change == "nothing", change == "items")


def test_an_outcome_can_be_copied(task, workflow, working):
    @task
    def day() -> date:
        return date.min

    @workflow
    def parent():
        [outcome] = current_job().gather("day", [day.job()]).outcomes()
        return asdict(outcome)["index"], deepcopy(outcome).result == date.min

    with working():
        assert parent.add().result(20) == [0, True]


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"workflow": True, "changed": "audit"}, "a list of names"),
        ({"workflow": True, "changed": [""]}, "1 to 256 bytes"),
        ({"workflow": True, "changed": list(map(str, range(101)))}, "more than 100"),
        ({"changed": ["audit"]}, "requires `workflow=True`"),
    ],
)
def test_changed_is_checked_at_the_definition(app, options, error):
    with pytest.raises((TypeError, ValueError), match=error):
        app.task(**options)
    with pytest.raises((TypeError, ValueError), match=error):
        quorate.worker("a", **options)(print)


@pytest.mark.parametrize(
    ("options", "state"),
    [({"strict": True}, "stopped"), ({"strict": False}, "completed"), ({"changed": ["notify-*"]}, "completed")],
)
def test_a_worker_exempts_changed_steps(app, client, queue, options, state):
    names = ["notify-1"]

    def work(job):
        job.step(names[-1], int)
        job.receive("go", "go")

    with running(quorate.worker(queue, workflow=True, client=app.async_client, **options)(work)):
        job = deploy_while_waiting(client, client.add(queue=queue), lambda: names.append("notify-2"))
    assert ("stopped" if job.saved and job.saved.stopped else job.state) == state
    client.cancel_all(queue=queue)


def steps(*names):
    def order():
        return [current_job().step(it, str, it) for it in names]

    return order


@pytest.mark.parametrize(
    ("names", "changed", "missed"),
    [
        (["charge", "ship", "mail"], [], None),
        (["audit", "charge", "ship"], [], "charge"),
        (["audit", "charge", "ship"], ["audit"], None),
        (["charge"], [], "ship"),
        (["charge"], ["sh*"], None),
    ],
)
def test_inline_checks_a_deploy(app, names, changed, missed):
    order = app.task(workflow=True, changed=changed)(steps(*names))
    with app.inline(previous={order: steps("charge", "ship")}):
        if missed is None:
            assert order.add().result() == names
        else:
            with pytest.raises(quorate.QuorateError, match=f"an earlier run called '{missed}'"):
                order.add()


def test_inline_replays_a_saga_that_has_failed_and_shows_other_errors_of_the_old_function(app):
    async def old():
        try:
            await current_job().step("post", throw, quorate.Refuse())
        except quorate.StepFailed:
            await current_job().step("refund", int)
            raise

    order = app.task(workflow=True)(steps("ship"))
    with app.inline(previous={order: old}), pytest.raises(quorate.QuorateError, match="can't start 'ship'"):
        order.add()
    with app.inline(previous={order: lambda: 1 / 0}), pytest.raises(ZeroDivisionError):
        order.add()
    with pytest.raises(TypeError, match="keys of `previous`"), app.inline(previous={"order": old}):
        pass
