"""The calls that insert into the outbox, `docs/outbox.md` and `examples/outbox`."""

import asyncio
import json
import re
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import asyncpg
import psycopg
import psycopg2
import pytest
import sqlalchemy
from opentelemetry.sdk.trace import TracerProvider
from outbox_fixtures import *  # noqa: F403
from outbox_fixtures import column, drained, insert, outbox
from postgres import PASSWORD
from servers import program, until
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker

import quorate
import quorate.otel

REPOSITORY = Path(__file__).parents[3]
TEXT = "é\0 100% :name $1 '\\"

# Making its client would fail.
app = quorate.App(access_token_file="/no/such/file")


@app.task(queue="echoes")
def echo(connection: str) -> str:
    return connection


def blocks(language, page="docs/outbox.md"):
    return re.findall(rf"```{language}\n(.*?)```", (REPOSITORY / page).read_text(), re.DOTALL)


def engine(postgres, driver="psycopg", create=sqlalchemy.create_engine):
    return create(postgres.url.replace("postgresql", f"postgresql+{driver}"), poolclass=sqlalchemy.NullPool)


@pytest.fixture
def shell(postgres, start, monkeypatch, tmp_path):
    """Run a page's commands. Relays and workers stay in the background."""
    monkeypatch.setenv("QUEUE_BIN", binary := str(Path(program()).resolve()))
    monkeypatch.setenv("PATH", f"{Path(binary).parent}:{Path(sys.executable).parent}:{postgres.programs}", prepend=":")
    monkeypatch.chdir(tmp_path)

    def run(script):
        for line in script.splitlines():
            if line.startswith("export QUEUE_OUTBOX_DATABASE="):
                monkeypatch.setenv("QUEUE_OUTBOX_DATABASE", postgres.url)
            elif line.endswith(("&", "relay")):
                start("bash", "-c", f"exec {line.rstrip('&')}")
            else:
                subprocess.run(["bash", "-o", "pipefail", "-c", line], check=True, timeout=60)

    return run


def test_each_library_commits_and_rolls_back(postgres, database, client, start):
    task, ids = echo.options(priority=70), []
    for connection in (
        psycopg.connect(postgres.url),
        psycopg2.connect(postgres.url),
        engine(postgres).connect(),
        Session(engine(postgres, "psycopg2")),
        scoped_session(sessionmaker(engine(postgres))),
    ):
        with closing(connection):
            task.add_in_transaction(connection, "undone")
            connection.rollback()
            ids.append(task.add_in_transaction(connection, connection=TEXT))
            connection.commit()

    async def add_async():
        for opened in (
            await psycopg.AsyncConnection.connect(postgres.url),
            AsyncSession(engine(postgres, "asyncpg", create_async_engine)),
            engine(postgres, "psycopg", create_async_engine).connect(),
        ):
            async with opened as connection:
                with pytest.raises(TypeError, match="add_in_transaction_async"):
                    task.add_in_transaction(connection, "never awaited")
                await task.add_in_transaction_async(connection, "undone")
                await connection.rollback()
                ids.append(await task.add_in_transaction_async(connection, TEXT))
                await connection.commit()
        async with asyncpg.create_pool(postgres.url, min_size=1) as pool, pool.acquire() as connection:
            await connection.set_type_codec("json", encoder=json.dumps, decoder=json.loads, schema="pg_catalog")
            with pytest.raises(TypeError, match="not Pool"):
                await task.add_in_transaction_async(pool, "outside")
            await connection.execute("BEGIN")
            await task.add_in_transaction_async(connection, "undone")
            await connection.execute("ROLLBACK")
            async with connection.transaction():
                ids.append(await task.add_in_transaction_async(connection, TEXT))

    asyncio.run(add_async())
    ids += insert(database, *[task.outbox_json(TEXT)] * 2)
    assert column(database, "id") == ids
    start()
    drained(database)
    assert [(it.payload, it.raw["priority"]) for it in map(client.get, ids)] == [({"connection": TEXT}, 70)] * 11


def test_invalid_job_raises_before_the_insert(database):
    with pytest.raises(quorate.InvalidArgument, match="priority"):
        echo.options(priority=101).add_in_transaction(database, "a")
    with pytest.raises(quorate.TooLarge):
        echo.add_in_transaction(database, "a" * (1 << 20))
    assert column(database) == []


def test_shared_cases_get_the_servers_verdicts(monkeypatch):
    monkeypatch.setattr(quorate._outbox, "as_sent", lambda payload, fields: fields | {"payload": payload})
    for case in (REPOSITORY / "clients/conformance/jobs.txt").read_text().splitlines()[2:]:
        verdict, fields = re.sub(r"<(.*?)\*(\d+)>", lambda it: it[1] * int(it[2]), case).split(maxsplit=1)
        try:
            is_valid = bool(quorate._outbox.outbox_json({"payload": 0} | json.loads(f"{{{fields}}}")))
        except quorate.ApiError:
            is_valid = False
        assert is_valid == (verdict == "valid"), case


def test_results_are_arguments(database, client, start):
    own = quorate.App()
    double = own.task(type="double", queue="doubles")(lambda it: 2 * it)
    first = double.add_in_transaction(database, 5)
    second = double.add_in_transaction(database, [first.output, str(first)])
    with pytest.raises(TypeError, match=r"id\.output"):
        double.add_in_transaction(database, first)
    with pytest.raises(ValueError, match="unique"):
        double.options(depends_on=double.options(unique=True).add_in_transaction(database, 1)).add_in_transaction(database, 2)
    start()
    drained(database)
    own.run(burst=True)
    assert client.get(second).result == [10, first] * 2


def test_inline_runs_the_task():
    with app.inline():
        ids = [echo.add_in_transaction(None, "a"), asyncio.run(echo.add_in_transaction_async(None, "b"))]
        assert [app.client.get(it).result for it in ids] == ["a", "b"]


def test_rows_have_the_trace(database):
    traced = quorate.App()
    quorate.otel.instrument(traced)
    task = traced.task(type="traced")(lambda: None)
    with TracerProvider().get_tracer("test").start_as_current_span("request") as span:
        task.add_in_transaction(database)
        insert(database, task.outbox_json())
    assert [int(it["tags"]["traceparent"].split("-")[1], 16) for it in column(database, "job")] == [span.context.trace_id] * 2


def test_the_page(postgres, database, client, shell):
    [setup, _, check, in_schema], [add, resend] = blocks("sh"), blocks("sql")
    database.execute("DROP TABLE quorate_outbox; CREATE TABLE users (id serial, email text)")
    Path("signup.py").write_text(blocks("python")[0])
    shell(setup + "quorate worker signup:app &")
    exec(blocks("python")[0], names := {})
    ids = [database.execute(add).fetchone()[0], names["sign_up"](Session(engine(postgres)), "ann")]
    drained(database)
    assert [client.wait(it, 60).result for it in ids] == ["welcome, user 7", "welcome, user 1"]
    database.execute("INSERT INTO quorate_outbox (job, error) VALUES ('{}', 'corrected')")
    database.execute(resend)
    shell(check)
    database.execute("CREATE SCHEMA app")
    shell(in_schema.replace("$URL", postgres.url))
    database.execute("DROP TABLE app.quorate_outbox; DROP SCHEMA app")


def test_the_example(postgres, database, client, shell, monkeypatch):
    database.execute("DROP TABLE quorate_outbox")
    monkeypatch.chdir(REPOSITORY / "examples/outbox")
    monkeypatch.setenv("QUEUE_OUTBOX_DATABASE", postgres.url)
    shell(*blocks("sh", "examples/outbox/README.md"))
    [job] = until(lambda: list(client.list(queue="welcomes")))
    assert client.wait(job.id, 60).result == "welcome, ann@example.org"


TASKS = """
import quorate, quorate.django
from django_tasks import task

@task(queue_name="shop")
def greet(name):
    return f"hello, {name}"

native = quorate.App(outbox=True).task(type="native")(lambda: None)
of_backend = quorate.django.get_app().task(type="of_backend")(lambda: None)
"""
REQUESTS = """
import contextlib, pytest, quorate.django
from asgiref.sync import async_to_sync
from django.db import connection, transaction
from django_tasks.signals import task_enqueued
from shop.tasks import greet, native, of_backend

announced = []
task_enqueued.connect(lambda task_result, **_: announced.extend(task_result.args), weak=False)
with transaction.atomic():
    result = greet.enqueue("ann")
    with contextlib.suppress(KeyError), transaction.atomic():
        greet.enqueue("undone")
        native.add_on_commit()
        raise KeyError
    native.add_on_commit()
    native.add_in_transaction(connection)
    of_backend.add_on_commit()
    assert announced == []

async def view():
    await greet.aenqueue("bob")
    with pytest.raises(Exception, match="aenqueue"):
        greet.enqueue("blocking")

with transaction.atomic():
    async_to_sync(view)()
    transaction.set_rollback(True)
async_to_sync(view)()
greet.enqueue("cat")
assert announced == ["ann", "bob", "cat"]
assert greet.get_result(result.id).status == "READY"
with transaction.atomic():
    connection.cursor().execute("UPDATE quorate_outbox SET error = 'why'")
    result.refresh()
    assert (result.status, result.errors[0].traceback) == ("FAILED", "why")
    transaction.set_rollback(True)
with quorate.django.get_app().inline():
    assert greet.get_result(greet.enqueue("inline").id).return_value == "hello, inline"
"""


@pytest.fixture
def project(postgres, shell, monkeypatch):  # noqa: ARG001
    """Write a Django project with the page's settings, and then these lines."""
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "settings")
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")
    Path("shop").mkdir()
    Path("shop/tasks.py").write_text(TASKS)
    Path("manage.py").write_text("from django.core.management import execute_from_command_line as run\nrun()")
    default = {"ENGINE": "django.db.backends.postgresql", "HOST": "127.0.0.1", "PORT": postgres.port, "NAME": "postgres"}
    settings = f"""
INSTALLED_APPS, DATABASES = ["quorate.django", "shop"], {{"default": {default | {"USER": "relay", "PASSWORD": PASSWORD}}}}
TASKS = {{"default": {{"BACKEND": "quorate.django.QuorateBackend", "QUEUES": ["shop"]}}}}
{blocks("python")[1]}"""
    return lambda more: Path("settings.py").write_text(settings + more)


def manage(*words):
    return subprocess.run([sys.executable, "manage.py", *words], capture_output=True, text=True, timeout=60)


def test_django_enqueues_while_the_cluster_is_down(database, server, client, project, shell, monkeypatch):
    project(f"TASKS['default']['OPTIONS'] |= {dict(addresses=[server.address], access_token=server.token)}")  # noqa: C408
    for name in ("PGPASSWORD", "QUEUE_ACCESS_TOKEN", "QUEUE_OUTBOX_DATABASE"):
        monkeypatch.delenv(name)
    database.execute("DROP TABLE quorate_outbox; GRANT CREATE ON SCHEMA public TO relay")
    server.kill()
    try:
        shell(blocks("sh")[1])
        subprocess.run([sys.executable, "-c", f"import django; django.setup()\n{REQUESTS}"], check=True, timeout=60)
        ids = column(database, "id")
    finally:
        server.start()
    drained(database)
    shell("python manage.py quorate_worker --burst")
    assert [client.get(it).result for it in ids] == ["hello, ann", None, None, None, "hello, bob", "hello, cat"]
    assert outbox("schema").stdout in manage("sqlmigrate", "quorate_outbox", "0001").stdout


def test_django_passes_a_password_file_to_the_relay(project, monkeypatch):
    monkeypatch.delenv("PGPASSWORD")
    Path("pgpass").touch(0o600)
    Path("pgpass").write_text("*:*:*:relay:" + re.sub(r"[:\\]", r"\\\g<0>", PASSWORD))
    project("DATABASES['default'] |= {'PASSWORD': '', 'OPTIONS': {'passfile': 'pgpass'}}")
    assert manage("quorate_relay", "--check").stdout == "waiting 0\nrejected 0\n"


def test_django_passes_restrictions_to_the_relay(project):
    project("DATABASES['default']['OPTIONS'] = {'sslcrl': 'root.crl'}")
    assert "`sslcrl` isn't supported" in manage("quorate_relay", "--check").stderr


def test_django_relays_the_backend_that_has_the_outbox(project):
    project("""
DATABASES = {"default": {}, "jobs": DATABASES["default"]}
TASKS["jobs"] = TASKS.pop("default") | {"OPTIONS": {"outbox": True, "database": "jobs"}}""")
    assert manage("quorate_relay", "--check").stdout == "waiting 0\nrejected 0\n"


@pytest.mark.parametrize(
    ("mistake", "fix"),
    [
        ("DATABASES = {'default': {'ENGINE': 'django.db.backends.sqlite3'}}", "requires PostgreSQL"),
        ("TASKS['default']['OPTIONS']['enqueue_on_commit'] = False", "remove `enqueue_on_commit`"),
        ("TASKS['b'] = TASKS['default'] | {'OPTIONS': {'outbox': True, 'addresses': '127.0.0.1:1'}}", "can't share"),
        ("INSTALLED_APPS.pop()", "INSTALLED_APPS"),
    ],
)
def test_django_check_rejects_wrong_settings(project, mistake, fix):
    project(mistake)
    ended = manage("check")
    assert ended.returncode == 1 and fix in ended.stderr
