"""Failures reach the log, and stored errors keep the line that raised."""

import asyncio
import logging
import sys
import threading

import pytest
from servers import until
from test_examples import running

import quorate
from pytest_quorate import free_ports
from quorate._failures import described
from quorate._heartbeat import _GRACE


def test_only_a_final_failure_is_an_error(server, caplog, monkeypatch):
    app = quorate.App(server.address)
    monkeypatch.setattr(logging.getLogger("quorate"), "disabled", True)
    kinds = {"raise": ValueError, "retry": quorate.Retry, "refuse": quorate.Refuse, "fail": quorate.Retry, "hang": TimeoutError}

    @app.task(queue="final", max_attempts=2, backoff={"initial": 0})
    async def charge(how):
        if how == "fail":
            return await quorate.current_job().fail("no card")
        await asyncio.sleep(60 if how == "hang" else 0)
        raise kinds[how]("no card")

    def errors():
        return [(it.job_id, it.job_type, it.job_attempt, it.exc_info[0]) for it in caplog.records if it.exc_info]

    expected = set()
    with running(app.worker()):
        for how, kind in kinds.items():
            job = (charge.options(run_max=1, max_attempts=1) if how == "hang" else charge).add(how).wait(60)
            expected.add((job.id, "charge", job.attempt, kind))
        until(lambda: set(errors()) == expected)
    assert [it.levelname for it in caplog.records if it.exc_info] == ["ERROR"] * len(kinds)


@pytest.mark.parametrize("causes", [0, 3, 30])
def test_a_stored_error_keeps_the_innermost_frame(causes):
    def culprit():
        raise KeyError("total")

    def deep(depth, then):
        return deep(depth - 1, then) if depth else then()

    def wrap(count):
        try:
            deep(25, (lambda: wrap(count - 1)) if count else culprit)
        except Exception as error:
            raise ExceptionGroup("x" * 5000, [ValueError()]) from error

    with pytest.raises(ExceptionGroup) as raised:
        wrap(causes)
    text = described(raised.value)
    assert text.endswith('raise KeyError("total")')
    assert "frames omitted" in text
    assert len(text) <= 8000


def test_a_log_handler_that_blocks_or_raises_stalls_no_job(server, monkeypatch):
    app, is_over, errors = quorate.App(server.address), threading.Event(), []

    class Broken(logging.Handler):
        def handle(self, record):
            if record.levelno == logging.ERROR:
                errors.append(is_over.wait(60))
            raise ConnectionError

    @app.task(queue="handlers", max_attempts=2, backoff={"initial": 0})
    async def charge(seconds):
        await asyncio.sleep(seconds)
        raise KeyError

    monkeypatch.setattr(logging.getLogger("quorate"), "handlers", [Broken()])
    with running(app.worker()):
        jobs = [charge.add(0).wait(30), charge.add(0).wait(30), charge.options(run_max=2, max_attempts=1).add(600).wait(30)]
        is_over.set()
    assert ([it.state for it in jobs], errors) == (["failed"] * 3, [True] * 3)


@pytest.mark.parametrize("concurrency", [1, 4])
@pytest.mark.parametrize("settings", [{"dead_letters_to": "dead", "dead_letters_after": 1}, {"max_age": 600}])
def test_a_failure_is_final_if_the_queue_gives_up(own_server, caplog, settings, concurrency):
    app = quorate.App(own_server.address)
    app.client.set_queue("dead", private=True)
    app.client.set_queue("default", **settings)

    @app.task
    def charge(raises):
        if raises:
            raise quorate.Retry("busy", after=3600)
        quorate.current_job().fail("busy", retry_in=3600)

    jobs = [charge.add(True).id, charge.add(False).id]
    with running(app.worker(concurrency=concurrency)):
        until(lambda: {*jobs} <= {getattr(it, "job_id", None) for it in caplog.records})
    assert sorted(it.job_id for it in caplog.records if it.levelname == "ERROR" and it.exc_info) == sorted(jobs)


@pytest.mark.parametrize("is_async", [False, True])
def test_a_heartbeat_that_overtakes_a_failure_hides_nothing(server, caplog, monkeypatch, is_async):
    app, failures, call = quorate.App(server.address), [], quorate.aio.AsyncClient.call
    app.on_failure(lambda job, _: failures.append(job.id))

    async def overtaken(client, method, path, *rest, **options):
        response = await call(client, method, path, *rest, **options)
        if path != "/work/fail":
            return response
        job = quorate.current_job()
        getattr(job, "_claimed", job)._lose("lost", False)
        await client._io.sleep(0.01)  # A cancellation would arrive here.
        return response

    def blocking():
        quorate.current_job().fail("no card", retry=False)

    async def asynchronous():
        await quorate.current_job().fail("no card", retry=False)

    monkeypatch.setattr(quorate.aio.AsyncClient, "call", overtaken)
    job = app.task(queue="overtaken")(asynchronous if is_async else blocking).add()
    with running(app.worker(queues=["overtaken"])):
        until(lambda: failures == [job.id])
    assert "lease lost" not in caplog.text


def test_run_max_ends_with_the_job_if_a_heartbeat_overtakes_its_completion(server, caplog, monkeypatch):
    app, complete, done = quorate.App(server.address), quorate.aio.AsyncClient._complete, threading.Event()

    async def overtaken(client, body):
        await complete(client, body)
        (job := quorate.current_job()).progress(1)
        await asyncio.to_thread(until, lambda: job._is_reported_lost)

    @app.task(queue="follows-up", run_max=2)
    async def follow_up():
        await quorate.current_job().complete()
        await asyncio.sleep(3 + _GRACE)  # The time limit must pass without effect, so there is no condition to wait for.
        done.set()

    monkeypatch.setattr(quorate.aio.AsyncClient, "_complete", overtaken)
    follow_up.add()
    with running(app.worker()):
        assert done.wait(30)
    assert "run_max" not in caplog.text


def test_an_outage_is_one_error(caplog, monkeypatch):
    monkeypatch.setattr(sys.modules["quorate.worker"], "_OUTAGE_AFTER", 0)
    with running(quorate.Worker(print, client=quorate.AsyncClient(f"127.0.0.1:{free_ports()[0]}", patience=0))):
        until(lambda: caplog.text.count("retrying: can't connect to https://") >= 2)
    assert [it.exc_info[0] for it in caplog.records if it.levelname == "ERROR"] == [quorate.Unreachable]
