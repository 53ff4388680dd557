"""No option is dropped silently, and a mistake's message says what to write."""

import re
import sys
from datetime import timedelta
from pathlib import Path

import pytest

import quorate
from quorate.__main__ import main

app = quorate.App()


@app.task(max_attempts=2)
def send(to): ...


@pytest.mark.parametrize(
    ("mistake", "advice"),
    [
        (lambda: send.options(countdown=1), "use `delay`, in seconds"),
        (lambda: send.options(dealy=1), "use `delay`"),
        (lambda: send.options(delay_ms=1), "use `delay`, in seconds"),
        (lambda: send.options(jobId="a"), "use `id`"),
        (lambda: send.options(retries=1), "use `max_attempts`, which includes the first"),
        (lambda: send.options(retry_for=1, max_attempts=2), "remove one"),
        (lambda: send.options(backoff=5).add(1), "backoff must be a dict"),
        (lambda: send.options(backoff={"delay": 5}).add(1), "use `initial`"),
        (lambda: send.options(backoff={"most": 5}).add(1), "'most' for backoff; use `max`"),
        (lambda: send.options(depends_on=5).add(1), "`depends_on` must"),
        (lambda: send.options(id="a b").add(1), "`id` must"),
        (lambda: send.options(retry_for=9999, backoff={"factor": 1}).add(1), "use longer delays"),
        (lambda: send.options(retry_for=9999, backoff={"max": 2}).add(1), "use longer delays"),
        (lambda: send.add(1, countdown=1), "`task.options(…).add(…)`; for 'countdown', use `delay`"),
        (lambda: send.options(cron="@daily"), "schedules nothing"),
        (lambda: app.client.cancel_all(task="a"), "use `type`"),
        (lambda: app.on_failure(lambda error: error), "`(job, error)`"),
        (lambda: app.worker(liveness_file="missing/alive"), "existing, writable folder"),
        (lambda: send.options(start_delay=3600), "unknown option 'start_delay' for a job"),
        (lambda: send.options(ignore_result=True), "remove it: the servers store results"),
        (lambda: send.options(time_zone="UTC"), "belongs in `@app.task(…)`"),
        (lambda: send.options(delay=60, expires_in=60).add(1), "`expires_in` ends before the job is due"),
        (lambda: app.client.add(dealy=None), "use `delay`"),
        (lambda: app.client.set_schedule("a", tz=None), "use `time_zone`"),
        (lambda: app.worker(types=["a"]), "takes it from the app"),
        (lambda: app.worker(max=2), "use `concurrency`"),
        (lambda: app.client.claim(wait_ms=2), "use `wait`"),
        (lambda: send.delay(1), "use `task.add(…)`"),
        (lambda: send.add(1).get(), "use `job.result("),
        (lambda: app.send_task("send"), "use `app.client.add("),
        (lambda: app.task(timeout=1), "use `run_max`"),
        (lambda: app.task(bind=True), "current_job()"),
        (lambda: app.task("name"), "type='name'"),
        (lambda: app.run(max_tasks_per_child=1), "use `jobs_per_process`"),
        (lambda: app.worker(queue="a"), "use `queues`"),
        (lambda: app.worker(exclude_queues=["default"]), "leaves no named queue"),
        (lambda: app.worker(queues=[f"q{it}" for it in range(101)]), "at most 100 queues"),
        (lambda: app.client.add_all([1], eta=1), "use `run_at`"),
        (lambda: app.client.claim(tpyes=["a"]), "use `types`"),
        (lambda: app.client.claim(most=2), "'most' for a claim; use `max`"),
        (lambda: app.client.set_schedule("a", tz="UTC"), "use `time_zone`"),
        (lambda: quorate.App(broker="a"), "use `addresses`"),
        (lambda: quorate.Client(address="a"), "use `addresses`"),
        (lambda: quorate.Worker(print, concurency=2), "use `concurrency`"),
        (lambda: quorate.Retry(countdown=1), "use `after`"),
    ],
)
def test_a_mistake_names_its_fix(mistake, advice):
    with app.inline(), pytest.raises(Exception, match=re.escape(advice)):
        mistake()


def test_retry_for_sets_attempts_and_backoff():
    with app.inline() as added:
        (hourly := send.options(retry_for=3600)).add(1)
        send.options(retry_for=timedelta(days=5)).add(1)
        hourly.options(backoff={"initial": 60, "max": 60}).add(1)
        hourly.options(max_attempts=4, backoff={"max": 1}).add(1)
    assert [(it.max_attempts, it.raw["backoff"]["max_ms"] / 1000) for it in added] == [(21, 300), (730, 600), (61, 60), (4, 1)]


def test_an_app_has_a_timeout():
    assert quorate.App("127.0.0.1:1", timeout=timedelta(seconds=2)).async_client._servers.timeout == 2


def test_a_hint_of_the_server_is_logged_once(client, caplog):
    client.add(queue="new"), client.add(delay=60, expires_in=90)
    for name in "ab":
        client.add(id=name, delay=1_800_000_001)
    [message] = caplog.messages
    assert message.startswith("enqueued job a: `delay` is a duration")
    assert "_ms" not in message


@pytest.mark.parametrize(
    ("words", "advice"),
    [
        ("--version", "quorate 0."),
        ("dev", "`queue dev`"),
        ("-A tasks worker", "quorate worker tasks:app"),
        ("worker tasks.py", "write tasks:app"),
        ("worker tasks:app --loglevel=info", "use --log-level"),
        ("worker tasks:app -Q mail", "use --queues"),
    ],
)
def test_the_command_names_the_fix(words, advice, monkeypatch, capsys):
    monkeypatch.setattr(sys, "argv", ["quorate", *words.split()])
    with pytest.raises(SystemExit) as ended:
        main()
    assert advice in "".join(capsys.readouterr()) + str(ended.value)


def test_the_manual_lists_every_option():
    page = (Path(__file__).parents[3] / "docs/python-tasks.md").read_text().split("## Task options")[1].split("\n## ")[0]
    assert [it for it in quorate.ScheduleOptions.__annotations__ if f"`{it}`" not in page] == []
