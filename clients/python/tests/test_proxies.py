"""Proxies and balancers before a server."""

import asyncio
import http.server
import itertools
import select
import socket
import socketserver
import threading
import time
from contextlib import suppress

import pytest
from servers import AUTHORITY, ScriptedHandler, ScriptedServer, Server, nginx, until
from test_queue import running

import quorate
from pytest_quorate import free_ports


class PassthroughHandler(socketserver.BaseRequestHandler):
    """Passes TLS through if it is for the name of a cluster's servers, as a balancer does that chooses by SNI."""

    def handle(self):
        with suppress(OSError):
            hello = self.request.recv(1 << 16)
            if not hello.startswith(b"\x16") or b".quorate.internal" not in hello:
                self.server.refused.append(hello)
                return
            if self.server.drops:
                self.server.drops -= 1
                return
            with socket.create_connection(("127.0.0.1", self.server.behind)) as behind:
                behind.sendall(hello)
                other = {self.request: behind, behind: self.request}
                while (ready := select.select(list(other), [], [], 60)[0]) and (data := ready[0].recv(1 << 16)):
                    other[ready[0]].sendall(data)


@pytest.fixture
def passthrough(server):
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), PassthroughHandler) as balancer:
        balancer.daemon_threads, balancer.behind, balancer.refused, balancer.drops = True, server.port, [], 0
        balancer.address = f"127.0.0.1:{balancer.server_address[1]}"
        threading.Thread(target=balancer.serve_forever, args=[0.01]).start()
        yield balancer
        balancer.shutdown()


@pytest.mark.parametrize("scheme", ["", "https://"])
def test_a_balancer_may_pass_only_tls(passthrough, client, scheme):
    address = scheme + passthrough.address

    def work(job):
        job.progress("begun")
        return until(lambda: client.get(job.id).progress)

    with running(quorate.Worker(work, "passed", client=quorate.AsyncClient(address))), quorate.Client(address) as through:
        assert through.add(queue="passed").result(20) == "begun"
    assert passthrough.refused == []


# Situation: a balancer accepts connections and ends them, because its server restarts. Claim: that is a slow call.
def test_a_handshake_that_is_cut_is_tried_again(passthrough):
    passthrough.drops = 3
    assert quorate.Client(passthrough.address, patience=0).count(queue="none") == 0
    passthrough.drops = 3
    assert asyncio.run(quorate.AsyncClient(passthrough.address, patience=0).count(queue="none")) == 0
    passthrough.drops = 1000
    with pytest.raises(quorate.Unreachable, match="TLS handshake"):
        quorate.Client(passthrough.address, timeout=0.1).count()


# Situation: the first server hangs, so that only its kernel accepts connections. Claim: the second gets the call in time.
def test_a_handshake_that_hangs_is_left_for_another_server(server):
    with socket.create_server(("127.0.0.1", 0)) as hangs:
        addresses = [f"127.0.0.1:{hangs.getsockname()[1]}", server.address]
        assert quorate.Client(addresses, timeout=4.5, patience=0).count(queue="none") == 0


# Situation: a distant server needs 200 ms to accept a connection, and hangs. Claim: it gets one longer handshake.
@pytest.mark.parametrize("io", [quorate._io.BlockingIO, quorate._io.EventLoopIO])
def test_a_slow_connect_lengthens_the_timeout_of_the_handshake(monkeypatch, io):
    async def connect(seconds):
        monkeypatch.setattr(quorate._io, "monotonic", itertools.count(0, seconds).__next__)
        address = quorate._resolver.Address(socket.AF_INET, silent.getsockname())
        begun = time.monotonic()
        with pytest.raises(quorate._io.HandshakeError):
            await io().connect(address, 20, quorate._io.TlsOptions(quorate._pins.unverified(), "localhost", 0.01))
        return time.monotonic() - begun

    with socket.create_server(("127.0.0.1", 0)) as silent:
        assert asyncio.run(connect(0.2)) >= 0.6
        silent.accept()[0].close()
        assert not select.select([silent], [], [], 0)[0]


# Situation: many tasks wait for their turn to connect to a server that hangs. Claim: they leave it with the first of them.
def test_tasks_leave_a_server_that_hangs_together(server, monkeypatch):
    async def count(client):
        return await asyncio.gather(*(client.count(queue="none") for _ in range(20)))

    monkeypatch.setattr(quorate._servers, "_CONNECTS_MAX", 1)
    with socket.create_server(("127.0.0.1", 0)) as hangs:
        client = quorate.AsyncClient([f"127.0.0.1:{hangs.getsockname()[1]}", server.address], timeout=15)
        assert asyncio.run(count(client)) == [0] * 20


# Situation: a claim is cancelled just as its handshake ends, and connects again to requeue what it may have got.
# Claim: it ends as cancelled, and the second connection isn't mistaken for the first.
def test_a_claim_may_be_cancelled_during_its_handshake(server, monkeypatch):
    async def cancel():
        made = quorate._io._EventLoopConnection.connection_made
        claim = asyncio.create_task(quorate.AsyncClient(server.address, ca_file=server.authority).claim("none", wait=20))

        def cancel_once(*given):
            made(*given)
            return claim.cancelling() or claim.cancel()

        monkeypatch.setattr(quorate._io._EventLoopConnection, "connection_made", cancel_once)
        await claim

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(cancel())


# Situation: nginx ends HTTPS, has the server below a path, and closes every connection. The server restarts while a job runs,
# which then goes on for longer than its lease. Claim: the job runs once, and the worker takes the next.
def test_a_worker_behind_nginx_keeps_its_job_through_a_restart(tmp_path):
    # The lease is longer than a restart on a busy machine.
    lease, runs, ends = 6, [], threading.Event()

    def work(job):
        runs.append(job.payload)
        job.progress("begun")
        assert ends.wait(60)
        return job.lost

    with Server(tmp_path) as server, nginx(tmp_path, server) as address:
        given = {"addresses": f"{address}/queue/", "access_token": server.token, "ca_file": AUTHORITY.file(tmp_path)}
        with running(quorate.Worker(work, client=quorate.AsyncClient(**given))), quorate.Client(**given) as client:
            try:
                job = client.add("long", lease=lease, max_attempts=1)
                until(lambda: client.get(job.id).progress)
                server.kill()
                server.start()
                outlasted = time.monotonic() + lease + 0.5
                while time.monotonic() < outlasted:
                    with pytest.raises(TimeoutError):
                        job.wait(0.5)
            finally:
                ends.set()
            assert job.result(20) is None
            assert client.add("next").result(20) is None
    assert runs == ["long", "next"]


def test_what_to_set_behind_nginx_is_named(server, tmp_path):
    with nginx(tmp_path, server) as address:
        for path in ("", "/queue", "/other"):
            with pytest.raises(quorate.Unreachable, match=r"If a proxy terminates TLS there, set ca_file \(QUEUE_CA_FILE\)"):
                quorate.Client(address + path).get("a")
        trusted = AUTHORITY.file(tmp_path)
        assert quorate.Client(f"{address}/queue", ca_file=trusted).get("a") is None
        # Neither says that there is no such job.
        with pytest.raises(quorate.ApiError, match="A proxy must remove the prefix /kept"):
            quorate.Client(f"{address}/kept", ca_file=trusted).get("a")
        with pytest.raises(quorate.ApiError, match=r"status 404 .* is this a Quorate server"):
            quorate.Client(address, ca_file=trusted).get("a")


def test_a_redirect_is_named():
    class RedirectingHandler(ScriptedHandler):
        def answer(self, _):
            self.say(308, "", "Location: https://localhost/elsewhere\r\n")

    with (
        ScriptedServer(RedirectingHandler) as scripted,
        pytest.raises(quorate.ApiError, match="redirect to 'https://localhost/elsewhere'"),
    ):
        quorate.Client(scripted.address, access_token=AUTHORITY.token).add(1)


def test_a_distant_server_is_not_taken_for_a_hung_one(monkeypatch):
    class Distant(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            paths.append(self.path)
            time.sleep(0.6)
            self.wfile.write(b'HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 11\r\n\r\n{"count":3}')

    paths, connect = [], quorate._io.BlockingIO.connect
    monkeypatch.setattr(quorate._io.BlockingIO, "connect", lambda *it: time.sleep(0.9) or connect(*it))
    for name in ("QUEUE_ACCESS_TOKEN", "QUEUE_ACCESS_TOKEN_FILE"):
        monkeypatch.delenv(name, raising=False)
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Distant) as distant:
        threading.Thread(target=distant.serve_forever, args=[0.01], daemon=True).start()
        assert quorate.Client([f"127.0.0.1:{distant.server_port}", f"127.0.0.1:{free_ports()[0]}"], timeout=20).count() == 3
        distant.shutdown()
    assert len([it for it in paths if it != "/health"]) == 1
