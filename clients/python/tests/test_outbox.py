"""`examples/outbox`, against a real server and a PostgreSQL of its own."""

import os
import pwd
import shutil
import signal
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

import psycopg
import pytest
from psycopg.types.json import Json
from servers import until
from test_examples import EXAMPLES, example  # noqa: F401

import quorate
from pytest_quorate import free_ports


@pytest.fixture(scope="module")
def postgresql():
    """Run PostgreSQL in a temporary folder, without a TCP port. The variables `PG…` name it."""
    # Debian keeps the server's programs off the PATH.
    debian = sorted(map(str, Path("/usr/lib/postgresql").glob("*/bin")), reverse=True)
    initdb = shutil.which("initdb", path=os.pathsep.join([os.environ.get("PATH", ""), *debian]))
    if initdb is None:
        pytest.skip("PostgreSQL is not installed (Debian: apt-get install postgresql)")
    programs = Path(initdb).resolve().parent
    # Other users can't enter pytest's own folders, and a socket's path must be short.
    with tempfile.TemporaryDirectory() as folder, pytest.MonkeyPatch.context() as environment:
        for name in [it for it in os.environ if it.startswith("PG")]:
            environment.delenv(name)
        for name, value in {"PGHOST": folder, "PGUSER": "tests", "PGDATABASE": "postgres", "PGDATA": f"{folder}/data"}.items():
            environment.setenv(name, value)
        how = {"cwd": folder}
        if os.geteuid() == 0:  # PostgreSQL refuses to run as root.
            nobody = pwd.getpwnam("nobody")
            os.chown(folder, nobody.pw_uid, nobody.pw_gid)
            how |= {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}
        settings = ["--no-sync", "--auth=trust", "--username=tests", "--locale=C", "--encoding=UTF8"]
        subprocess.run([initdb, *settings], check=True, timeout=120, **how)
        server = subprocess.Popen([programs / "postgres", "-F", "-h", "", "-k", folder], **how)
        try:
            until(lambda: server.poll() is not None or subprocess.call([programs / "pg_isready", "--quiet"]) == 0, 60)
            assert server.poll() is None
            yield
        finally:
            server.send_signal(signal.SIGQUIT)
            server.wait(60)


@pytest.fixture
def outbox(example):  # noqa: F811
    return example("outbox")


@pytest.fixture
def database(postgresql, outbox, client):  # noqa: ARG001
    """A connection to a database with the example's tables, which are empty."""
    with psycopg.connect(autocommit=True) as connection:
        connection.execute("DROP TABLE IF EXISTS users, outbox")
        connection.execute(outbox.TABLES)
        yield connection
    client.cancel_all(queue="welcomes")


@pytest.fixture
def start(database):  # noqa: ARG001
    """Start the example's program."""

    def start(*words):
        process = stack.enter_context(subprocess.Popen([sys.executable, EXAMPLES / "outbox/outbox.py", *words]))
        stack.callback(process.kill)
        return process

    with ExitStack() as stack:
        yield start


def ids(database):
    return [str(uuid) for [uuid] in database.execute("SELECT id FROM outbox ORDER BY number")]


def complete_all(client):
    """Complete the jobs that wait, and return whom they greet."""
    jobs = client.claim("welcomes", most=100)
    for job in jobs:
        job.complete()
    return [job.payload["to"] for job in jobs]


def test_the_commands_of_the_page_greet_a_user(start, database, client):
    database.execute("DROP TABLE users, outbox")
    assert start("create").wait(60) == start("sign-up", "ann").wait(60) == 0
    [added] = ids(database)
    start("relay")
    worker = start("work")
    until(lambda: not ids(database), 60)
    assert client.wait(added, 60).result == "welcome, ann"
    worker.terminate()
    assert worker.wait(20) == 0


def test_only_a_commit_adds_a_job(outbox, database, client):
    with psycopg.connect(autocommit=True) as other, other.transaction():
        outbox.sign_up(other, "ann")
        assert outbox.relay(database, client) == 0
    # Her second job is inserted, and rolls back with her second row.
    with pytest.raises(psycopg.errors.UniqueViolation):
        outbox.sign_up(database, "ann")
    assert outbox.relay(database, client) == 1
    assert (complete_all(client), ids(database)) == (["ann"], [])


def test_a_relay_killed_before_its_commit_adds_nothing_twice(outbox, database, client, start):
    for name in ("ann", "bob"):
        outbox.sign_up(database, name)
    before = ids(database)
    with database.transaction():
        # The relay can read and lock its rows, and then waits at its first DELETE.
        database.execute("LOCK TABLE outbox IN SHARE MODE")
        relay = start("relay")
        assert until(lambda: complete_all(client), 60) == ["ann"]
        assert outbox.relay(database, client) == 0, "another relay skips the locked rows"
        relay.kill()
        relay.wait()
    assert ids(database) == before
    assert until(lambda: outbox.relay(database, client)) == 2
    assert (complete_all(client), ids(database)) == (["bob"], [])


def test_a_refused_row_blocks_no_other(outbox, database, client):
    job = outbox.welcome.job("eve")
    wrong = {
        "priority": job | {"priority": 101},
        "TooLarge": outbox.welcome.job("e" * (2 << 20)),
        "colour": job | {"colour": 1},
    }
    for it in wrong.values():
        database.execute("INSERT INTO outbox (job) VALUES (%s)", [Json(it)])
    outbox.sign_up(database, "ann")
    assert [outbox.relay(database, client) for _ in range(2)] == [4, 0]
    assert complete_all(client) == ["ann"]
    refusals = database.execute("SELECT refusal FROM outbox ORDER BY number")
    assert all(word in refusal for word, [refusal] in zip(wrong, refusals, strict=True))


def test_rows_wait_while_the_queue_is_down_or_full(outbox, database, server, client):
    for name in ("ann", "bob"):
        outbox.sign_up(database, name)
    before = ids(database)
    with quorate.Client(f"127.0.0.1:{free_ports()[0]}", patience=0) as down:
        assert (outbox.relay(database, down), ids(database)) == (0, before)
    server.operate("set-queue", "welcomes", "--max-jobs", "1")
    with quorate.Client(server.address, timeout=0.5) as impatient:
        # After a stall, the first job may need another round.
        until(lambda: outbox.relay(database, impatient) == 0 and ids(database) == before[1:])
    server.operate("set-queue", "welcomes", "--max-jobs", "none")
    assert outbox.relay(database, client) == 1
    assert complete_all(client) == ["ann", "bob"]
