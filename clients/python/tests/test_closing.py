"""A proxy that closes each connection after one answer."""

import json
import queue
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.request import urlopen

import pytest

import quorate
from pytest_quorate import free_ports


class Closing(BaseHTTPRequestHandler):
    """Passes a call on, and closes the connection in the way of its server."""

    protocol_version = "HTTP/1.1"

    def handle(self):
        # A client that ends doesn't wait for its answer.
        with suppress(OSError):
            super().handle()

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        with urlopen(self.server.behind + self.path, body, timeout=30) as answer:
            said = answer.read()
        self.send_response(answer.status)
        if self.server.way == "says so":
            self.send_header("Connection", "close")
        if self.server.way != "ends the body":
            self.send_header("Content-Length", str(len(said)))
        self.end_headers()
        self.wfile.write(said)
        self.close_connection = True
        self.server.passed.put((self.path, json.loads(body)))

    def log_message(self, *words):
        pass


@pytest.fixture(params=["says so", "says nothing", "ends the body"])
def proxy(request, server):
    with ThreadingHTTPServer(("127.0.0.1", free_ports()[0]), Closing) as proxy:
        proxy.behind, proxy.way, proxy.passed = server.address, request.param, queue.Queue()
        threading.Thread(target=proxy.serve_forever, args=[0.01]).start()
        yield proxy
        proxy.shutdown()


def passed(proxy, wanted):
    """Wait for the next call to which `wanted` applies."""
    while not wanted(*proxy.passed.get(timeout=10)):
        pass


def test_a_job_is_kept_and_given_back(client, proxy, capfd):
    name = "closing-" + proxy.way.replace(" ", "-")
    job = client.add(1, queue=name, lease=8, max_attempts=1)
    with quorate.Client(f"127.0.0.1:{proxy.server_port}") as worker:
        (held,) = worker.claim(name)
        for _ in range(2):
            passed(proxy, lambda _, body: "wait_ms" in body and "items" in body)
        held.progress(1)
        passed(proxy, lambda path, body: path == "/work/heartbeat" and "wait_ms" not in body)
    # This call is made only once, and finds its connection closed.
    with pytest.raises(quorate.JobEnded, match="the client was closed"):
        job.result(timeout=5)
    assert "Traceback" not in capfd.readouterr().err
