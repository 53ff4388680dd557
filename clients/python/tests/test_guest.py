"""The client works beside whatever else its process does."""

import asyncio
import os
import pickle
import subprocess
import sys
import time
from dataclasses import dataclass

import pytest
from django.utils.datastructures import MultiValueDict
from test_examples import running
from werkzeug.datastructures import CombinedMultiDict, MultiDict

import quorate

shared = quorate.App()


@shared.task
def square(n):
    return n * n


def run_program(server, source):
    environment = os.environ | {"QUEUE_ADDR": server.address}
    ended = subprocess.run([sys.executable, "-c", source], env=environment, capture_output=True, text=True, timeout=120)
    assert ended.returncode == 0, ended.stderr
    return ended.stdout


def test_tasks_can_be_pickled():
    assert pickle.loads(pickle.dumps(square)) is square
    assert pickle.loads(pickle.dumps(square.options(priority=7))).job(2)["priority"] == 7
    assert pickle.loads(pickle.dumps(shared.task(type="double")(lambda n: 2 * n)))(4) == 8


@pytest.mark.parametrize("options", [{"type": "x" * 65}, {"type": "größe"}, {"queue": "shop:mail"}])
def test_an_invalid_name_warns_and_stops_the_worker(options):
    def remind(): ...

    app = quorate.App()
    with pytest.warns(UserWarning, match="remind") as warned:
        app.task(**options)(remind)
    assert warned[0].filename == __file__
    with pytest.raises(ValueError, match="remind"):
        app.worker()


@dataclass
class Order:
    form: dict


@pytest.mark.parametrize("kind", [MultiValueDict, MultiDict, lambda it: CombinedMultiDict([MultiDict(it)])])
def test_repeated_values_are_refused(client, kind):
    @quorate.App().task
    def order(it: Order): ...

    for add in (square.job, lambda it: client.add({"forms": [it]}), lambda it: order.job(Order(it))):
        with pytest.raises(ValueError, match="repeated values of 'item'"):
            add(kind({"item": ["1", "2"]}))
    with shared.inline(run=False) as jobs:
        square.add(kind({"item": ["1"]}))
        shared.client.add({"n": kind({"item": ["1"]})})
    assert jobs[0].payload == jobs[1].payload == {"n": {"item": "1"}}


FROZEN = """
import contextlib, threading, freezegun
{}
freezegun.freeze_time("2030-01-01").start()
import asyncio, quorate
app = quorate.App()

@app.task(queue="frozen")
async def nap():
    await asyncio.sleep(0.01)
    worker.stop()

job, worker = nap.add(), app.worker()
with contextlib.suppress(TimeoutError):
    job.result(0.05)
worker.run()
job.result(60)
"""


@pytest.mark.parametrize("first", ["import quorate", ""])
def test_a_frozen_clock_stops_neither_timeouts_nor_workers(server, first):
    run_program(server, FROZEN.format(first))


def test_an_add_survives_a_blocked_event_loop(server):
    async def add():
        adding = asyncio.create_task(quorate.AsyncClient(server.address, patience=1).add(queue="blocked", delay=3600))
        asyncio.get_running_loop().call_soon(time.sleep, 1.6)
        await adding

    asyncio.run(add())


DJANGO = """
{}
import contextvars, threading, time, django.conf, quorate
django.conf.settings.configure(DATABASES=dict(default=dict(ENGINE="django.db.backends.sqlite3", NAME=":memory:")))
from django.core.cache import caches
from django.db import connection
app, seen, other = quorate.App(), set(), contextvars.ContextVar("other", default=None)

@app.around
def check(job):
    assert other.get() is None
    other.set(job)
    yield

@app.task(queue="caches", max_attempts=1)
def plain():
    time.sleep(0.001)
    connection.cursor().execute("select 1")
    seen.add(caches["default"])

@app.task(queue="caches", max_attempts=1)
async def coroutine():
    seen.add(caches["default"])

worker = app.worker()
(thread := threading.Thread(target=worker.run, daemon=True)).start()
for task in [plain, coroutine] * 3:
    task.add().result(60)
worker.stop()
thread.join()
assert len(seen) == 2, seen
"""


@pytest.mark.parametrize("first", ["", "from gevent import monkey; monkey.patch_all()"])
def test_tasks_can_query_and_keep_their_cache_connections(server, first):
    run_program(server, DJANGO.format(first))


GREENLETS = """
from gevent import monkey; monkey.patch_all()
import asyncio, threading, quorate

app, entered = quorate.App(), threading.Barrier(2, timeout=20)

@app.task(queue="greenlets", max_attempts=1)
def plain():
    async def blocks():
        task = asyncio.current_task()
        entered.wait()
        return asyncio.current_task() is task
    return asyncio.run(blocks())

worker = app.worker(concurrency=2)
(thread := threading.Thread(target=worker.run, daemon=True)).start()
assert [job.result(30) for job in (plain.add(), plain.add())] == [True, True]
worker.stop()
thread.join()
"""


def test_each_greenlet_has_its_own_current_asyncio_task(server):
    run_program(server, GREENLETS)


def test_hooks_run_at_a_workers_start_and_end(server, caplog):
    app, calls = quorate.App(server.address), []
    app.on_stop(lambda: calls.append("stop"))
    app.on_stop(lambda: 1 / 0)

    @app.on_start
    async def start():
        calls.append("start")

    job = app.task(queue="lifecycle", type="job")(lambda: calls.append("job")).add()
    with running(app.worker()):
        job.result(60)
    assert calls == ["start", "job", "stop"]
    assert "ZeroDivisionError" in caplog.text
    app.on_start(lambda: {}["missing"])
    with pytest.raises(KeyError):
        app.worker().run()
