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
        until(lambda: "welcome, attempt 2" in (tmp_path / "log").read_text(), 120)
        worker.terminate()
        spans = [json.loads(it) for it in worker.communicate(timeout=60)[0].splitlines()]
        assert (worker.returncode, client.get(added["job"]).result) == (0, "welcome, ann")
        assert ask(f"{address}/jobs/{added['job']}") == {"status": "SUCCESSFUL", "errors": ["builtins.ConnectionError"]}
    assert [it["status"]["status_code"] for it in spans] == ["ERROR", "UNSET"]
    assert {it["context"]["trace_id"] for it in spans} == {f"0x{added['trace']}"}
    assert "forked" not in (tmp_path / "log").read_text()
