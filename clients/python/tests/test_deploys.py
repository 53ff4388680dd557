"""Workflows whose code changes while a job is unfinished, and retries of only the part that failed."""

import asyncio
from copy import deepcopy
from dataclasses import asdict
from datetime import date
from decimal import Decimal

import pytest
from servers import until
from test_examples import running
from test_resume import app, queue, task, working
from test_workflows import throw

import quorate
from quorate import current_job

__all__ = ["app", "queue", "task", "working"]


@pytest.fixture(params=[False, True], ids=["default", "strict"])
def strict(request):
    return request.param


@pytest.fixture
def workflow(app, client, queue, strict):
    yield app.task(workflow=True, strict=strict, queue=queue, backoff={"initial": 0})
    client.cancel_all(queue=queue)


def deploy_while_waiting(client, added, deploy):
    until(lambda: client.get(added.id).waiting_for == "go")
    deploy()
    client.signal(added.id, "go")
    return added.wait(20)


@pytest.mark.parametrize("ending", ["refund", "return", "restart"])
def test_a_run_that_leaves_its_path_warns_or_stops_until_the_rollback(app, client, workflow, strict, ending, caplog):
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
            job.wait_for("go")
        except Exception:
            job.step("refund", done.append, "refund")

    with running(app.worker()):
        ended = deploy_while_waiting(client, added := order.add(), lambda: is_deployed.append(True))
        if strict:
            assert ("an earlier run called 'ship'" in ended.error, ended.attempt > 1, done) == (True, True, ["ship"])
            is_deployed.clear()
            client.retry(added.id)
        added.result(20)
    assert done == ["ship"] + ["refund"] * (ending == "refund" and not strict)
    warning = "without calling its saved steps ship"
    assert [warning in caplog.text, warning in client.logs(added.id)] == [not strict] * 2


@pytest.mark.parametrize("strict", [True])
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
        assert "an earlier run called 'ship'" in added.wait(20).error
        version[0] = "rollback"
        client.retry(added.id)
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
            current_job().wait_for("go")
        except Exception as error:
            caught.append(error)

    with running(app.worker()):
        deploy = (lambda: items.append("b")) if change == "items" else (lambda: labels.append(declare(Decimal)))
        ended = deploy_while_waiting(client, added := order.add(), deploy)
        assert (ended.state, "'labels'" in ended.error, caught) == ("failed", True, [])
        del items[1:], labels[1:]
        client.retry(added.id)
        added.result(20)


def test_a_result_that_was_stored_as_text_warns_or_stops_its_parent(task, workflow, strict, working, caplog):
    @task
    def price():
        return {"total": Decimal("1.50")}

    @workflow
    def order():
        return current_job().call("price", price)

    with working():
        if strict:
            with pytest.raises((quorate.JobEnded, quorate.Refuse), match="stored its result as text"):
                order.add().result(20)
        else:
            order.add().result(20)
            assert "child 0 of 'price' stored its result as text" in caplog.text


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
        assert f"`queue retry {added.id} --only pay-1`" in added.wait(20).error
        broken.clear()
        client.retry(added.id, only="pay-1")
        added.result(20)
    assert sorted(paid) == [0, 1, 2, 3]


@pytest.mark.parametrize("strict", [True])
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
        current_job().wait_for("go")

    with running(app.worker()):
        (added := order.options(max_attempts=1).add()).wait(20)
        broken.clear()
        client.retry(added.id, only="mail")
        assert "can't start 'refund'" in deploy_while_waiting(client, added, lambda: last.append("refund")).error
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
def test_strict_notices_a_renamed_wait_and_unread_items_but_no_early_signal(app, client, workflow, strict, change):
    changes = []

    @workflow
    def order():
        job = current_job()
        job.sleep("renamed" if "wait" in changes else "nap", 0)
        job.gather("all", [{"queue": "unused"}] * ("items" in changes))
        job.wait_for("go")
        job.step("ship", lambda: None)
        job.wait_for("early")

    client.signal((added := order.add()).id, "early")
    with running(app.worker()):
        ended = deploy_while_waiting(client, added, lambda: changes.append(change))
    assert ended.state == ("failed" if strict and change != "nothing" else "completed")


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


def test_strict_requires_a_workflow(app):
    with pytest.raises(TypeError, match="requires `workflow=True`"):
        app.task(strict=True)(lambda: None)
