"""A job runs the function that it was added for, and schedules belong to their apps."""

import ast
import dataclasses
import functools
import graphlib
import importlib
import os
import runpy
import subprocess
import sys
from pathlib import Path
from uuid import uuid4

import pytest
from test_queue import running

import quorate
from quorate._task_schedules import set_schedules


def without_wraps(function):
    def wrapper(*args):
        return function(*args)

    return wrapper


def closure(shop):
    return lambda: shop


def with_default(shop):
    def sync(shop=shop): ...

    return sync


class Shop:
    def __init__(self, name):
        self.name = name

    def sync(self): ...

    async def __call__(self):
        return self.name


@pytest.mark.parametrize(
    "make",
    [
        closure,
        with_default,
        Shop,
        lambda it: Shop(it).sync,
        lambda it: functools.partial(closure, it),
        lambda it: without_wraps(closure(it)),
        lambda _: closure([]),
    ],
)
def test_two_functions_of_one_factory_are_refused(make):
    task = quorate.App().task(type="sync")
    task(make("test"))
    with pytest.raises(ValueError, match="are `sync`: give one of them another `type`"):
        task(make("live"))


def test_the_same_function_may_be_made_again():
    app = quorate.App()
    for _ in range(2):
        task = app.task(type="sync")(closure("test"))
    with app.inline():
        assert task.add().result() == "test"
        assert app.task(type="object")(Shop("a")).add().result() == "a"
        assert app.task(type="partial")(functools.partial(Shop("b"))).add().result() == "b"


def test_a_module_that_is_loaded_again_replaces_its_tasks(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    monkeypatch.setattr(quorate, "reloaded", app := quorate.App(), raising=False)
    task = "@quorate.reloaded.task\ndef {}(): return {}\n".format
    (file := tmp_path / "saved.py").write_text("import quorate\n" + task("send", 1) + task("gone", 1))
    module = importlib.import_module("saved")
    try:
        file.write_text("import quorate\n" + task("send", 2))
        with app.inline():
            assert importlib.reload(module).send.add().result() == 2
        assert list(app._tasks) == ["send"]
        file.write_text("import quorate\n" + task("send", 2) + task("send", 3))
        with pytest.raises(ValueError, match=r"two different functions saved\.send"):
            importlib.reload(module)
    finally:
        del sys.modules["saved"]


def test_a_module_or_cell_that_runs_again_replaces_its_hooks(tmp_path):
    app, calls = quorate.App(), []
    around = "@app.around\ndef {}(_):\n calls.append({!r})\n yield\n".format
    tags = "@app.tags\ndef tags(): return calls.append('tags') or {}\n"
    notebook = {"__name__": "__main__", "app": app, "calls": calls}

    def load(text):
        (file := tmp_path / "hooks.py").write_text(text)
        runpy.run_path(str(file), {"app": app, "calls": calls}, "hooks")

    load(tags + around("outer", "old") + around("gone", "gone"))
    for said in ("old", "cell"):
        exec(around("inner", said), notebook)
    load(tags + around("outer", "new"))
    with app.inline():
        app.task(type="nothing")(lambda: None).add()
    assert calls == ["tags", "new", "cell"]


def test_a_cell_that_runs_again_replaces_its_task():
    notebook = {"__name__": "__main__", "app": (app := quorate.App()), "closure": closure}
    for number in (1, 2):
        exec(f"@app.task\ndef send(): return {number}", notebook)
    with app.inline():
        assert notebook["send"].add().result() == 2
    exec("app.task(type='sync')(closure('test'))", notebook)
    with pytest.raises(ValueError, match="two different functions"):
        exec("app.task(type='sync')(closure('live'))", notebook)


def test_a_function_needs_no_hash(server):
    @dataclasses.dataclass
    class Multiply:
        by: int

        def __call__(self, job):
            return job.payload * self.by

    with running(worker := quorate.Worker(Multiply(2), "no-hash", client=quorate.AsyncClient(server.address))):
        assert worker.add(3).result(60) == 6


def steps():
    yield


async def steps_async():
    yield


class Steps:
    def __call__(self):
        yield


@pytest.mark.parametrize("function", [steps, steps_async, functools.partial(steps), Steps(), Steps().__call__])
def test_a_function_with_yield_is_refused(function):
    app = quorate.App()
    with pytest.raises(TypeError, match="has a `yield`"):
        app.task(type="steps")(function)
    with app.inline(), pytest.raises(quorate.Refuse, match="has a `yield`"):
        app.task(without_wraps(function)).add()


def test_a_worker_keeps_the_schedules_of_other_queues_and_names_leftovers(client, caplog):
    def start(**tasks):
        caplog.clear()
        set_schedules(client, {name: {"type": name, **options} for name, options in tasks.items()})
        # Threads of earlier tests may still log.
        return "".join(it.getMessage() for it in caplog.records if it.module == "_task_schedules")

    assert start(tidy={"queue": "shop", "cron": "@yearly"}) == start(tidy={"queue": "shop", "cron": "@monthly"}) == ""
    with pytest.raises(quorate.InvalidArgument, match="the schedule of the task tidy"):
        start(tidy={"queue": "blog", "cron": "@yearly"})
    assert client.schedule("tidy").raw["job"]["queue"] == "shop"
    client.delete_schedule("tidy")
    assert start(tidy={"queue": "blog", "cron": "@yearly"}) == ""
    assert start(other={"queue": "shop"}) == ""
    for tasks in ({"tidy": {"queue": "blog"}}, {"other": {"queue": "blog"}}):
        assert "`queue schedule delete tidy`" in start(**tasks)
    client.set_schedule("tidy", queue="blog", type="tidy", cron="@yearly")  # As TypeScript does: without a payload.
    assert "`queue schedule delete tidy`" in start(tidy={"queue": "blog"})
    client.delete_schedule("tidy")


def test_a_worker_sets_schedules_with_the_scope_work(server, client):
    app = quorate.App(server.address, access_token=server.new_token("cron-work", "work"))
    app.task(queue="cron-work", type="bill", cron="@yearly")(lambda: None)
    app.run(burst=True)
    assert client.schedule("bill").cron == "@yearly"
    client.delete_schedule("bill")


@pytest.mark.parametrize("times", [{"cron": "0  3 1 jan *"}, {"cron": "@yearly", "time_zone": "Asia/Tokyo"}, {"every": 9e6}])
def test_a_worker_that_may_not_set_a_schedule_needs_an_equal_one(server, client, times):
    name = f"cron-{uuid4().hex}"
    options = {"type": name, "queue": name} | times

    def start(scope):
        with quorate.Client(server.address, access_token=server.new_token(uuid4().hex, scope)) as limited:
            set_schedules(limited, {name: options})

    def assert_refused(scope):
        with pytest.raises(quorate.NotPermitted, match=f"the schedule of the task {name}"):
            start(scope)

    assert_refused("claim,read")
    other_times = {"every": 8e6} if "every" in times else {"time_zone": "Europe/Berlin"}
    for change in (other_times, {"type": "other"}):
        client.set_schedule(name, **options | change)
        assert_refused("claim,read")
    client.set_schedule(name, **options)
    start("claim,read")
    assert_refused("claim")
    client.delete_schedule(name)


PERIODIC = """
import os, time, quorate
from quorate import _task_schedules

app = quorate.App()
app.task(queue="blog", type="cleanup", cron="@yearly")(lambda: None)

@app.task(queue="blog")
def slow():
    open("started", "w").close()
    time.sleep(2)

def set_after_outage(*arguments, set_now=_task_schedules._set):
    if os.environ["OUTAGE"] and not os.path.exists("started"):
        raise quorate.Unreachable("down")
    set_now(*arguments)

_task_schedules._set, _task_schedules._WAIT_MAX = set_after_outage, 0 if os.environ["OUTAGE"] else 60
"""


@pytest.mark.parametrize("flags", [[], ["--processes", "1"]])
@pytest.mark.parametrize("outage", ["", "yes"])
def test_a_worker_whose_schedule_is_rejected_finishes_its_jobs_and_exits(server, client, tmp_path, outage, flags):
    (tmp_path / "blog.py").write_text(PERIODIC)
    client.set_schedule("cleanup", queue="shop", cron="@yearly")
    job = client.add({}, queue="blog", type="slow")

    command = [sys.executable, "-m", "quorate", "worker", "blog:app", *flags]
    environment = os.environ | {"QUEUE_ADDR": server.address, "OUTAGE": outage}
    worker = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=90)

    assert worker.returncode == 1
    assert worker.stderr.splitlines()[-1].startswith("quorate: can't set the schedule of the task cleanup: ")
    assert client.get(job.id).state == ("completed" if outage else "pending")
    client.cancel_all(queue="blog")
    client.delete_schedule("cleanup")


def test_no_modules_import_each_other():
    imports = {}
    for file in Path(quorate.__file__).parent.glob("*.py"):
        nodes = [it for it in ast.walk(ast.parse(file.read_text())) if isinstance(it, ast.ImportFrom) and it.level]
        imports[file.stem] = {node.module or name.name for node in nodes for name in node.names}
    graphlib.TopologicalSorter(imports).prepare()
