"""Workers with several processes, and the command `quorate`."""

import os
import signal
import subprocess
import sys
import textwrap
import time
from collections import Counter
from contextlib import suppress

import pytest
from servers import until, wait_until_stopping

import quorate

TASKS = """
import multiprocessing, os, pathlib, signal, time
import quorate

app = quorate.App()
IMPORTED_BY = os.getpid()


@app.task
def has_imported() -> bool:
    return IMPORTED_BY == os.getpid()


@app.task
def process() -> int:
    time.sleep(0.1)
    return os.getpid()


@app.task
def end(how: str) -> int:
    if quorate.current_job().attempt == 1:
        os._exit(3) if how == "exit" else os.kill(os.getpid(), signal.SIGKILL)
    return os.getpid()


@app.task(run_max=1, max_attempts=1)
def endless() -> None:
    while True:
        pass


@app.task
def slow() -> None:
    time.sleep(100)


@app.task
def long(seconds: float) -> int:
    pathlib.Path("begun").touch()
    time.sleep(seconds)
    return quorate.current_job().attempt
"""
MAIN = "\nif __name__ == '__main__':\n    "


@pytest.fixture
def start(quorate_server, tmp_path):  # noqa: ARG001
    """Start a program in a folder that has `tasks.py`, as a terminal does: its whole group gets Ctrl-C."""
    (tmp_path / "tasks.py").write_text(TASKS)
    started = []

    def start(*command):
        started.append(subprocess.Popen([sys.executable, *command], cwd=tmp_path, start_new_session=True))
        return started[-1]

    yield start
    for process in started:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGKILL)


@pytest.fixture
def program(tmp_path):
    """A program whose tasks are in its main module, which each process reads again."""
    (tmp_path / "program.py").write_text(f"{TASKS}{MAIN}app.run(processes=2, concurrency=2, drain=5)\n")
    return "program.py"


def jobs(type, number=1, **options):
    return quorate.Client().add_all([options.pop("payload", {})] * number, type=type, **options)


def wait_for(file):
    """Wait until a task has made a file, and remove it."""
    ends_at = time.monotonic() + 20
    while not file.exists():
        assert time.monotonic() < ends_at
        time.sleep(0.02)
    file.unlink()


def both_processes():
    """Return the ids of two processes, once both work."""
    ids = set()
    until(lambda: ids.update(job.result(30) for job in jobs("process", 6)) or len(ids) == 2, 60)
    return ids


@pytest.mark.parametrize(
    ("text", "is_imported"),
    [
        (f"{TASKS}{MAIN}app.run(processes=1)", True),
        (f"{TASKS}{MAIN}app.task(type='late')(lambda: 1); app.run(processes=1)", False),
        (f"{TASKS}IMPORTED_BY = None{MAIN}IMPORTED_BY = os.getpid(); app.run(processes=1)", False),
        (f"def main():\n{textwrap.indent(TASKS, '    ')}\n    app.run(processes=1){MAIN}main()", False),
        (f"open('lock', 'x')\n{TASKS}{MAIN}app.run(processes=1)", False),
        (f"{TASKS}multiprocessing.set_start_method('fork', force=True)\napp.run(processes=1)", False),
        (f"{TASKS}multiprocessing.set_start_method('forkserver', force=True)\napp.run(processes=1)", False),
    ],
    ids=["global", "late task", "late variable", "local", "only once", "no guard", "no guard, forkserver"],
)
def test_processes_import_the_app_or_fork_with_a_warning(start, tmp_path, capfd, text, is_imported):
    (tmp_path / "program.py").write_text(text)
    worker = start("program.py")
    assert jobs("has_imported")[0].result(60) == is_imported
    worker.terminate()
    assert worker.wait(20) == 0
    assert capfd.readouterr().err.count("so they are forked") == (not is_imported)


def test_processes_are_replaced(start, program):
    worker = start(program)
    ids = both_processes()
    assert worker.pid not in ids
    for how in ("exit", "kill"):
        # The attempt counts, and the other process, or a new one, has the next.
        [job] = jobs("end", payload={"how": how})
        assert job.wait(20).attempt == 2
    until(lambda: {job.result(30) for job in jobs("process", 6)} - ids, 60)
    worker.terminate()
    assert worker.wait(20) == 0


@pytest.mark.parametrize("type", ["endless", "slow"])
def test_a_function_beyond_its_time_ends_with_its_process(start, program, type):
    worker = start(program)
    [endless] = jobs(type, run_max=1, max_attempts=1)
    others = jobs("long", 3, payload={"seconds": 4})
    assert endless.wait(20).state == "failed"
    # One of them had to begin again, in the first attempt.
    assert [job.result(30) for job in others] == [1, 1, 1]
    worker.terminate()
    assert worker.wait(20) == 0


def test_a_job_with_one_attempt_ends_before_its_process_does(start, tmp_path):
    start("-m", "quorate", "worker", "tasks:app", "--processes", "1", "--concurrency", "2")
    [once] = jobs("long", payload={"seconds": 4}, max_attempts=1)
    wait_for(tmp_path / "begun")
    [slow] = jobs("slow", run_max=0.5, max_attempts=1)
    assert (slow.wait(30).state, once.result(30)) == ("failed", 1)
    assert not (tmp_path / "begun").exists()


def test_ctrl_c_lets_jobs_finish_and_a_second_one_does_not(start, program, tmp_path, capfd):
    client = quorate.Client()

    def begin(seconds):
        worker = start(program)
        [job] = jobs("long", payload={"seconds": seconds})
        wait_for(tmp_path / "begun")
        os.killpg(worker.pid, signal.SIGINT)
        return worker, job

    worker, job = begin(1)
    assert worker.wait(20) == 0
    assert client.get(job.id).state == "completed"
    capfd.readouterr()
    worker, job = begin(60)
    wait_until_stopping()
    # Two within a fifth of a second count as one.
    time.sleep(0.3)
    os.killpg(worker.pid, signal.SIGINT)
    assert worker.wait(20) != 0
    # The heartbeat process requeues it, and outlives its worker.
    until(lambda: client.get(job.id).state == "pending")
    assert client.get(job.id).attempt == 0


#: By this clock, signals come 50 ms apart, however long a process stalls between them.
TWO_SIGNALS = """
signals = []
quorate._signals.monotonic = lambda: signals.append(1) or 0.05 * len(signals)

@app.task
def outlast_two_signals() -> None:
    pathlib.Path("begun").touch()
    while len(signals) < 2:
        time.sleep(0.01)
"""


@pytest.mark.usefixtures("capfd")
def test_a_signal_that_comes_twice_at_once_lets_jobs_finish(start, tmp_path):
    (tmp_path / "tasks.py").write_text(TASKS + TWO_SIGNALS)
    worker = start("-m", "quorate", "worker", "tasks:app")
    [job] = jobs("outlast_two_signals")
    wait_for(tmp_path / "begun")
    # A launcher passes on what the terminal has sent to all.
    worker.send_signal(signal.SIGINT)
    wait_until_stopping()
    worker.send_signal(signal.SIGINT)
    assert worker.wait(20) == 0
    assert quorate.Client().get(job.id).state == "completed"


def test_a_signal_to_all_processes_lets_jobs_finish(start, program, tmp_path):
    worker = start(program)
    pids = both_processes()
    [job] = jobs("long", payload={"seconds": 3})
    wait_for(tmp_path / "begun")
    # As systemd does.
    for pid in pids | {worker.pid}:
        with suppress(ProcessLookupError):  # The idle process may have ended on its parent's signal.
            os.kill(pid, signal.SIGTERM)
    assert worker.wait(20) == 0
    assert quorate.Client().get(job.id).state == "completed"


def test_processes_end_with_their_parent(start, program):
    worker = start(program)
    children = both_processes()
    worker.kill()
    ends_at = time.monotonic() + 20
    for child in children:
        with pytest.raises(ProcessLookupError):
            while time.monotonic() < ends_at:
                os.kill(child, 0)
                time.sleep(0.05)


def test_the_command_runs_a_worker(start):
    worker = start("-m", "quorate", "worker", "tasks:app", "--processes", "1", "--queues", "mail, default")
    [job] = jobs("process")
    assert job.result(20) != worker.pid
    worker.terminate()
    assert worker.wait(20) == 0


LEAKS = """
import threading

@app.task
def quick() -> int:
    return os.getpid()

@app.task(queue="other")
def elsewhere() -> int:
    return os.getpid()

@app.task
def leak() -> int:
    threading.Thread(target=time.sleep, args=[100], daemon=False).start()
    return os.getpid()
"""


# Situation: jobs are so short that a worker would prefetch them, or so long that it claims with the end of another.
# Claim: each process does exactly its number of jobs, and has claimed no others.
@pytest.mark.parametrize(("type", "each", "concurrency"), [("quick", 1, 4), ("quick", 5, 2), ("process", 2, 1)])
def test_a_process_does_only_its_number_of_jobs(start, tmp_path, capfd, type, each, concurrency):
    # After a stall, jobs would be requeued for being late.
    patient = "import sys\nsys.modules['quorate.worker']._START_TIMEOUT = 60\n"
    (tmp_path / "tasks.py").write_text(TASKS + LEAKS + patient)
    added = jobs(type, 3 * each)
    flags = ["--processes", "1", "--jobs-per-process", str(each), "--concurrency", str(concurrency)]
    worker = start("-m", "quorate", "worker", "tasks:app", *flags)
    ended = [job.wait(60) for job in added]
    assert list(Counter(job.result for job in ended).values()) == [each] * 3
    assert [len(job.raw["attempts"]) for job in ended] == [1] * len(ended)
    worker.terminate()
    assert worker.wait(20) == 0
    assert "WARNING" not in capfd.readouterr().err


def test_fresh_processes_take_turns_at_queues(start, tmp_path):
    (tmp_path / "program.py").write_text(f"{TASKS}{LEAKS}{MAIN}app.run(processes=1, jobs_per_process=1)")
    many, [other] = jobs("quick", 100), jobs("elsewhere", queue="other")
    worker = start("program.py")
    assert other.result(60) != many[0].result(60)
    assert quorate.Client().count(state="pending") > 0
    worker.terminate()
    assert worker.wait(20) == 0


def test_empty_queues_give_fresh_processes_no_extra_turns(start, tmp_path):
    clock = "for name in 'abcd':\n    app.task(queue=name, type=name)(lambda: time.time())\n"
    (tmp_path / "program.py").write_text(f"{TASKS}{clock}{MAIN}app.run(processes=1, jobs_per_process=1)")
    [first, second], [other] = jobs("c", 2, queue="c"), jobs("d", queue="d")
    worker = start("program.py")
    assert first.result(60) < other.result(60) < second.result(60)
    worker.terminate()
    assert worker.wait(20) == 0


def test_a_fresh_process_follows_a_leaked_thread_and_a_crash(start, tmp_path, capfd):
    shorter = "import quorate._processes\nquorate._processes._EXIT_TIMEOUT = 0.5\n"
    (tmp_path / "tasks.py").write_text(TASKS + LEAKS + shorter)
    [leak], [crash] = jobs("leak"), jobs("end", payload={"how": "exit"})
    worker = start("-m", "quorate", "worker", "tasks:app", "--processes", "1", "--jobs-per-process", "1")
    assert leak.result(60) != crash.result(60)
    worker.terminate()
    assert worker.wait(20) == 0
    [warning] = [line for line in capfd.readouterr().err.splitlines() if "restarting in" in line]
    assert "exited with code 3" in warning


def test_a_finished_job_resets_the_restart_delay(start, capfd):
    crashes = jobs("end", 3, payload={"how": "exit"}, group="in-order")
    worker = start("-m", "quorate", "worker", "tasks:app", "--processes", "1")
    assert len({it.result(60) for it in crashes}) == 3
    worker.terminate()
    assert worker.wait(20) == 0
    assert capfd.readouterr().err.count("restarting in 0.5 s") == 3


@pytest.mark.parametrize(("processes", "each", "told"), [(None, 1, "requires"), (1, 0, "at least 1")])
def test_a_wrong_number_of_jobs_is_refused(server, processes, each, told):
    flags = ["--jobs-per-process", str(each), *(["--processes", str(processes)] if processes else [])]
    command = [sys.executable, "-m", "quorate", "worker", "tasks:app", *flags]
    ended = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
    assert (ended.returncode, told in ended.stderr.splitlines()[-1]) == (2, True)
    app = quorate.App(server.address)
    app.task(type="nothing")(lambda: None)
    with pytest.raises(ValueError, match=f"jobs_per_process.*{told}"):
        app.run(processes=processes, jobs_per_process=each)


def test_processes_are_refused_on_windows(monkeypatch, capsys):
    import multiprocessing  # noqa: F401  # It asks for the platform when it is imported.

    from quorate.__main__ import main

    monkeypatch.setattr(sys, "platform", "win32")
    monkeypatch.setattr(sys, "argv", ["quorate", "worker", "tasks:app", "--processes", "2"])
    with pytest.raises(SystemExit) as ended:
        main()
    assert (ended.value.code, "--processes doesn't work on Windows" in capsys.readouterr().err) == (2, True)
    with pytest.raises(ValueError, match="start several workers instead"):
        quorate.App().run(processes=2)


def test_the_command_starts_again_when_a_file_changes(start, tmp_path):
    worker = start("-m", "quorate", "worker", "tasks:app", "--reload")
    assert jobs("process")[0].result(20) > 0
    (tmp_path / "tasks.py").write_text(TASKS.replace("return os.getpid()", "return 0"))
    # The worker of before may still take some.
    ends_at = time.monotonic() + 20
    while jobs("process")[0].result(20) != 0:
        assert time.monotonic() < ends_at
    worker.terminate()
    assert worker.wait(20) == 0


@pytest.mark.parametrize(
    ("place", "told"),
    [
        ("tusks:app", "can't find the module tusks in "),
        ("tasks:apps", "`tasks:apps` isn't a quorate.App; did you mean `tasks:app`?"),
        ("os:path", "`os:path` isn't a quorate.App"),
    ],
)
def test_the_command_says_what_it_does_not_find(tmp_path, place, told):
    (tmp_path / "tasks.py").write_text(TASKS)
    command = [sys.executable, "-m", "quorate", "worker", place]
    ended = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert ended.returncode == 1
    assert ended.stderr.startswith(f"quorate: {told}")
    assert "Traceback" not in ended.stderr
