"""The programs of the README, run as they stand."""

import os
import re
import sqlite3
import subprocess
import sys
from pathlib import Path

import pytest

FOLDER = Path(__file__).parents[1]
README = (FOLDER / "README.md").read_text()
PROGRAMS = re.findall(r"```python\n(.*?)```", README, re.DOTALL)
#: The statement of the pages of the other languages, which name its values in other ways.
OTHERS = [FOLDER.parent / language / "README.md" for language in ("typescript", "rust")]


def program(words):
    """Return the program that has these words."""
    [found] = [it for it in PROGRAMS if words in it]
    return found


@pytest.fixture
def run(server, tmp_path):
    """Start a program as one of its own."""
    started = []

    def start(text):
        environment = os.environ | {"QUEUE_ADDR": server.address, "PYTHONPATH": str(FOLDER / "src")}
        command = [sys.executable, "-c", text]
        started.append(subprocess.Popen(command, cwd=tmp_path, env=environment, stdout=subprocess.PIPE, text=True))
        return started[-1]

    yield start
    for process in started:
        process.terminate()
    assert [process.wait(30) for process in started] == [0] * len(started)


def test_a_producer_and_a_worker(run):
    run(program("send.run()"))
    producer = run(program('print(queue.add({"to": "a@example.org"}'))
    assert producer.communicate(timeout=30)[0] == "{'sent': 'a@example.org'}\n"


def test_a_pipeline(run, client):
    run("import quorate\n" + program("def convert(job)") + "convert.run()")
    assert client.add({"to": "b"}, queue="convert").result(30) == "converted"
    [mail] = client.claim("mail", wait=30)
    assert mail.payload == {"to": "b"}
    mail.complete()


def test_a_total_of_what_came_before(run, client):
    run("import quorate\n" + program("def add_up(job)") + "add_up.run()")
    parts = client.add_all([1, 2], queue="addends")
    total = client.add(queue="totals", depends_on=parts)
    for part in client.claim("addends", max=2):
        part.complete(part.payload)
    assert total.result(30) == 3


def test_a_plain_loop(run, client):
    client.cancel_all(queue="mail")
    ends = "import os, signal\nsignal.signal(signal.SIGTERM, lambda *_: os._exit(0))\n"
    run(ends + "import quorate\n" + program("with job:"))
    assert client.add("a", queue="mail").wait(30).state == "completed"


def test_a_schedule(run, client):
    assert run(program("queue.set_schedule(")).communicate(timeout=30)[0].count(":30:00+00:00\n") == 3
    client.delete_schedule("report")


def test_what_failed_is_tried_again(run, client):
    client.add({"to": "a"}, queue="mail", max_attempts=1)
    [mail] = client.claim("mail")
    mail.fail("Timeout after 30 s")
    said = run(program("queue.retry_all(")).communicate(timeout=30)[0]
    assert said == "1 jobs: Timeout after # s\n1 jobs are tried again\n"
    assert client.cancel_all(queue="mail") == 1


def test_a_database_refuses_a_late_worker(run, client, tmp_path):
    store = program("def store(job)")
    run("import sqlite3\nimport quorate\n" + store + "store.run()")
    assert client.add({"account": "a", "amount": 5}, queue="balances").result(30) == {"stored": True}
    # A worker with a greater token was there meanwhile.
    with sqlite3.connect(tmp_path / "balances.db") as database:
        database.execute("UPDATE balance SET token = token + 1000000000")
    assert client.add({"account": "a", "amount": 6}, queue="balances").result(30) == {"stored": False}


def test_the_pages_of_all_languages_have_the_statement_that_runs_here():
    def statements(text):
        found = re.findall(r"INSERT INTO balance.*?balance\.token", text, re.DOTALL)
        return [" ".join(re.sub(r"[:$]\w+", "?", it).split()) for it in found]

    [here] = statements(README)
    assert [statements(page.read_text()) for page in OTHERS] == [[here]] * 2
