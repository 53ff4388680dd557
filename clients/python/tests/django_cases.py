"""The backend's cases. `test_django` runs them in another process, because Django's settings are global."""

import asyncio
import os
import sys
from contextlib import suppress
from datetime import timedelta
from importlib import import_module

import django
import pytest
from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import transaction
from django.http import QueryDict
from django.utils import timezone
from servers import until
from test_examples import running

import quorate
from quorate.django import QuorateBackend, get_app

OPTIONS = {"max_attempts": 2, "backoff": {"initial": 0}, "tasks": {"django_cases.large": {"max_attempts": 5}}}
OPTIONS["tasks"]["django_cases.purchase"] = {"workflow": True}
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
        failed, refused = finished(fail.enqueue()), finished(large.enqueue())
        assert native.add(1).wait(60).state == "completed"
    assert (done.return_value, done.attempts, done.errors) == ([1, 2], 1, [])
    assert done.started_at <= done.finished_at
    assert [it.exception_class for it in failed.errors] == [KeyError, KeyError]
    assert failed.errors[1].traceback.strip().endswith("KeyError: 'attempt 2 after 1'")
    assert [it.exception_class for it in refused.errors] == [quorate.Refuse]
    assert seen == [it.status for it in (done, failed, refused)] == ["SUCCESSFUL", "FAILED", "FAILED"]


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


def test_colliding_keys_and_a_wrong_type_are_refused():
    with pytest.raises(ValueError, match="keys"):
        echo.enqueue([{1: "a", "1": "b"}])
    with app.inline(), pytest.raises(quorate.Refuse, match="type other"):
        app.client.add({"django_task": "django_cases.fail"}, type="other")
