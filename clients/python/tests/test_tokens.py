"""Access tokens: how they are given, replaced and revoked, and where they must not show."""

import asyncio
import logging
import os
import pickle
import signal
import subprocess
import sys
import threading
import traceback
from contextlib import contextmanager, suppress
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest
from servers import AUTHORITY, ScriptedHandler, ScriptedServer, Server, program, until
from test_queue import running

import quorate

KEY = "3a8b" * 16

TASKS = """
import asyncio, multiprocessing, os, pathlib, time
import quorate

multiprocessing.set_start_method(os.environ["START"], force=True)
app = quorate.App()


def begin():
    job = quorate.current_job()
    with open(f"{job.id}.runs", "a") as runs:
        print(job.attempt, file=runs)
    job.progress("begun")
    return job


def goes_on(job):
    if pathlib.Path("replaced").exists() and not hasattr(job, "knows"):
        job.knows = job.progress("replaced")
    return not pathlib.Path("end").exists()


@app.task
def plain() -> None:
    job = begin()
    while goes_on(job):
        time.sleep(0.05)


@app.task
async def awaits() -> None:
    job = begin()
    while goes_on(job):
        await asyncio.sleep(0.05)
"""

#: Workers by their queue: the task of the job that each is busy with, how it starts processes, and its options.
WORKERS = {
    "busy": ("plain", "fork"),
    "threads": ("plain", "fork", "--concurrency", "2"),
    "asyncio": ("awaits", "fork", "--concurrency", "2"),
    "forked": ("plain", "fork", "--processes", "2"),
    "spawned": ("awaits", "spawn", "--processes", "1"),
}


def secret_of(token):
    return token.rpartition("_")[2]


@contextmanager
def busy_workers(server, client, folder, prefix, **environment):
    """Start each of `WORKERS` with a job that runs until the file `end` exists. Yields each process with its job's id."""
    (folder / "tasks.py").write_text(TASKS)
    # The heartbeat process finds `queue` there, and has it gossip for the worker.
    (folder / "queue").symlink_to(Path(program()).absolute())
    environment = os.environ | {"QUEUE_ADDR": server.address, "PATH": f"{folder}:{os.environ['PATH']}"} | environment
    started = {}
    try:
        for name, (task, start, *options) in WORKERS.items():
            command = [sys.executable, "-m", "quorate", "worker", "tasks:app", "--queues", prefix + name, *options]
            with (folder / f"{name}.log").open("wb") as log:
                process = subprocess.Popen(command, cwd=folder, env=environment | {"START": start}, stderr=log)
            started[name] = process, client.add({}, queue=prefix + name, type=task, lease=60).id
        until(lambda: all(client.get(job).progress for _, job in started.values()), within=60)
        yield started
    finally:
        (folder / "end").touch()
        for process, _ in started.values():
            process.kill()
            process.wait()
    # A heartbeat process outlives its worker to requeue jobs, and tries for seconds if the server is gone. Its gossip ends
    # after it.
    until(lambda: not any(line.startswith(f"{folder}/queue\0gossip\0") for line in command_lines()), within=60)


def command_lines():
    for file in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            yield file.read_bytes().decode(errors="replace")


# Situation: workers of every kind run long jobs. Their token's file gets a new token, and the old one is revoked.
# Claim: each job runs once, and each worker goes on. When the new token is revoked too, they end and say why.
def test_a_replaced_token_costs_no_job_and_no_worker(server, client, tmp_path):
    old, new = server.new_token("old"), server.new_token("new")
    file = tmp_path / "token"
    file.write_text(old + "\n")
    with busy_workers(server, client, tmp_path, "replaced-", QUEUE_ACCESS_TOKEN="", QUEUE_ACCESS_TOKEN_FILE="token") as started:
        file.write_text(new + "\n")
        server.revoke("old")
        (tmp_path / "replaced").touch()
        until(lambda: all(client.get(job).progress == "replaced" for _, job in started.values()))
        assert not [line for line in command_lines() if secret_of(old) in line or secret_of(new) in line]
        (tmp_path / "end").touch()
        for name, (process, job) in started.items():
            later = client.add({}, queue=f"replaced-{name}", type="plain")
            assert [client.wait(it, 20).state for it in (job, later.id)] == ["completed"] * 2
            assert (tmp_path / f"{job}.runs").read_text() == "1\n"
            # A job is requeued if its worker stalls before it begins.
            assert [it["end"] for it in client.get(job).raw["attempts"] if it["end"] != "released"] == ["completed"]
            assert process.poll() is None
            assert "WARNING" not in (tmp_path / f"{name}.log").read_text()
        server.revoke("new")
        for name, (process, _) in started.items():
            assert process.wait(30) == 1
            said = (tmp_path / f"{name}.log").read_text()
            assert said.endswith(f"expired or been revoked. Write a valid token into {file}.\n"), said
            assert not [it for it in ("Traceback", secret_of(old), secret_of(new)) if it in said], said


# Situation: the only token of workers is revoked while they run jobs with long leases. Claim: they end at once, and say why.
def test_a_worker_whose_only_token_is_revoked_ends(server, client, tmp_path):
    token = server.new_token("only")
    with busy_workers(server, client, tmp_path, "revoked-", QUEUE_ACCESS_TOKEN=token) as started:
        server.revoke("only")
        for name, (process, job) in started.items():
            assert process.wait(30) == 1
            said = (tmp_path / f"{name}.log").read_text()
            assert said.splitlines()[-1].startswith("quorate: Unknown access token. It may have expired or been revoked."), said
            assert not [it for it in ("Traceback", "restarting in", secret_of(token)) if it in said], said
            client.cancel(job)


# Situation: a token is revoked first, so that the new one can have its name. Claim: a worker waits for it, and keeps its job.
def test_a_worker_waits_a_moment_for_the_new_token(server, client, tmp_path, caplog, monkeypatch):
    monkeypatch.setattr(sys.modules["quorate.worker"], "_TOKEN_ROTATION_TIMEOUT", 60)
    file = tmp_path / "token"
    file.write_text(server.new_token("same"))
    ends = threading.Event()

    def work(job):
        job.progress("begun")
        return ends.wait(60) and job.attempt

    with running(quorate.Worker(work, "same", client=quorate.AsyncClient(server.address, access_token_file=file))):
        try:
            job = client.add(queue="same", lease=60)
            until(lambda: client.get(job.id).progress)
            server.revoke("same")
            file.write_text("")
            until(lambda: "the access token was rejected" in caplog.text)
            file.write_text(server.new_token("same"))
        finally:
            ends.set()
        assert job.result(20) == client.add(queue="same").result(20) == 1


def test_calls_go_on_with_the_new_token(server, client, tmp_path, monkeypatch):
    # As Kubernetes has it: the file is a link, which then leads elsewhere.
    for name in ("first", "second"):
        (tmp_path / name).write_text(server.new_token(name))
    (link := tmp_path / "token").symlink_to("first")
    monkeypatch.chdir(tmp_path)
    blocking, looping = (kind(server.address, access_token_file="token") for kind in (quorate.Client, quorate.AsyncClient))
    pickled, waiting = pickle.dumps(blocking), quorate.Client(server.address, access_token_file="token")
    monkeypatch.chdir("/")
    blocking.add(queue="calls")
    claimed = []
    thread = threading.Thread(target=lambda: claimed.extend(waiting.claim("calls-waiting", wait=30)))
    thread.start()
    name = waiting._client.node_id
    until(lambda: any(it.get("waiting") and it["node_id"] == name for it in client.call("GET", "/workers")["workers"]))
    link.unlink()
    link.symlink_to("second")
    server.revoke("first")
    blocking.add(queue="calls")
    asyncio.run(looping.add(queue="calls"))
    job = pickle.loads(pickled).add(queue="calls-waiting")
    thread.join(30)
    assert [it.id for it in claimed] == [job.id]
    claimed[0].complete()
    assert client.cancel_all(queue="calls") == 3


# Situation: an open cluster is closed, and then its key is changed. Each time, the file gets a token with the new pin.
# Claim: a client and its heartbeat process follow, and send no token with a pin over the connections that they had in clear.
def test_a_new_token_may_have_another_pin(tmp_path):
    with Server(tmp_path, is_closed=False) as server:
        (file := tmp_path / "token").write_text(server.token)
        with quorate.Client(server.address, access_token_file=file, patience=30) as client:
            job = client.add(lease=60)
            [held] = client.claim()
            server.key = tmp_path / "cluster.key"
            server.key.touch(0o600)
            for number in range(2):
                server.key.write_text(os.urandom(32).hex())
                server.kill()
                server.start()
                if number == 0:
                    assert client.get(job.id).state in ("claimed", "running")
                    server.operate("close", "--force")
                file.write_text(server.new_token(f"pin-{number}"))
                held.progress(number + 1)
                until(lambda: client.get(job.id).progress == number + 1)  # noqa: B023
            held.complete()


@pytest.mark.parametrize("way", ["variable", "argument", "file", "pipe"])
def test_whitespace_around_a_token_is_ignored(server, way, tmp_path, monkeypatch):
    text, given = f" {server.token}\r\n", {}
    monkeypatch.setenv("QUEUE_ACCESS_TOKEN", text if way == "variable" else "\n")
    if way == "argument":
        given = {"access_token": text}
    elif way == "file":
        # As editors on Windows write it.
        (tmp_path / "token").write_text(text, encoding="utf-8-sig")
        monkeypatch.setenv("QUEUE_ACCESS_TOKEN_FILE", str(tmp_path / "token"))
    elif way == "pipe":
        os.mkfifo(tmp_path / "token")
        threading.Thread(target=(tmp_path / "token").write_text, args=[text]).start()
        given = {"access_token_file": tmp_path / "token"}
    with quorate.Client(server.address, **given) as client:
        assert client.count(queue="none") == 0
        # A second read of a pipe would wait for ever.
        assert (client._client._servers.token.file is not None) == (way == "file")


@pytest.mark.parametrize(
    ("variable", "value", "told"),
    [
        ("QUEUE_ACCESS_TOKEN_FILE", AUTHORITY.token, "the token itself belongs in QUEUE_ACCESS_TOKEN"),
        ("QUEUE_ACCESS_TOKEN_FILE", f"/run/{AUTHORITY.token}\n", "must be a file's name"),
        ("QUEUE_ACCESS_TOKEN_FILE", "h9Vd3Kf6/Yp0LrNe5", "must be a file's name"),
        ("QUEUE_ACCESS_TOKEN_FILE", f"# The cluster key.\n_{KEY}", "must be a file's name"),
        ("QUEUE_CA_FILE", AUTHORITY.token, "can't be read"),
        ("QUEUE_ADDR", AUTHORITY.token, "isn't the address"),
        ("QUEUE_ADDR", "https://me:_h9Vd3Kf6Yp0LrNe5@localhost", "isn't the address"),
        ("QUEUE_ADDR", "postgres://me:_h9Vd3Kf6Yp0LrNe5/x@localhost", "isn't the address"),
        ("QUEUE_ADDR", "https://localhost/?token=_h9Vd3Kf6Yp0LrNe5", "isn't the address"),
        ("QUEUE_ACCESS_TOKEN", f"name\n{AUTHORITY.token}", "on one line"),
        # These would be sent in clear.
        ("QUEUE_ACCESS_TOKEN", f'"{AUTHORITY.token}"', "malformed token"),
        ("QUEUE_ACCESS_TOKEN", f"Bearer {AUTHORITY.token}", "malformed token"),
        ("QUEUE_ACCESS_TOKEN", AUTHORITY.token[:9] + AUTHORITY.token[10:], "malformed token"),
    ],
    ids=range(13),
)
def test_a_secret_in_the_wrong_place_is_refused_and_not_shown(variable, value, told, monkeypatch):
    monkeypatch.delenv("QUEUE_ACCESS_TOKEN")
    monkeypatch.setenv(variable, value)
    with pytest.raises((OSError, ValueError), match=told) as caught:
        quorate.Client()
    assert caught.value.__context__ is None
    assert secret_of(value)[:16] not in f"{caught.value} {caught.value!r}"


def test_a_missing_file_is_named(tmp_path):
    for name in (tmp_path / "token", "mailer-of-the-shop.token"):
        with pytest.raises(FileNotFoundError, match=f"{name} can't be read: No such file or directory$"):
            quorate.Client(access_token_file=name)
    with pytest.raises(ValueError, match="either"):
        quorate.Client(access_token="a", access_token_file="b")


# Situation: Ctrl-C ends a call, and an error tracker records all local variables. Claim: none shows the token.
def test_a_traceback_and_a_repr_show_no_token():
    class InterruptingHandler(ScriptedHandler):
        def answer(self, _):
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

    before = signal.signal(signal.SIGUSR1, signal.default_int_handler)
    with ScriptedServer(InterruptingHandler) as scripted, pytest.raises(KeyboardInterrupt) as caught:
        app = quorate.App(scripted.address, access_token=AUTHORITY.token)
        app.client.get("a")
    signal.signal(signal.SIGUSR1, before)
    shown = "".join(traceback.TracebackException.from_exception(caught.value, capture_locals=True).format())
    assert "GET /work/get/a" in shown
    assert secret_of(AUTHORITY.token) not in f"{shown} {vars(app)} {vars(app.async_client)}"


def test_a_page_that_repeats_the_request_shows_no_token():
    class EchoingHandler(ScriptedHandler):
        def answer(self, _):
            self.say(400, f"bad header: {self.headers['Authorization']}")

    with ScriptedServer(EchoingHandler) as scripted, pytest.raises(quorate.ApiError, match=r"bad header: Bearer \[hidden\]'"):
        quorate.Client(scripted.address, access_token=AUTHORITY.token).get("a")


# Situation: functions put their worker's token into errors. Claim: neither the job nor the log has it. A result stays as it is.
def test_an_error_of_a_job_has_no_token(server, client, caplog):
    secret = secret_of(server.token)
    ways = {
        "raises": lambda _: int(f"token {server.token}"),
        "cut": lambda _: {}["x" * 1970 + secret],
        "refuses": lambda _: (_ for _ in ()).throw(quorate.Refuse(f"secret {secret}")),
        "fails": lambda job: job.fail(f"QUEUE_ACCESS_TOKEN={server.token}"),
        "returns": lambda _: server.token,
    }
    caplog.set_level(logging.DEBUG)
    with running(quorate.Worker(lambda job: ways[job.payload](job), "masked", client=quorate.AsyncClient(server.address))):
        *failed, returned = client.wait_all(client.add_all(ways, queue="masked", max_attempts=1))
    assert returned.result == server.token
    for text in (*(str(job.raw) for job in failed), caplog.text):
        assert "[hidden]" in text
        assert secret[:12] not in text


def test_the_suite_notices_a_token_in_clear(server):
    headers = {"Authorization": f"Bearer {server.new_token('careless')}"}
    with pytest.raises(HTTPError, match="403"):
        urlopen(Request(f"{server.address}/work/status", headers=headers), timeout=20)
    assert until(server.exposed) == ["careless"]
    server.operate("token", "revoke", "careless")
