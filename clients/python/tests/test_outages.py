"""Reconnects and heartbeats wait for nothing but the servers: not for DNS, files, pipes or other programs."""

import asyncio
import json
import os
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from http.server import ThreadingHTTPServer

import pytest
from fake_dns import FakeDns, resolver
from servers import AUTHORITY, Authority, ScriptedHandler, ScriptedServer, Server, until

import quorate
from quorate import _heartbeat, _leases, _resolver
from quorate._heartbeat_connection import ConnectionSettings
from quorate._pins import TrustStore
from quorate._shared_memory import SharedRunStates
from quorate._token import AccessToken


class Handler(ScriptedHandler):
    """Grants one job, extends all leases, and closes each connection. A server that `is_down` doesn't respond."""

    def answer(self, body):
        self.close_connection = True
        if self.server.is_down:
            return
        self.server.calls.append((self.path, body, self.headers))
        items = json.loads(body or "{}").get("items", ())
        job = {"work_id": "a", "token": 1, "lease_expires_in_ms": 3000}
        status = "stored" if self.path == "/work/logs" else "extended"
        items = [job] if self.path == "/work/claim_batch" else [{"status": status, "work_id": "a"} for _ in items]
        self.say(200, {"count": 7, "items": items}, "Connection: close\r\n")


@pytest.fixture
def scripted():
    """Starts a server, by default with TLS."""

    def start(host="127.0.0.1", port=0, *, has_tls=True):
        if has_tls:
            server = stack.enter_context(ScriptedServer(Handler, address=(host, port)))
        else:
            server = stack.enter_context(ThreadingHTTPServer((host, port), Handler))
            threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
            stack.callback(server.shutdown)
        server.is_down, server.calls, server.authorizations = False, [], []
        return server

    with ExitStack() as stack:
        yield start


@pytest.fixture
def dns(tmp_path, monkeypatch):
    """A resolver for this process and its heartbeat processes."""
    fake = FakeDns(tmp_path)
    monkeypatch.setattr(socket, "getaddrinfo", resolver(tmp_path, socket.getaddrinfo))
    monkeypatch.setattr(_leases, "_START", fake.source + _leases._START)
    monkeypatch.setattr(_resolver, "_LOOK_UP_INTERVAL", 0.05)
    monkeypatch.setenv("QUEUE_ACCESS_TOKEN", AUTHORITY.token)
    monkeypatch.setenv("PATH", "")  # `queue gossip` would ask the real resolver.
    yield fake
    fake.set("fails", *(it.name for it in tmp_path.glob("*.invalid")))
    until(lambda: not any(host.look_up.is_running() for host in _resolver._hosts.values()))


@pytest.fixture(params=["blocking", "asyncio"])
def count(request):
    """Makes a call with a new client."""
    if request.param == "blocking":
        return lambda addresses, **options: quorate.Client(addresses, **options).count()
    return lambda addresses, **options: asyncio.run(quorate.AsyncClient(addresses, **options).count())


def named(dns, *servers):
    """Return a name for each server, and their addresses."""
    names = [dns.new("127.0.0.1") for _ in servers]
    return names, [f"{name}:{server.server_port}" for name, server in zip(names, servers, strict=True)]


def has_got(server, path, text=b""):
    return any(it == path and text in body for it, body, _ in server.calls)


@pytest.mark.parametrize("fault", ["hangs", "fails"])
def test_a_failover_needs_no_dns(dns, scripted, count, fault):
    first, second = scripted(), scripted()
    names, addresses = named(dns, first, second)
    assert count(addresses) == 7
    until(lambda: _resolver.known_addresses().keys() >= set(names))
    dns.set(fault, *names)
    first.is_down = True
    assert [count(addresses) for _ in range(3)] == [7] * 3
    assert fault == "fails" or max(map(dns.count, names)) <= 2


def test_look_ups_have_a_bounded_rate(dns, scripted, monkeypatch):
    monkeypatch.setattr(_resolver, "_LOOK_UP_INTERVAL", 600)
    first, second = scripted(), scripted()
    names, addresses = named(dns, first, second)
    first.is_down = True
    assert [quorate.Client(addresses).count() for _ in range(3)] == [7] * 3
    assert [*map(dns.count, names)] == [1, 1]


def test_a_slow_first_look_up_succeeds(dns, scripted, count, monkeypatch):
    monkeypatch.setattr("quorate._servers.WAIT_MAX", 0.01)
    name, failures = dns.new("hangs"), []
    refresh = _resolver.Resolver.refresh
    monkeypatch.setattr(_resolver.Resolver, "refresh", lambda it, **how: (failures.extend(how), refresh(it, **how)))
    with ThreadPoolExecutor() as pool:
        counted = pool.submit(count, f"{name}:{scripted().server_port}", patience=0)
        until(lambda: len(failures) > 2 or counted.done())
        dns.set("127.0.0.1", name)
        assert (counted.result(), dns.count(name)) == (7, 1)


def test_a_name_that_hangs_does_not_block_the_others(dns, scripted, count, monkeypatch):
    monkeypatch.setattr("quorate._servers.WAIT_MAX", 0.01)
    assert count([dns.new("hangs"), scripted().address]) == 7


def test_a_name_that_has_failed_is_not_waited_for(dns, scripted, count, monkeypatch):
    monkeypatch.setattr(_resolver, "_LOOK_UP_INTERVAL", 0)
    monkeypatch.setattr("quorate._servers.WAIT_MAX", 600)
    addresses = [dns.new("fails"), scripted().address]
    assert count(addresses) == 7
    dns.set("hangs", addresses[0])
    assert count(addresses) == 7


@pytest.mark.parametrize("old", ["refuses", "is another cluster"])
def test_a_changed_address_is_followed(dns, scripted, count, old, monkeypatch):
    monkeypatch.setattr(_resolver, "_LOOK_UP_INTERVAL", 0)
    before = scripted()
    after = scripted("127.0.0.2", before.server_port)
    [name], address = named(dns, before)
    count(address)
    if old == "refuses":
        before.shutdown()
        before.server_close()
    else:
        Authority().ca.issue_cert(AUTHORITY.name).configure_cert(before.tls)
    dns.set("127.0.0.2", name)
    count(address, patience=0)
    assert (len(before.calls), len(after.calls)) == (1, 1)


def test_a_changed_address_is_followed_when_no_thread_can_start(dns, scripted, monkeypatch):
    def refuse(*_):
        raise RuntimeError("can't create new thread at interpreter shutdown")

    monkeypatch.setattr("_thread.start_new_thread", refuse)
    monkeypatch.setattr(_resolver, "_LOOK_UP_INTERVAL", 0)
    before = scripted()
    after = scripted("127.0.0.2", before.server_port)
    [name], address = named(dns, before)
    quorate.Client(address).count()
    before.is_down = True
    dns.set("127.0.0.2", name)
    quorate.Client(address).count()
    assert (len(before.calls), len(after.calls)) == (1, 1)


def test_any_error_of_a_replaced_resolver_is_reported(dns, count):
    with pytest.raises(quorate.Unreachable, match=r"can't resolve .*TypeError"):
        count(dns.new(["no address"]), patience=0)


def test_without_tls_an_old_address_is_checked_first(dns, scripted, count, monkeypatch):
    for setting in ("_STALE_AFTER", "_LOOK_UP_INTERVAL"):
        monkeypatch.setattr(_resolver, setting, 0)
    monkeypatch.setattr("quorate._servers.WAIT_MAX", 20)
    before = scripted(has_tls=False)
    after = scripted("127.0.0.2", before.server_port, has_tls=False)
    [name], address = named(dns, before)
    for record in ("127.0.0.1", "127.0.0.2", "fails"):
        dns.set(record, name)
        count(address, access_token="")
    monkeypatch.setattr("quorate._servers.WAIT_MAX", 0.01)
    dns.set("hangs", name)
    count(address, access_token="")
    assert (len(before.calls), len(after.calls)) == (1, 3)


def test_a_heartbeat_process_that_starts_without_dns_fails_over(dns, scripted):
    first, second = scripted(), scripted()
    names, addresses = named(dns, first, second)
    with quorate.Client(addresses) as client:
        client.count()
        until(lambda: _resolver.known_addresses().keys() >= set(names))
        dns.set("hangs", *names)
        [job] = client.claim()
        until(lambda: has_got(first, "/work/heartbeat"))
        first.is_down = True
        job.progress("moved")
        job.log("printed")
        until(lambda: has_got(second, "/work/heartbeat", b"moved") and has_got(second, "/work/logs", b"printed"))
        job.complete()
    # A server refuses values above 60,000.
    assert not any("X-Queue-Hold-Ms" in headers for _, _, headers in first.calls + second.calls)


#: Calls once, lets DNS hang, and calls again in a forked child.
PROGRAM = """
import asyncio, os, pathlib, quorate
client = quorate.{kind}({addresses})
call = lambda: asyncio.run(client.count()) if "Async" in "{kind}" else client.count()
assert call() == 7
pathlib.Path({record!r}).write_text('"hangs"')
if os.fork():
    assert os.wait()[1] == 0
assert call() == 7
"""


@pytest.mark.parametrize(
    ("kind", "patch"),
    [("Client", ""), ("AsyncClient", ""), ("Client", "import gevent.monkey; gevent.monkey.patch_all()")],
    ids=["blocking", "asyncio", "gevent"],
)
def test_a_look_up_that_hangs_delays_neither_a_fork_nor_the_exit(dns, scripted, kind, patch):
    [name], addresses = named(dns, scripted())
    program = PROGRAM.format(kind=kind, addresses=[*addresses, dns.new("hangs")], record=str(dns.folder / name))
    subprocess.run([sys.executable, "-c", f"{dns.source}{patch}{program}"], check=True, timeout=60)


#: Forks during a look-up, which can end only once the fork has begun.
FORKS = """
import os, quorate
quorate._resolver._FORK_WAIT_MAX = 600
quorate.Client({addresses}).count()
os.register_at_fork(before=lambda: os.replace({healthy!r}, {record!r}))
if os.fork():
    assert os.wait()[1] == 0
assert {name!r} in quorate._resolver.known_addresses()
"""


def test_a_fork_waits_for_a_look_up_that_has_just_begun(dns, scripted):
    server = scripted()
    [name], addresses = named(dns, server)
    dns.set("hangs", name)
    files = {"record": str(dns.folder / name), "healthy": str(dns.folder / dns.new("127.0.0.1"))}
    program = FORKS.format(addresses=[server.address, *addresses], name=name, **files)
    subprocess.run([sys.executable, "-c", dns.source + program], check=True, timeout=60)


#: Its first process lets DNS fail, so the second one depends on the addresses that it is given.
TASKS = """
import pathlib, quorate
quorate._leases._START = {start!r}
app = quorate.App()

@app.task
def breaks() -> None:
    pathlib.Path({record!r}).write_text('"fails"')

if __name__ == "__main__":
    app.run(processes=1, jobs_per_process=1)
"""


def test_a_worker_process_that_starts_without_dns_gets_jobs(dns, tmp_path):
    name = dns.new("127.0.0.1")
    (tmp_path / "tasks.py").write_text(dns.source + TASKS.format(record=str(tmp_path / name), start=_leases._START))
    with Server(tmp_path, "--gossip", "off", "--host-names", name) as server:
        environment = os.environ | {"QUEUE_ADDR": f"{name}:{server.port}", "QUEUE_ACCESS_TOKEN": server.token}
        worker = subprocess.Popen([sys.executable, tmp_path / "tasks.py"], env=environment)
        try:
            client = quorate.Client(server.address, access_token=server.token)
            assert [client.add({}, type="breaks").wait(30).state for _ in range(2)] == ["completed"] * 2
        finally:
            worker.terminate()
            worker.wait(30)


def test_a_failover_does_not_wait_for_the_token_file(scripted, tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", "")
    first, second = scripted(), scripted()
    (file := tmp_path / "token").write_text(AUTHORITY.token)
    with quorate.Client([first.address, second.address], access_token_file=file) as client:
        [job] = client.claim()
        until(lambda: has_got(first, "/work/heartbeat"))
        # Opening a pipe without a writer hangs, like opening a file on a hung mount.
        file.unlink()
        os.mkfifo(file)
        first.is_down = True
        job.progress("moved")
        until(lambda: has_got(second, "/work/heartbeat", b"moved"))
        job.complete()
    with suppress(OSError):
        os.close(os.open(file, os.O_WRONLY | os.O_NONBLOCK))


@pytest.mark.parametrize("is_of_system", [False, True])
def test_a_failover_reads_no_ca_file(scripted, tmp_path, monkeypatch, is_of_system):
    first, second = scripted(), scripted()
    monkeypatch.setenv("SSL_CERT_FILE", str(file := AUTHORITY.file(tmp_path)))
    given = {"access_token": AUTHORITY.token, "ca_file": "system" if is_of_system else file}
    with quorate.Client([first.address, second.address], **given) as client:
        client.count()
        file.unlink()
        first.is_down = True
        assert client.count() == 7


def full_pipe():
    """Return both ends of a pipe that blocks the next write."""
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    with suppress(BlockingIOError):
        while True:
            os.write(writer, b"\n" * 4096)
    os.set_blocking(writer, True)
    return os.fdopen(reader, "rb"), os.fdopen(writer, "wb", buffering=0)


def test_heartbeats_wait_neither_for_the_event_pipe_nor_for_the_gossip(scripted, monkeypatch):
    server, has_ended, (reader, writer) = scripted(), threading.Event(), full_pipe()
    monkeypatch.setattr(_heartbeat, "_gossip", lambda *_: has_ended.wait())
    access = ConnectionSettings([server.address], AccessToken(AUTHORITY.token), TrustStore.of(None))
    heartbeater = _heartbeat.Heartbeater(access, "w", writer, SharedRunStates.create(), os.getpid())
    (running := threading.Thread(target=heartbeater.run, daemon=True)).start()
    with reader:
        try:
            for command in ({"hold": [["a", 1, 60, _heartbeat.monotonic()]]}, {"flush": True}, {"progress": [1, "later"]}):
                heartbeater.submit(command)
            until(lambda: has_got(server, "/work/heartbeat", b"later") and has_got(server, "/work/heartbeat", b"wait_ms"))
        finally:
            has_ended.set()
            heartbeater.submit({"drop": [1]})
            heartbeater.submit(None)
    running.join(30)


def test_the_heartbeat_process_does_not_wait_for_stderr():
    reader, writer = full_pipe()
    program = "from quorate import _heartbeat as it; it._STDERR_TIMEOUT = 0.01; it._print('overdue')"
    with reader, writer:
        subprocess.run([sys.executable, "-c", program], stderr=writer, check=True, timeout=30)


def test_a_wait_says_once_that_its_job_is_a_dead_letter(client, caplog, monkeypatch):
    monkeypatch.setattr("quorate.aio._SLICE_MIN", 0.05)
    monkeypatch.setattr("quorate.aio._SLICE_MAX", 0.05)
    client.set_queue("mail", dead_letters_to="dead")
    job = client.add(queue="mail", max_attempts=1)
    with ThreadPoolExecutor() as pool:
        result = pool.submit(job.result, 30)
        client.claim("mail")[0].fail("no")
        until(lambda: caplog.messages)
        until(lambda: client.claim("dead"))[0].complete("rescued")
        assert result.result() == "rescued"
    [warning] = caplog.messages
    assert warning.startswith(f"job {job.id} failed in queue mail and moved to the dead-letter queue dead: still waiting")
