"""A proxy that closes each connection after one response."""

import json
import queue
import ssl
from urllib.request import Request, urlopen

import pytest
from servers import AUTHORITY, ScriptedHandler, ScriptedServer

import quorate


class ClosingHandler(ScriptedHandler):
    """Passes a call on, and closes the connection in the way of its server."""

    def answer(self, body):
        self.close_connection = True
        if self.command == "GET":
            return  # Where the program `queue` is installed, it asks how to gossip for the worker.
        request = Request(self.server.behind + self.path, body, {"Authorization": self.headers["Authorization"]})
        with urlopen(request, timeout=30, context=self.server.trust) as answer:
            said = answer.read()
        self.send_response(answer.status)
        if self.server.way == "says so":
            self.send_header("Connection", "close")
        if self.server.way != "ends the body":
            self.send_header("Content-Length", str(len(said)))
        self.end_headers()
        self.wfile.write(said)
        self.server.passed.put((self.path, json.loads(body)))


@pytest.fixture(params=["says so", "says nothing", "ends the body"])
def proxy(request, server):
    with ScriptedServer(ClosingHandler) as proxy:
        proxy.behind, proxy.trust = f"https://127.0.0.1:{server.port}", ssl.create_default_context(cafile=server.authority)
        proxy.way, proxy.passed = request.param, queue.Queue()
        yield proxy


def passed(proxy, wanted):
    """Wait for the next call to which `wanted` applies."""
    while not wanted(*proxy.passed.get(timeout=30)):
        pass


def test_a_job_is_kept_and_given_back(client, proxy, capfd, tmp_path):
    name = "closing-" + proxy.way.replace(" ", "-")
    job = client.add(1, queue=name, lease=8, max_attempts=1)
    with quorate.Client(proxy.address, ca_file=AUTHORITY.file(tmp_path)) as worker:
        (held,) = worker.claim(name)
        for _ in range(2):
            passed(proxy, lambda _, body: "wait_ms" in body and "items" in body)
        held.progress(1)
        passed(proxy, lambda path, body: path == "/work/heartbeat" and "wait_ms" not in body)
    # This call is made only once, and finds its connection closed.
    with pytest.raises(quorate.JobEnded, match="the client was closed"):
        job.result(timeout=30)
    assert "Traceback" not in capfd.readouterr().err
