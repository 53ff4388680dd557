"""Nothing leaks from one job into another, or from a test to a real server."""

import asyncio
import contextvars
import functools
import os
import subprocess
import sys
import types

import pytest
from test_pages import program  # noqa: F401
from test_queue import running

import quorate

tenant = contextvars.ContextVar("tenant", default="none")


def report(of: str) -> str:
    before = tenant.get()
    tenant.set(of)
    return before


async def report_async(of: str) -> str:
    return report(of)


@pytest.mark.parametrize("function", [report, report_async])
def test_each_job_has_a_context_of_its_own(server, function):
    app = quorate.App(server.address)
    task = app.task(queue=function.__name__)(function)
    with app.inline():
        assert [task.add("a").result(), asyncio.run(task.add_async("b")) and tenant.get()] == ["none", "none"]
    # Enough for some to be prefetched, and to begin when another ends.
    jobs = app.client.add_all([{"of": "a"}] * 40, queue=function.__name__, type=task.type)
    with running(app.worker()):
        assert {job.result(60) for job in jobs} == {"none"}


def test_hooks_surround_an_async_function_behind_a_decorator(server):
    app = quorate.App(server.address)

    @app.around
    def choose(_):
        before = tenant.set("shop")
        yield
        tenant.reset(before)

    task = app.task(queue="hidden")(functools.wraps(report_async)(lambda of: report_async(of)))
    with app.inline():
        assert task.add("a").result() == "shop"
    with running(app.worker()):
        assert task.add("a").result(60) == "shop"


def test_inline_reaches_no_server(server, client):
    app, other = quorate.App(server.address), quorate.App(server.address)
    elsewhere = other.task(queue="real")(report)
    kept, real = app.client, elsewhere.add("a")
    with app.inline():
        calls = [app.client.cancel, kept.cancel, client.cancel, elsewhere.add, lambda it: asyncio.run(app.async_client.why(it))]
        for call in calls:
            with pytest.raises(quorate.QuorateError, match=r"`app.inline\(\)` has none"):
                call(real.id)
        child = [sys.executable, "-c", f"import quorate; quorate.Client({server.address!r}).add(queue='real')"]
        assert b"`app.inline()` has none" in subprocess.run(child, capture_output=True, timeout=120).stderr
    assert "QUORATE_TEST_SERVER" not in os.environ
    assert kept.count(queue="real", state="pending") == 1


def test_inline_keeps_time_limits(monkeypatch):
    app, clock = quorate.App(), types.SimpleNamespace(now=0)
    monkeypatch.setattr(quorate._inline, "monotonic", lambda: clock.now)

    @app.task(run_max=2)
    def slow() -> None:
        clock.now += 3

    @app.task(run_max=2)
    async def hang() -> None:
        slow()
        await asyncio.sleep(60)
        pytest.fail("it wasn't cancelled")

    @app.task(run_max=2)
    def add_slow() -> None:
        slow.options(run_max=4).add()

    with app.inline():
        for task in (slow, hang):
            with pytest.raises(TimeoutError, match="the time limit of 2 s"):
                task.add()
        # Two tasks have each used the default of 25 attempts.
        assert (clock.now, add_slow.add().wait().state) == (2 * 25 * 3, "completed")


FIXTURE = """
import os, subprocess, sys, pytest, quorate
REAL = os.environ["QUEUE_ADDR"]
app, early = quorate.App(REAL), quorate.Client(REAL)
send = app.task(queue="fixture", type="send")(lambda: 1)
assert app.client.count(queue="fixture") == early.count(queue="fixture") == 0

@pytest.fixture
def seeded():
    early.add(queue="fixture")
    yield
    early.add(queue="fixture")

def test_all_clients_use_the_tests_server(seeded, quorate_worker):
    quorate_worker(app.worker())
    assert send.add().result(60) == 1
    subprocess.run([sys.executable, "-c", f"import quorate; quorate.Client({REAL!r}).add(queue='fixture')"], check=True)
    assert quorate.Client(REAL, access_token="another").count(queue="fixture") == 3

def test_others_use_their_own():
    assert early.count(queue="fixture") == 0
"""


def test_the_fixture_takes_the_place_of_every_server(server, client, tmp_path):
    (tmp_path / "test_shop.py").write_text(FIXTURE)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "pytest_quorate"]
    environment = os.environ | {"QUEUE_ADDR": server.address, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    ended = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=120)
    assert "2 passed" in ended.stdout, ended.stdout
    assert client.count(queue="fixture") == 0


DJANGO = """
import asyncio, contextvars, threading, django, django.conf, quorate
database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db"}
apps = ["django.contrib.auth", "django.contrib.contenttypes"]
django.conf.settings.configure(DATABASES={"default": database}, INSTALLED_APPS=apps)
django.setup()
from asgiref.sync import async_to_sync, sync_to_async
from django.core.management import call_command
from django.db import connection, transaction
from shop.tasks import User, app, welcome
call_command("migrate", verbosity=0)
hooked = contextvars.ContextVar("hooked")

@app.around
def note(job):
    before = hooked.set(threading.get_ident())
    yield
    hooked.reset(before)

@app.task(queue="django", max_attempts=1)
async def count(then_drop: bool = False) -> int:
    assert hooked.get() == await sync_to_async(threading.get_ident)()
    users = await User.objects.acount()
    if then_drop:
        await sync_to_async(lambda: connection.connection.close())()
    return users

with transaction.atomic(), app.inline():
    user = User.objects.create(username="ann")
    assert (welcome.add(user.pk).result(), count.add().result()) == ("welcome, ann", 1)
    for task, arguments in ((welcome, [user.pk]), (count, [])):
        async_to_sync(task.add_async)(*arguments)
    assert User.objects.count() == 1
threading.Thread(target=app.worker(queues=["django"]).run, daemon=True).start()
assert [count.add(True).result(60), count.add().result(60)] == [1, 1]
"""


def test_djangos_hook_runs_where_the_queries_do(server, program):  # noqa: F811
    program("python-web.md", "Django")
    subprocess.run([sys.executable, "-c", DJANGO], env=os.environ | {"QUEUE_ADDR": server.address}, check=True, timeout=120)
