"""The backend's cases. `test_django` runs them in another process, because Django's settings are global."""

import asyncio
import os
from contextlib import suppress
from datetime import timedelta
from importlib import import_module

import django
import pytest
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import transaction
from django.http import QueryDict
from django.utils import timezone
from test_examples import running

import quorate
from quorate.django import QuorateBackend, get_app

OPTIONS = {"max_attempts": 2, "backoff": {"initial": 0}, "tasks": {"django_cases.large": {"max_attempts": 5}}}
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
        assert "isn't a Django task" in app.client.add({"django_task": "os.getpid"}, max_attempts=1).wait(60).error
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
