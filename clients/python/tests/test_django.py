"""The Django backend, and `examples/django`."""

import json
import os
import subprocess
import sys
from contextlib import ExitStack
from importlib.util import find_spec
from pathlib import Path

import pytest
from servers import listens, until
from test_examples import EXAMPLES
from test_pages import ask

import quorate
from pytest_quorate import free_ports

pytestmark = pytest.mark.usefixtures("own_server")


@pytest.mark.parametrize("package", [it for it in ("django.tasks", "django_tasks") if find_spec(it)])
def test_the_backend(package):
    command = [sys.executable, "-m", "pytest", "-q", "--noconftest", Path(__file__).with_name("django_cases.py")]
    subprocess.run(
        command, env=os.environ | {"TASK_PACKAGE": package, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}, check=True, timeout=240
    )


def test_the_example_retries_within_one_trace_and_drains(tmp_path):
    def manage(*words, **options):
        command = [sys.executable, EXAMPLES / "django/manage.py", *words]
        process = stack.enter_context(subprocess.Popen(command, cwd=tmp_path, text=True, **options))
        stack.callback(process.kill)
        return process

    port, _ = free_ports()
    address = f"127.0.0.1:{port}"
    with ExitStack() as stack, quorate.Client() as client:
        assert manage("migrate").wait(120) == 0
        manage("runserver", address, "--noreload")
        worker = manage(
            "quorate_worker",
            "--processes",
            "1",
            stdout=subprocess.PIPE,
            stderr=stack.enter_context((tmp_path / "log").open("w")),
        )
        until(lambda: listens(port), 120)
        added = ask(f"{address}/users", name="ann")
        until(lambda: "started, attempt 2" in (tmp_path / "log").read_text(), 120)
        worker.terminate()
        spans = [json.loads(it) for it in worker.communicate(timeout=60)[0].splitlines()]
        assert (worker.returncode, client.get(added["job"]).result) == (0, "welcome, ann")
        assert ask(f"{address}/jobs/{added['job']}") == {"status": "SUCCESSFUL", "errors": ["builtins.ConnectionError"]}
    assert [it["status"]["status_code"] for it in spans] == ["ERROR", "UNSET"]
    assert {it["context"]["trace_id"] for it in spans} == {f"0x{added['trace']}"}
    assert "forked" not in (tmp_path / "log").read_text()


PROJECT = {
    "settings.py": """
DEBUG, INSTALLED_APPS = True, ["quorate.django", "shop"]
TASKS = {"default": {"BACKEND": "quorate.django.QuorateBackend", "QUEUES": ["default", "mail"]}}
""",
    "shop/tasks.py": """
import logging, os, quorate.django
from asgiref.sync import async_to_sync, sync_to_async
from django_tasks import signals, task

@task
def crash(): os.kill(os.getpid(), 9)

@task
def greet():
    logging.getLogger("django").info("chatter")
    logging.getLogger("django").warning("hello")
    return "old"

@task(workflow=True)
async def steps(is_wrapped=False):
    async def one(): return 1
    return await sync_to_async(quorate.current_job().step)("a", async_to_sync(one) if is_wrapped else one)

@task(workflow=True)
async def wrapped_steps(): return await steps.func(True)

signals.task_finished.connect(lambda task_result, **_: print(task_result.task.name, task_result.status), weak=False)
quorate.django.get_app().on_failure(lambda job, error: print(type(error).__name__))
""",
}
WORKER = [sys.executable, "-m", "django", "quorate_worker", "--settings", "settings"]


@pytest.fixture
def enqueue(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("shop").mkdir()
    for name, text in PROJECT.items():
        Path(name).write_text(text)
    with quorate.Client() as client:
        yield lambda name, **options: client.add({"django_task": f"shop.tasks.{name}"}, type=f"shop.tasks.{name}", **options)


def test_a_quiet_burst_reports_crashes_and_missing_tasks(enqueue):
    crash = enqueue("crash", max_attempts=2)
    enqueue("greet", priority=0), enqueue("greet", queue="mail"), enqueue("gone", priority=0), enqueue("gone", priority=0)
    flags = ["--burst", "--processes", "1", "--exclude-queues", "mail", "-v", "0"]
    done = subprocess.run([*WORKER, *flags], capture_output=True, text=True, timeout=120)
    assert sorted(done.stdout.splitlines()) == ["WorkerCrashed", "crash FAILED", "greet SUCCESSFUL"], done.stderr
    lines = done.stderr.splitlines()
    assert sum(all(word in it for word in ("ERROR", crash.id, "SIGKILL")) for it in lines) == 2
    assert [sum(word in it for it in lines) for word in ("hello", "shop.tasks.gone", "chatter", "INFO")] == [1, 1, 0, 0]
    assert done.returncode == 0


def test_the_worker_reloads(enqueue):
    with subprocess.Popen([*WORKER, "--reload"]) as worker:
        try:
            assert enqueue("greet").result(60) == "old"
            assert "async_to_sync(function)" in enqueue("steps").wait(20).error
            assert enqueue("wrapped_steps").result(20) == 1
            Path("shop/tasks.py").write_text(PROJECT["shop/tasks.py"].replace('"old"', '"newer"'))
            until(lambda: enqueue("greet").result(60) == "newer", 60)
        finally:
            worker.terminate()
