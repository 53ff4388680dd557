"""What a worker says, when it stops, and what it does with jobs that it can't run."""

import asyncio
import logging
import re
import signal
import subprocess
import sys
import threading
from unittest.mock import DEFAULT, Mock

import pytest
from servers import until
from test_examples import running
from test_next import Queue, serve

import quorate
from pytest_quorate import free_ports
from quorate._crashes import RunningJobs, report_crash
from quorate._signals import SignalHandler

__all__ = ["serve"]
WORKER = sys.modules["quorate.worker"]


@pytest.fixture
def app(server, caplog, monkeypatch):
    monkeypatch.setattr(WORKER, "_BURST_LAST_WAIT", 0.3)
    monkeypatch.setattr(WORKER, "_QUEUE_CHECK_AFTER", 0)
    caplog.set_level(logging.INFO, "quorate")
    return quorate.App(server.address)


def test_a_burst_runs_follow_up_jobs_and_skips_delayed_and_excluded_jobs(app, caplog):
    @app.task(queue="burst")
    def count(left):
        if left:
            count.add(left - 1)

    app.task(queue="excluded", type="other")(lambda: None).add()
    first, _ = count.add(2), count.options(delay=600).add(0)
    app.worker(burst=True, concurrency=2, exclude_queues="excluded").run()
    assert app.client.count(queue="burst", state="completed") == 3
    assert app.client.count(queue="excluded", state="pending") == 1
    assert re.fullmatch(
        r"worker \S+ started; servers: \S+; queues: burst; tasks: count, other; concurrency: 2", caplog.messages[0]
    )
    assert f"job {first.id} (count) completed after" in caplog.text


def test_a_mistyped_queue_is_reported(app, caplog):
    app.task(queue="mail", type="send")(lambda: None)
    with running(app.worker(queues=["mail", "mial"])):
        until(lambda: "queue 'mial' doesn't exist yet; did you mean 'mail'?" in caplog.text)
    assert caplog.text.count("doesn't exist") == 1


def test_jobs_without_a_task_dont_starve_newer_jobs(app, caplog):
    tasks = [app.task(queue="renamed", type=f"t{it}")(lambda: worker.stop()) for it in range(101)]
    old = app.client.add_all([{}] * 300, queue="renamed", type="old")
    new = tasks[-1].add()
    with running(worker := app.worker()):
        new.result(20)
    assert app.client.get(old[0].id).attempts[0].reason == "the worker has no task old"
    assert app.client.get(old[-1].id).attempts == []
    assert caplog.text.count("has no task old") == 1
    assert "(old)" not in caplog.text


def test_failure_hooks_see_only_the_last_attempt(app):
    seen = []
    app.on_failure(lambda *_: 1 / 0)

    @app.on_failure
    async def note(job, error):
        seen.append((job.attempt, type(error), asyncio.get_running_loop() is error.args[0]))

    @app.task(queue="failing", max_attempts=2, backoff={"initial": 0})
    async def fail():
        raise KeyError(asyncio.get_running_loop())

    with running(app.worker()):
        fail.add().wait(20)
    with app.inline(), pytest.raises(KeyError):
        fail.add()
    assert seen == [(2, KeyError, True), (2, KeyError, False)]


def test_an_idle_workers_job_is_running_before_the_long_poll_ends(app):
    @app.task(queue="state", lease=600, max_attempts=1)
    def is_running():
        return until(lambda: app.client.get(quorate.current_job().id).state == "running", within=10)

    with running(app.worker()):
        assert is_running.add().result(30)


def test_a_stop_before_the_first_run_is_remembered(app):
    job = app.task(queue="stopped", type="work")(lambda: None).add()
    (worker := app.worker(burst=True)).stop()
    worker.run()
    assert app.client.get(job.id).attempts == []
    worker.run()
    assert app.client.get(job.id).state == "completed"


def test_the_liveness_file_is_touched_in_an_outage_but_not_while_stuck(tmp_path, monkeypatch):
    monkeypatch.setattr("quorate._presence._TOUCH_INTERVAL", 0.01)
    monkeypatch.setattr("quorate.aio._CLEANUP_TIMEOUT", 0.01)
    file, client = tmp_path / "alive", quorate.AsyncClient(f"127.0.0.1:{free_ports()[0]}")

    async def main():
        working = asyncio.create_task((worker := quorate.Worker(print, client=client, liveness_file=file)).work())
        for _ in range(2):
            await asyncio.to_thread(until, file.exists)
            file.unlink()
            threading.Event().wait(0.05)
            assert not file.exists()
        worker.stop()
        await working

    asyncio.run(main())


def test_an_idle_worker_has_a_waiting_heartbeat_and_announces_itself(serve, monkeypatch):
    calls, answer = [], Queue.answer

    def record(self, path, body):
        calls.append((path, body))
        return (200, {}) if path == "/work/announce" else answer(self, path, body)

    monkeypatch.setattr(Queue, "answer", record)
    with running(worker := quorate.Worker(print, concurrency=3, client=quorate.AsyncClient(serve([]).address, node_id="w"))):
        until(lambda: ("/work/heartbeat", {"node_id": "w", "items": [], "wait_ms": 20_000}) in calls)
        until(lambda: all(it._announcer._has_announced for it in worker._runs))
    announced = [body for path, body in calls if path == "/work/announce"]
    assert announced == [{"node_id": "w", "concurrency": 3}, {"node_id": "w", "stopped": True}]


def test_a_worker_that_exits_after_a_step_loses_its_job_before_the_lease_ends(server, client):
    job = client.add(queue="dying", lease=600)
    source = "quorate.Worker(lambda job: os._exit(job.step('a', int)), 'dying', workflow=True, client=client).run()"
    command = [
        sys.executable,
        "-c",
        f"import os, sys, quorate; client = quorate.AsyncClient(sys.argv[1]); {source}",
        server.address,
    ]
    assert b"queues: dying" in subprocess.run(command, capture_output=True, timeout=30).stderr
    until(lambda: client.get(job.id).state in ("pending", "scheduled"))


def test_each_add_has_one_span(app):
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import SimpleSpanProcessor
    from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

    from quorate.otel import instrument

    (provider := TracerProvider()).add_span_processor(SimpleSpanProcessor(spans := InMemorySpanExporter()))
    instrument(app, tracer_provider=provider)
    jobs = [app.task(type="traced")(lambda: None).add(), app.client.add(), *app.client.add_all([1])]
    for job, span in zip(jobs, spans.get_finished_spans(), strict=True):
        assert f"{span.context.span_id:016x}" in app.client.get(job.id).tags["traceparent"]


def test_a_third_signal_doesnt_interrupt_the_release_of_jobs(monkeypatch):
    released = []
    handler = SignalHandler(list, lambda: released.append(handler._handle(signal.SIGTERM, None)))
    handler._handle(signal.SIGTERM, None)
    monkeypatch.setattr("quorate._signals.monotonic", lambda: 1e12)
    with pytest.raises(SystemExit):
        handler._handle(signal.SIGTERM, None)
    assert released == [None]


def test_the_servers_see_a_stop_when_the_last_worker_of_a_client_stops(server, client):
    def listed():
        return next((it for it in client.call("GET", "/workers")["workers"] if it["node_id"] == "announced"), {})

    shared = quorate.AsyncClient(server.address, node_id="announced")
    first, second = (quorate.Worker(print, "idle", concurrency=3, client=shared) for _ in range(2))
    with running(first):
        with running(second):
            until(lambda: sum(it._announcer._has_announced for it in first._runs | second._runs) == 2)
        assert (listed()["concurrency"], listed().get("stopped")) == (3, None)
    assert listed()["stopped"]


def test_a_stop_during_the_claim_of_a_burst_requeues_its_job(app, monkeypatch):
    job, worker = app.task(queue="cut", type="cut", lease=600)(lambda: None).add(), app.worker(burst=True)
    call = app.async_client.call

    async def lose_response(method, path, *body, **options):
        response = await call(method, path, *body, **options)
        if path == "/work/claim_batch":
            monkeypatch.undo()
            worker.stop()
            await asyncio.sleep(20)
        return response

    monkeypatch.setattr(app.async_client, "call", lose_response)
    worker.run()
    assert app.client.get(job.id).state == "pending"


def test_an_error_of_the_worker_names_no_job(app, caplog):
    app.task(queue="idle", type="idle")(lambda: None)
    app.on_stop(lambda: 1 / 0)
    app.worker(burst=True).run()
    assert [it.getMessage().startswith("job") for it in caplog.records if it.levelname == "ERROR"] == [False]


@pytest.mark.parametrize(
    ("flags", "levels"),
    [("--log-level WARNING", {"WARNING"}), ("--log-level debug --processes 1", {"DEBUG", "INFO", "WARNING"})],
)
def test_the_log_level_applies_to_the_worker_and_its_tasks(server, client, tmp_path, flags, levels):
    (tmp_path / "tasks.py").write_text(f"""
import logging, quorate
app = quorate.App({server.address!r})

@app.task(queue="levels")
def talk():
    for level in (10, 20, 30):
        logging.getLogger("shop").log(level, "hello")
""")
    client.add({}, queue="levels", type="talk")
    command = [sys.executable, "-m", "quorate", "worker", "tasks:app", "--burst", *flags.split()]
    log = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=True).stderr
    assert set(re.findall(r"(\w+) \[\w+\] hello", log)) == levels
    assert ("started" in log) == ("INFO" in levels)


def test_only_a_retryable_error_of_a_schedule_is_retried_at_startup(app, monkeypatch):
    app.task(queue="yearly", type="yearly", every=10**7)(lambda: None)
    errors = [quorate.ApiError(503, {"error": "no leader", "retryable": True}), quorate.ApiError(400, {"error": "invalid"})]
    monkeypatch.setattr(app.client, "set_schedule", Mock(wraps=app.client.set_schedule, side_effect=[*errors, DEFAULT]))
    with pytest.raises(quorate.ApiError, match="invalid"):
        app.run(burst=True)
    app.run(burst=True)
    assert app.client.schedule("yearly")


def test_a_stuck_failure_hook_delays_neither_logs_nor_the_exit(app, caplog, monkeypatch):
    monkeypatch.setattr("quorate._failure_hooks._STUCK_AFTER", 0.05)
    monkeypatch.setattr("quorate._failure_hooks._BACKLOG_MAX", 2)
    ended, task = threading.Event(), app.task(queue="hung", type="hung", max_attempts=1)(lambda: 1 / 0)
    app.on_failure(lambda *_: ended.wait(60))
    task.add(), task.add(), task.add()
    app.worker(burst=True).run()
    ended.set()
    assert [caplog.text.count(it) for it in ("won't be retried", "still running", "skipping", "no longer")] == [3, 1, 1, 1]


def test_a_burst_waits_for_a_rate_limit_but_not_for_jobs_without_a_task(app):
    tasks = [app.task(queue="rated", type=f"t{it}")(lambda: None) for it in range(101)]
    app.client.call("PUT", "/queues/rated", {"rate_per_second": 20})
    app.client.add_all([{}] * 300, queue="rated", type="old")
    jobs = [it.add() for it in tasks[-20:]]
    app.worker(burst=True).run()
    assert app.client.count(queue="rated", state="completed") == len(jobs)


def test_a_burst_with_a_schedule_starts_in_an_outage_and_fails(monkeypatch, tmp_path):
    monkeypatch.setattr(WORKER, "_OUTAGE_AFTER", 0)
    monkeypatch.setattr("quorate._task_schedules._WAIT_MAX", 0)
    app = quorate.App(f"127.0.0.1:{free_ports()[0]}", timeout=0.1)
    app.task(type="daily", cron="@daily")(lambda: None)
    with pytest.raises(quorate.Unreachable):
        app.run(burst=True, liveness_file=tmp_path / "alive")
    assert (tmp_path / "alive").exists()


def test_a_crashed_job_that_the_token_no_longer_sees_reaches_the_hook_with_its_payload(app):
    seen, jobs = [], RunningJobs(2)
    app.on_failure(lambda job, _: seen.append(job.payload))
    for token, payload in enumerate(["small", "large" * 9999]):
        jobs.add(Mock(token=token, _raw={"work_id": "hidden", "token": token, "max_attempts": 9, "payload": payload}))
    report_crash(app, jobs.read(), "died", is_expected=False)
    assert seen == [None, "small"]


def test_a_blocking_task_that_times_out_into_a_dead_letter_queue_reaches_the_hook(server, client, tmp_path):
    (tmp_path / "tasks.py").write_text(f"""
import time, quorate
app = quorate.App({server.address!r})

@app.task(queue="blocking")
async def block(): time.sleep(60)

@app.on_failure
async def alert(job, error): print(type(error).__name__, flush=True)
""")
    client.call("PUT", "/queues/blocking", {"dead_letters_to": "dead", "dead_letters_after": 1})
    client.add({}, queue="blocking", type="block", run_max=1)
    command = [sys.executable, "-m", "quorate", "worker", "tasks:app", "--burst", "--processes", "1"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=True)
    assert done.stdout == "TimeoutError\n", done.stderr
    assert [done.stderr.count(it) for it in ("won't be retried", "out of memory")] == [1, 0]


@pytest.mark.parametrize(("concurrency", "names"), [(2, "ab"), (3, "abc")])
def test_queues_take_turns_when_a_claim_gets_several_jobs(app, concurrency, names, monkeypatch):
    monkeypatch.setattr(WORKER, "_PREFETCH_MAX", 0)
    seen, barrier, queues = [], asyncio.Barrier(concurrency), [f"turns-{concurrency}-{it}" for it in names]

    async def work():
        seen.append(quorate.current_job().queue)
        await barrier.wait()

    for queue in queues:
        app.task(queue=queue, type=queue)(work)
        app.client.add_all([{}] * 3 * concurrency, queue=queue, type=queue)
    app.worker(burst=True, concurrency=concurrency).run()
    assert seen == [it for it in queues for _ in range(concurrency)] * 3


def test_jobs_without_a_task_dont_cost_their_queue_its_turn(app):
    seen = []
    app.task(queue="stale", type="kept")(lambda: worker.stop())
    for it in range(100):
        app.task(queue="busy", type=f"busy{it}")(lambda: seen.append(1))
    app.client.add_all([{}] * 50, queue="stale", type="old")
    app.client.add_all([{}] * 50, queue="busy", type="busy0")
    app.client.add({}, queue="stale", type="kept")
    (worker := app.worker()).run()
    assert len(seen) < 2
