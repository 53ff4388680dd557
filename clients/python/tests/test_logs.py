"""The output of jobs."""

import asyncio
import logging
import os
import pickle
import queue
import subprocess
import sys
import threading
from logging.handlers import MemoryHandler, QueueHandler, QueueListener
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from servers import until
from test_examples import running

import quorate
from quorate import _leases, _logs, _output_sender
from quorate._output_buffer import OutputBuffer
from quorate._token import without_tokens

TOKEN = "q0_" + "a1" * 20


def test_log_needs_no_option_and_print_does(own_server):
    app = quorate.App()

    @app.task(max_attempts=2)
    def work():
        job = quorate.current_job()
        print("not captured")
        job.log(f"attempt {job.attempt}")
        job.log(f"\x1b[31m{own_server.token}\x1b[0m \ud83d\n")
        if job.attempt == 1:
            raise ValueError

    with running(app.worker()):
        (job := work.add()).result(20)
    second = "attempt 2\n[hidden] \ufffd\n"
    assert app.client.logs(job.id) == "attempt 1\n[hidden] \ufffd\n" + second
    assert app.client.logs(job.id, last=True) == app.client.logs(job.id, tail=2) == second
    assert app.client.delete_logs(job.id) == []
    assert app.client.logs(job.id) == ""
    with pytest.raises(quorate.NotFound):
        app.client.logs("none")
    with app.inline():
        work.add()


def test_each_job_captures_its_own_print_records_and_traceback(own_server, monkeypatch):  # noqa: ARG001
    monkeypatch.setattr(sys, "stdout", sys.stdout)
    monkeypatch.setattr(sys, "stderr", sys.stderr)
    app, both, logger = quorate.App(logs=True), threading.Barrier(2), logging.getLogger("test.captured")
    logger.propagate = False
    handlers = [logging.StreamHandler(), logging.StreamHandler()]
    for handler in handlers:
        handler.setFormatter(logging.Formatter("%(levelname)s %(name)s: %(message)s"))
        handler.addFilter(lambda record: "password" not in record.msg)
    monkeypatch.setattr(logger, "handlers", handlers)
    kept_stream = sys.stderr  # As loguru keeps it.

    @app.task
    def plain(name):
        both.wait(20)
        print("printed by", name)
        logger.warning("logged by %s", name)
        logger.warning("the password is filtered")

    @app.task(max_attempts=1)
    async def failing():
        print("50%\r100%", file=kept_stream)
        raise ValueError("the cause")

    with running(app.worker(concurrency=2)):
        jobs = {name: plain.add(name) for name in "ab"}
        (failed := failing.add()).wait(20)
        for job in jobs.values():
            job.result(20)
    for name, job in jobs.items():
        printed, logged = app.client.logs(job.id).splitlines()
        assert (printed, logged) == (f"printed by {name}", f"WARNING test.captured: logged by {name}")
    lines = app.client.logs(failed.id).splitlines()
    assert lines[0] == "100%"
    assert "ValueError: the cause" in lines


def test_the_last_line_outlasts_a_flood_and_the_death_of_its_process(own_server):  # noqa: ARG001
    client = quorate.Client()
    job = client.add(max_attempts=1)
    script = """if True:
        import os, quorate
        job = quorate.Client().claim(wait=20)[0]
        for _ in range(60):
            job.log("é" * 99_999)
        job.log("the cause")
        os.kill(os.getpid(), 9)"""
    subprocess.run([sys.executable, "-c", script], env=os.environ, timeout=60, check=False)
    until(lambda: client.logs(job.id, tail=1) == "the cause\n")
    assert "bytes missing …\n" in client.logs(job.id)


@pytest.mark.parametrize(
    ("pieces", "expected"),
    [
        (["a " + TOKEN[:9], TOKEN[9:], "\n"], "a [hidden]\n"),
        (["x" * 70_000 + TOKEN + "." * 240 + "x", "\n"], "x" * 70_000 + "[hidden]" + "." * 240 + "x\n"),
        (["\r1%", "\r2%\r3%", "done"], "1%\n3%\ndone"),
        (["wait.", ".", " \x1b[3", "2mok", "\r\n"], "wait.. ok\n"),
        (["1%\r", "2%\r"], "1%\n2%\n"),
        (["\ra \x1b[32m" + TOKEN[:9], TOKEN[9:], "\n"], "a [hidden]\n"),
    ],
    ids=["token", "long line", "progress bar", "dots", "return at the end", "token in a progress bar"],
)
def test_unfinished_lines_are_sent_without_splitting_tokens(pieces, expected):
    buffer = OutputBuffer("j", 0, without_tokens)
    for piece in pieces:
        buffer.write(piece)
        buffer.tick()
    buffer.end()
    assert "".join(it.text for it in buffer.take(1 << 20)) == expected


def test_forwarded_records_are_redacted_and_late_lines_leave_no_gap(server, monkeypatch):
    monkeypatch.setattr(sys, "stdout", sys.stdout)
    monkeypatch.setattr(sys, "stderr", sys.stderr)
    app, records, target = quorate.App(server.address, logs=True), queue.Queue(), logging.StreamHandler()
    target.addFilter(lambda record: "password" not in record.msg)
    loggers = [logging.Logger("queued"), logging.Logger("buffered")]
    loggers[0].addHandler(QueueHandler(records))
    loggers[1].addHandler(memory := MemoryHandler(10, target=target))

    @app.task
    def forward():
        print("\x1b[31mred\x1b[0m")
        for logger in loggers:
            logger.warning("password")
            logger.warning(logger.name)

    with running(app.worker()):
        (job := forward.add()).result(20)
    assert app.client.logs(job.id) == "red\n"
    assert pickle.loads(pickle.dumps(records.queue[0])).msg == "password"
    (listener := QueueListener(records, target)).start()
    listener.stop()
    memory.flush()
    until(lambda: "buffered" in app.client.logs(job.id))
    assert app.client.logs(job.id) == "red\nqueued\nbuffered\n"


def test_an_end_wakes_the_sender_and_later_ends_share_a_request(monkeypatch):
    requests = queue.Queue()
    is_gathering = threading.Event()
    window_ends = threading.Semaphore(0)

    def call(_path, body):
        requests.put(sorted(item["work_id"] for item in body["items"] if item["last"]))
        return 200, {"items": [{"status": "stored"} for _ in body["items"]]}

    def gather(_seconds):
        is_gathering.set()
        window_ends.acquire(timeout=60)

    monkeypatch.setattr(_output_sender, "HeartbeatConnection", lambda _: SimpleNamespace(call=call))
    monkeypatch.setattr(_output_sender, "time", SimpleNamespace(sleep=gather))
    monkeypatch.setattr(_output_sender, "_INTERVAL", 3600)
    monkeypatch.setattr(_output_sender, "_POLL_INTERVAL", 3600)
    sender = _output_sender.OutputSender(SimpleNamespace(token=SimpleNamespace(masked=str)), lambda _: True)
    for token, job in enumerate("abc"):
        sender.write(job, token, "line\n", 0)
    until(lambda: sender._changed._waiters)

    sender.end([0])
    assert requests.get(timeout=20) == ["a"]

    assert is_gathering.wait(20)
    sender.end([1])
    sender.end([2])
    window_ends.release()
    assert requests.get(timeout=20) == ["b", "c"]


def test_only_the_first_end_of_jobs_with_output_is_passed_on_at_once(monkeypatch):
    monkeypatch.setattr(_leases, "_OUTPUT_DROP_BATCH_DELAY", 3600)
    leases = _leases.Leases(None, "worker")
    commands = []
    leases._commands = object()
    leases._write = commands.append
    leases.hold([((job, token), None) for token, job in enumerate("abc")])
    leases.output("a", 0, "line\n", lambda _: 0)

    async def end_jobs():
        for token in range(3):
            leases.drop(token)

    asyncio.run(end_jobs())
    leases.flush_dropped()
    assert [it["drop"] for it in commands if "drop" in it] == [[0], [1, 2]]


def test_the_terminal_formats_each_millisecond_once(monkeypatch):
    formatter = _logs._TerminalFormatter()
    times = [(1000.25, 250.0), (1000.25, 250.0), (1000.251, 251.0), (1001.251, 251.0), (1000.25, 250.0)]
    fields = {"name": "quorate", "levelname": "INFO", "msg": "text"}
    records = [logging.makeLogRecord(fields | {"created": created, "msecs": msecs}) for created, msecs in times]
    monkeypatch.setattr(formatter, "formatTime", Mock(wraps=formatter.formatTime))

    standard = logging.Formatter("%(asctime)s %(levelname)s %(message)s")
    assert [formatter.format(it) for it in records] == [standard.format(it) for it in records]
    assert formatter.formatTime.call_count == 4


def test_a_workers_record_names_its_job_and_its_caller(caplog):
    with caplog.at_level(logging.INFO, "quorate"):
        _logs.log_started(SimpleNamespace(id="a", type="mail", attempt=2))
        _logs.log.debug("hidden")

    [record] = caplog.records
    assert (record.levelname, record.getMessage()) == ("INFO", "job a (mail) started, attempt 2")
    assert (record.job, record.job_id, record.job_type, record.job_attempt) == ("a", "a", "mail", 2)
    assert (record.module, record.funcName) == ("_logs", "log_started")
