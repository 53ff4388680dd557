"""The backend's cases. `test_django` runs them in another process, because Django's settings are global."""

import asyncio
import os
import pickle
import socket
import sys
import threading
import time
from contextlib import suppress
from datetime import timedelta
from decimal import Decimal
from importlib import import_module

import django
import pytest
from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import connection, transaction
from django.http import QueryDict
from django.test import override_settings
from django.utils import timezone
from servers import until
from test_examples import running

import quorate
from pytest_quorate import free_ports
from quorate._options import warn_ignored
from quorate.django import QuorateBackend, get_app
from quorate.django._checks import check_settings

OPTIONS = {"max_attempts": 2, "backoff": {"initial": 0}, "tasks": {"django_cases.large": {"max_attempts": 5}}}
OPTIONS["tasks"] |= {f"django_cases.{it}": {"workflow": True} for it in ("nap", "purchase", "fan_out", "meet")}
OPTIONS["tasks"] |= {"django_cases.deployed": {"workflow": True, "changed": ["audit"]}}
settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    TASKS={"default": {"BACKEND": "quorate.django.QuorateBackend", "OPTIONS": OPTIONS}},
)
django.setup()
PACKAGE, app = os.environ["TASK_PACKAGE"], get_app()
task, exceptions, signals = (
    import_module(PACKAGE).task,
    import_module(f"{PACKAGE}.exceptions"),
    import_module(f"{PACKAGE}.signals"),
)


async def a_function_whose_dotted_path_is_too_long_for_the_type_of_a_job(value):
    return value


echo = task(a_function_whose_dotted_path_is_too_long_for_the_type_of_a_job)


@task(takes_context=True)
def fail(context):
    raise KeyError(f"attempt {context.attempt} after {len(context.task_result.errors)}")


@task
def large():
    return ["x" * 400_000]


@app.task
def native(value): ...


def finished(result):
    app.client.wait(result.id, 60)
    result.refresh()
    return result


def test_results_retries_and_signals():
    seen = []
    signals.task_finished.connect(lambda task_result, **_: seen.append(task_result.status), weak=False)
    with running(app.worker()):
        done = finished(asyncio.run(echo.aenqueue((1, 2))))
        failed, omitted = finished(fail.enqueue()), finished(large.enqueue())
        assert native.add(1).wait(60).state == "completed"
    assert (done.return_value, done.attempts, done.errors) == ([1, 2], 1, [])
    assert done.started_at <= done.finished_at
    assert [it.exception_class for it in failed.errors] == [KeyError, KeyError]
    assert failed.errors[1].traceback.strip().endswith("KeyError: 'attempt 2 after 1'")
    assert (omitted.errors, omitted.attempts) == ([], 1)
    assert seen == [it.status for it in (done, failed, omitted)] == ["SUCCESSFUL", "FAILED", "SUCCESSFUL"]


@task
def priced():
    return {"total": Decimal("1.50")}


@pytest.mark.parametrize("is_inline", [False, True])
def test_an_omitted_return_value_raises(is_inline):
    announced = []

    def receiver(task_result, **_):
        announced.append(task_result)

    signals.task_finished.connect(receiver)
    for function, reason in (large, "the limit is 262144"), (priced, r"result\['total'\] is a Decimal"):
        with app.inline() if is_inline else running(app.worker()):
            result = finished(function.enqueue())
        for reader in (result, announced[-1]):
            assert reader.status == "SUCCESSFUL"
            with pytest.raises(quorate.ResultOmitted, match=reason):
                _ = reader.return_value
    assert pickle.loads(pickle.dumps(type(result))) is type(result)


def test_a_delayed_task_is_read_back_and_cancelled():
    result = echo.using(priority=33, run_after=timezone.now() + timedelta(hours=1)).enqueue(value=1)
    assert echo.get_result(result.id) == result
    assert app.client.get(result.id).state == "scheduled"
    app.client.cancel(result.id)
    assert finished(result).errors[0].exception_class is quorate.QuorateError
    for unknown in ("missing", "a b", "", 7):
        with pytest.raises(exceptions.TaskResultDoesNotExist):
            echo.get_result(unknown)


def test_options_reach_the_job():
    with app.inline(run=False) as jobs:
        for priority in (-100, -1, 0, 1, 100):
            large.using(priority=priority).enqueue()
    assert [(it.priority, it.max_attempts) for it in jobs] == [(it, 5) for it in (0, 49, 50, 51, 100)]
    with pytest.raises(ImproperlyConfigured, match="retries"):
        QuorateBackend("default", {"OPTIONS": {"retries": 1}})


@pytest.mark.parametrize("add", [echo.enqueue, native.add_on_commit])
def test_jobs_are_added_on_commit(add):
    with app.inline() as jobs:
        with transaction.atomic():
            add(value := ["kept"])
            value.clear()
            with suppress(KeyError), transaction.atomic():
                add("rolled back")
                raise KeyError
            with pytest.raises(ValueError, match="repeated"):
                add(QueryDict("a=1&a=2"))
            assert not jobs
        add("at once")
    assert ["kept" in str(it.payload) for it in jobs] == [True, False]


@pytest.mark.parametrize("path", ["os.getpid", "django_cases.newer", "missing.tasks.send", "this.s", "venv.__main__.main", ""])
def test_an_unknown_task_is_released_and_imports_nothing(path):
    job = app.client.add({"django_task": path}, max_attempts=1)
    with running(app.worker()):
        until(lambda: [it.end for it in app.client.get(job.id).attempts][:1] == ["released"])
    with pytest.raises(exceptions.TaskResultDoesNotExist):
        echo.get_result(job.id)
    app.client.cancel(job.id)
    assert not {"this", "venv"} & sys.modules.keys()


def test_a_task_outside_the_installed_apps_is_imported(tmp_path, monkeypatch):
    (tmp_path / "outer/inner").mkdir(parents=True)
    (tmp_path / "outer/inner/jobs.py").write_text(f"from {PACKAGE} import task\n@task\ndef send(): return 7")
    monkeypatch.syspath_prepend(tmp_path)
    with app.inline():
        assert app.client.add({"django_task": "outer.inner.jobs.send"}, type="outer.inner.jobs.send").result() == 7


def test_a_refused_add_does_not_drop_later_callbacks():
    app.client.set_queue("full", max_jobs=1)
    app.client.add(queue="full")
    with pytest.raises(quorate.QueueFull), transaction.atomic():
        native.options(queue="full").add_on_commit(1)
        later = echo.enqueue(2)
        transaction.on_commit(lambda: app.client.cancel(later.id))
    assert app.client.get(later.id).state == "cancelled"


def test_a_manual_transaction_is_refused():
    transaction.set_autocommit(False)
    try:
        with pytest.raises(transaction.TransactionManagementError):
            echo.enqueue(1)
    finally:
        transaction.set_autocommit(True)


def test_a_task_finishes_when_it_moves_to_a_dead_letter_queue():
    seen = []
    signals.task_finished.connect(lambda task_result, **_: seen.append(task_result.status), weak=False)
    app.client.set_queue("dead", private=True)
    app.client.set_queue("moving", dead_letters_to="dead", dead_letters_after=1)
    job = app.client.add({"django_task": "django_cases.fail"}, type="django_cases.fail", queue="moving")
    with running(app.worker(queues=["moving"])):
        until(lambda: app.client.get(job.id).queue == "dead")
    assert seen == ["FAILED"]


@task
def give_up(hangs):
    job = quorate.current_job()
    until(lambda: job.lost) if hangs else job.fail("no card")


@pytest.mark.parametrize("hangs", [False, True])
def test_a_task_finishes_without_raising(hangs):
    seen, path = [], "django_cases.give_up"
    signals.task_finished.connect(lambda task_result, **_: seen.append(task_result.status), weak=False)
    with running(app.worker()):
        app.client.add({"django_task": path, "args": [hangs]}, type=path, max_attempts=1, run_max=2).wait(60)
    assert seen == ["FAILED"]


@task
async def nap():
    job = quorate.current_job()
    first = await sync_to_async(job.step)("token", lambda: job.token)
    await sync_to_async(job.sleep)("nap", 0.2)
    return job.token > first


def test_a_wait_in_the_last_attempt_does_not_finish_the_task():
    seen, path = [], "django_cases.nap"
    signals.task_finished.connect(lambda task_result, **_: seen.append(task_result.status), weak=False)
    with running(app.worker()):
        assert app.client.add({"django_task": path}, type=path, max_attempts=1).result(60) is True
    assert seen == ["SUCCESSFUL"]


@task
def purchase():
    job = quorate.current_job()
    with suppress(quorate.StepFailed):
        job.step("declined", int, "x")
    return job.step("amount", int, job.receive("reply", "amount").value)


def test_a_workflow_finishes_once():
    seen = []
    signals.task_finished.connect(lambda task_result, **_: seen.append(task_result.status), weak=False)
    with app.inline(messages=[("amount", "7")]):
        assert finished(purchase.enqueue()).return_value == 7
    with running(app.worker()):
        app.client.send((result := purchase.enqueue()).id, "amount", "y")
        assert [it.exception_class for it in finished(result).errors] == [quorate.StepFailed]
    assert seen == ["SUCCESSFUL", "FAILED"]


@task
def deployed():
    return [quorate.current_job().step(it, str, it) for it in ("audit", "charge")]


def test_inline_checks_a_deploy():
    with app.inline(previous={deployed: lambda: quorate.current_job().step("charge", str, "old")}):
        assert finished(deployed.enqueue()).return_value == ["audit", "old"]
    previous = {deployed: lambda: quorate.current_job().step("refund", int)}
    with app.inline(previous=previous), pytest.raises(quorate.QuorateError, match="'refund'"):
        deployed.enqueue()


@task
def fan_out():
    job = quorate.current_job()
    return [job.call("one", echo, 0), *job.gather("many", [echo.job(1), echo.using(priority=9).job(value=2)]).results()]


def test_tasks_are_children_and_items_of_batches():
    for working in (app.inline, lambda: running(app.worker())):
        with working():
            batch = app.client.start_batch([fan_out.job()])
            assert list(batch.results(60)) == [[0, 1, 2]]
            assert fan_out.get_result(next(batch.outcomes()).id).enqueued_at or working == app.inline


def test_colliding_keys_and_a_wrong_type_are_refused():
    with pytest.raises(ValueError, match="keys"):
        echo.enqueue([{1: "a", "1": "b"}])
    with app.inline(), pytest.raises(quorate.Refuse, match="type other"):
        app.client.add({"django_task": "django_cases.fail"}, type="other")


def with_options(**options):
    return override_settings(TASKS={"default": {"BACKEND": "quorate.django.QuorateBackend", "OPTIONS": options}})


@pytest.mark.skipif(PACKAGE == "django.tasks" and django.VERSION < (6, 1), reason="its decorator takes no options")
def test_the_decorator_takes_job_options():
    with with_options(retry_for=3600), app.inline(run=False) as jobs:
        (once := task(max_attempts=1)(large.func)).using(priority=1).enqueue()
        large.enqueue()
    assert jobs[0].max_attempts == 1 < 10 < jobs[1].max_attempts
    assert pickle.loads(pickle.dumps(type(once))) is type(once)
    for wrong, right in {"max_retries": "max_attempts", "timeout": "run_max", "queue": "queue_name"}.items():
        with pytest.raises(TypeError, match=f"use .*{right}"):
            task(**{wrong: 1})(large.func)


def test_the_check_names_mistakes():
    assert not list(check_settings())
    for options, text in (
        ({"tasks": {"django_cases.larg": {}}}, "Did you mean 'django_cases.large'"),
        ({"tasks": {"missing.tasks.send": {}}}, "isn't a task"),
        ({"tasks": {"django_cases.large": 1}}, "must be a dict"),
        ({"broker_url": ""}, "addresses"),
        ({"max_attempts": 0}, "max_attempts"),
    ):
        with with_options(**options):
            assert text in str(*check_settings())
    for key, advice in {"max_attempts": "move it into OPTIONS", "OPTION": "use OPTIONS", "COLOUR": "has only"}.items():
        with pytest.raises(ImproperlyConfigured, match=advice):
            QuorateBackend("default", {key: {}})


def test_expiry_counts_from_run_after():
    with with_options(expires_in=60), app.inline(run=False) as jobs:
        for hours in (1, -1):
            large.using(run_after=timezone.now() + timedelta(hours=hours)).enqueue()
    assert [round(it.raw["expires_in_ms"] / 60_000) for it in jobs] == [61, 1]


def test_a_signature_mismatch_warns_once(caplog):
    with app.inline(run=False) as jobs:
        echo.enqueue(), echo.enqueue(), fail.enqueue()
    assert (len(jobs), caplog.text.count("signature")) == (3, 1)


@pytest.mark.parametrize("listens", [True, False])
def test_a_commit_shares_one_timeout_and_logs_each_job(caplog, listens):
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", port := free_ports()[0]))
        if listens:
            silent.listen()
        started = time.monotonic()
        with (
            with_options(addresses=f"127.0.0.1:{port}", timeout=0.5),
            pytest.raises(quorate.QuorateError),
            transaction.atomic(),
        ):
            for _ in range(20):
                large.enqueue(), native.add_on_commit(1), transaction.on_commit(lambda: large.enqueue(), robust=True)
    assert time.monotonic() - started < 8
    assert sum(it.name == "quorate" and it.levelname == "ERROR" for it in caplog.records) == 60


def test_a_long_healthy_commit_is_not_cut_off(monkeypatch):
    monkeypatch.setattr("quorate._on_commit.monotonic", iter(range(0, 1000, 15)).__next__)
    with app.inline(run=False) as jobs, transaction.atomic():
        for _ in range(5):
            large.enqueue()
    assert len(jobs) == 5


def test_an_exit_during_a_commit_logs_each_job(monkeypatch, caplog):
    monkeypatch.setattr(app, "_add", lambda *_: sys.exit(1))
    with pytest.raises(SystemExit), transaction.atomic():
        ids = [large.enqueue().id for _ in range(3)]
    assert [caplog.text.count(it) for it in ids] == [1, 1, 1]


def test_celerys_methods_point_to_djangos():
    with pytest.raises(AttributeError, match=r"task\.enqueue"):
        large.delay()


def test_an_enqueue_in_a_transaction_logs_no_warning(caplog):
    warn_ignored.cache_clear()
    with app.inline(run=False), transaction.atomic():
        large.enqueue(), native.add_on_commit(1)
    assert [it.getMessage() for it in caplog.records if it.name == "quorate"] == []


@app.task(max_attempts=1)
async def divide():
    return 1 / 0


def test_an_inline_async_task_raises_its_own_error():
    with app.inline(), pytest.raises(ZeroDivisionError):
        asyncio.run(divide.add_async())


loops, barrier = [], threading.Barrier(2)


@task
async def meet():
    await sync_to_async(lambda: connection.cursor().execute("SELECT 1"))()
    return quorate.current_job().step("meet", barrier.wait, 10)


def test_async_tasks_may_block_without_hooks():
    results = [meet.enqueue(), meet.enqueue()]
    with running(app.worker(concurrency=2)):
        assert {finished(it).return_value for it in results} == {0, 1}


@task
async def hang():
    quorate.current_job().checkpoint(1)
    try:
        await asyncio.sleep(600)
    except asyncio.CancelledError:
        loops.append(asyncio.get_running_loop())
        raise


def test_an_async_task_shares_the_loop_of_hooks_and_is_cancelled(monkeypatch):
    with with_options(run_max=1, max_attempts=1), running(app.worker()):
        hang.enqueue()
        until(lambda: loops and loops.pop())
    monkeypatch.setattr(app, "_on_start", type(app._on_start)())

    @app.on_start
    async def connect():
        loops.append(asyncio.get_running_loop())

    with with_options(run_max=1, max_attempts=1), running(app.worker()):
        assert finished(hang.enqueue()).status == "FAILED"
        until(lambda: len(loops) == 2)
    assert loops[0] is loops[1]
    with with_options(run_max=0.1, max_attempts=1), app.inline(), pytest.raises(TimeoutError):
        hang.enqueue()


def test_signals_have_the_history_without_a_request(monkeypatch):
    seen = []
    signals.task_finished.connect(lambda task_result, **_: seen.append(task_result), weak=False)
    with monkeypatch.context() as patch, running(app.worker()):
        patch.delattr(quorate.AsyncClient, "get")
        result = echo.enqueue()
        until(lambda: seen)
    assert (seen[0].worker_ids, seen[0].errors) == (finished(result).worker_ids, result.errors)


def test_sentry_has_one_span_per_enqueue():
    import sentry_sdk
    from sentry_sdk.integrations.django import DjangoIntegration

    from quorate.sentry import instrument

    class Recorder(sentry_sdk.Transport):
        def capture_envelope(self, envelope):
            sent.append(envelope.serialize())

    sent, options = [], {"integrations": [DjangoIntegration()], "default_integrations": False, "traces_sample_rate": 1.0}
    sentry_sdk.init("http://key@127.0.0.1:9/1", transport=Recorder, **options)
    instrument(app)
    try:
        with app.inline(run=False), sentry_sdk.start_span(name="request"):
            large.enqueue()
            with transaction.atomic():
                large.enqueue()
        sentry_sdk.flush()
    finally:
        app._tracers.clear()
    assert b"".join(sent).count(b'"queue.publish"') == b"".join(sent).count(b'"messaging.message.id"') == 2
