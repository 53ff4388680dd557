"""A job whose result can't be stored completes, and every reader of that result raises."""

import asyncio
import pickle
from decimal import Decimal

import pytest
from pydantic import BaseModel, SecretStr
from test_queue import nested, running
from test_resume import app, queue, task, workflow, working

import quorate
from quorate import current_job
from quorate._results import StoredResult

__all__ = ["app", "queue", "task", "workflow", "working"]


def circle():
    items = []
    items.append(items)
    return items


#: Results, each with a part of the reason for its omission.
RESULTS = {
    "large": ("x" * 300_000, "it has 300002 bytes, and the limit is 262144. Store it elsewhere"),
    "quotes": ('"' * 200_000, "it has 400002 bytes"),
    "deep": (nested(200), "the server rejected it"),
    "circle": (circle(), "result contains itself"),
    "decimal": ({"total": Decimal("1.50")}, "result['total'] is a Decimal, which isn't JSON"),
    "nan": (float("nan"), "result is NaN"),
    "keys": ({1: 2}, "result has a key of the type int"),
    "secret": (SecretStr("blue-kettle"), "result is a SecretStr"),
}


class Login(BaseModel):
    password: SecretStr


@pytest.fixture
def price(task):
    @task
    def price():
        return {"total": Decimal("1.50")}

    return price


@pytest.mark.parametrize("code", ["disk_full", "memory_full", "a_newer_code"])
def test_a_transient_error_of_a_batch_item_keeps_the_result(app, task, monkeypatch, code):
    errors = [quorate.aio._refusal(0, {"error": "no space", "code": code, "retryable": True})]
    complete = quorate.AsyncClient._complete

    async def fails_once(client, body):
        if errors:
            raise errors.pop()
        await complete(client, body)

    @task
    def one():
        return 1

    monkeypatch.setattr(quorate.AsyncClient, "_complete", fails_once)
    # With one slot, the completion could go with the next claim instead of in a batch.
    with running(app.worker(concurrency=2)):
        assert (one.add().result(30), errors) == (1, [])


@pytest.mark.parametrize("way", ["return", "async", "complete"])
def test_the_job_completes_once_with_one_warning(task, working, caplog, way):
    calls = []

    def give(name: str):
        calls.append(name)
        return current_job().complete(RESULTS[name][0]) if way == "complete" else RESULTS[name][0]

    async def give_async(name: str):
        return give(name)

    giving = task(give_async if way == "async" else give)
    with working():
        jobs = {name: giving.add(name) for name in RESULTS}
        for name, added in jobs.items():
            job = added.wait(60)
            assert (job.state, job.raw.get("result"), job.progress) == ("completed", None, None)
            assert RESULTS[name][1] in job.result_omitted
            with pytest.raises(quorate.ResultOmitted) as raised:
                added.result()
            assert str(raised.value) == f"the result of job {job.id} is omitted: {job.result_omitted}"

    assert sorted(calls) == sorted(RESULTS)
    warnings = [it.getMessage() for it in caplog.records if it.levelname == "WARNING"]
    assert [sum(job.id in it for it in warnings) for job in jobs.values()] == [1] * len(jobs)


def test_a_reason_has_the_path_but_no_value(task, working):
    @task
    def login() -> Login:
        return Login(password="blue-kettle")

    with working():
        reason = login.add().wait(60).result_omitted
    assert reason.startswith("result['password'] is a SecretStr")
    assert "kettle" not in reason


def test_an_asyncio_reader_gets_a_lookup_error(price, working):
    async def read():
        return await (await price.add_async()).result(60)

    with working(), pytest.raises(LookupError, match="Decimal") as raised:
        asyncio.run(read())
    assert isinstance(pickle.loads(pickle.dumps(raised.value)), quorate.QuorateError)


@pytest.mark.parametrize("reader", ["argument", "call", "gather", "step"])
def test_a_job_that_needs_the_result_fails_without_a_retry(app, task, workflow, price, working, reader):
    failures = []
    app.on_failure(lambda job, error: failures.append((job.attempt, str(error))))

    @task
    def take(it): ...

    @workflow
    def order():
        job = current_job()
        if reader == "call":
            return job.call("price", price)
        children = job.gather("prices", [price.job()])
        if reader == "step":
            [outcome] = children.outcomes()
            return job.step("read", lambda: outcome.result)
        return list(children.results())

    with working(), pytest.raises((quorate.JobEnded, quorate.ResultOmitted, quorate.StepFailed), match="is a Decimal"):
        (take.add(price.add()) if reader == "argument" else order.add()).result(20)
    [(attempt, error)] = failures
    assert (attempt, "is omitted: result['total']" in error) == (1, True)


def test_jobs_that_do_not_read_the_result_are_unaffected(task, workflow, price, working):
    @task
    def after():
        return [it.omitted_reason[:15] for it in current_job().dependencies]

    @workflow
    def order():
        children = current_job().gather("prices", [price.job()])
        return [children.counts().completed, *(it.omitted for it in children.outcomes())]

    with working():
        assert order.add().result(20) == [1, True]
        assert after.options(depends_on=price.add()).add().result(20) == ["result['total']"]


def test_a_batch_completes_but_its_results_raise(app, price, working):
    with working():
        batch = app.client.start_batch([price.job()])
        assert batch.result(20).completed == 1
        with pytest.raises(quorate.ResultOmitted, match="is a Decimal"):
            next(batch.results(20))


def test_a_workflow_completes_with_an_omitted_result(workflow, working):
    @workflow
    def order():
        return {current_job().step("one", int)}

    with working():
        assert "is a set" in order.add().wait(20).result_omitted


@pytest.mark.parametrize("name", ["large", "deep"])
def test_follow_up_jobs_are_added_unless_they_are_invalid(client, queue, name):
    added = client.add(queue=queue)
    [job] = client.claim(queue)
    with pytest.raises(quorate.InvalidArgument, match="priority"):
        job.complete(RESULTS[name][0], then=[{"queue": queue, "priority": 101}])

    job.complete(RESULTS[name][0], then=[{"queue": queue, "depends_on": added}])
    [following] = client.claim(queue, dependencies=True, wait=20)
    [dependency] = pickle.loads(pickle.dumps(following.dependencies))
    following.complete()
    with pytest.raises(quorate.ResultOmitted, match=RESULTS[name][1]):
        _ = dependency.result


def test_a_result_that_changes_before_it_is_sent_is_omitted(client, queue):
    added = client.add(queue=queue)
    client.claim(queue)[0].complete(StoredResult([{1}]))
    assert added.wait(20).result_omitted.startswith("result[0] is a set")


def test_a_substitute_of_an_older_worker_is_hidden(client, queue):
    added = client.add(queue=queue)
    client.claim(queue)[0].complete("abc… (the rest was too large for a result)")
    with pytest.raises(quorate.ResultOmitted, match="too large"):
        _ = added.wait(20).result
    with pytest.raises(quorate.ResultOmitted, match="too large"):
        added.result()


def test_a_dead_letter_with_an_omitted_result_has_succeeded(app, client, queue):
    client.set_queue(queue, dead_letters_to=f"{queue}-dead")
    added = client.add(queue=queue)
    client.claim(queue)[0].fail("no", retry=False)
    with running(quorate.Worker(lambda _: {1}, f"{queue}-dead", client=app.async_client)), pytest.raises(quorate.ResultOmitted):
        added.result(20)
