"""The situations that all clients share: `clients/conversations`."""

import json
import threading
import time
from contextlib import ExitStack
from pathlib import Path

import pytest
from servers import AUTHORITY, ScriptedHandler, ScriptedServer

import quorate

CONVERSATIONS = sorted((Path(__file__).parents[2] / "conversations").glob("*.json"))


class ConversationHandler(ScriptedHandler):
    """Does what the steps of its server say."""

    def answer(self, body):
        server = self.server
        if self.path == "/health":
            return self.hang() if server.steps[0].get("hangs") else self.say(200, {"status": "ok"})
        if self.command == "GET":
            # Where the program `queue` is installed, it asks how to gossip for the worker.
            return self.say(404, {"error": "not here", "code": "not_found"})
        asked = json.loads(body)
        with server.lock:
            server.heard.append((self.path, asked))
            step = server.steps[min(server.at, len(server.steps) - 1)]
            server.at += 1
        if step.get("hangs"):
            return self.hang()
        assert self.path == step["path"]
        if step.get("closes"):
            self.close_connection = True
            return None
        says = json.dumps(step["says"]).replace('"?"', json.dumps(asked.get("items", [{}])[0].get("work_id")))
        return self.say(step.get("status", 200), json.loads(says))

    def hang(self):
        self.server.is_over.wait(30)
        self.close_connection = True


@pytest.fixture
def play():
    """Start the servers of a conversation."""

    def start(steps):
        server = ScriptedServer(ConversationHandler)
        server.steps, server.at, server.heard = steps, 0, []
        server.lock, server.is_over = threading.Lock(), threading.Event()
        servers.enter_context(server)
        servers.callback(server.is_over.set)
        return server

    with ExitStack() as servers:
        yield lambda scripts: [start(steps) for steps in scripts]


def do(client, does):
    does = dict(does)
    if does.pop("call") == "add":
        return client.add(does.pop("payload"), **does)
    [job] = client.claim(does["queue"])
    until = time.monotonic() + 10
    while job.lost is None and time.monotonic() < until:
        time.sleep(0.01)
    return job


def place(body, path):
    for key in path.split("."):
        body = body[int(key) if key.isdigit() else key]
    return body


@pytest.mark.parametrize("file", CONVERSATIONS, ids=lambda file: file.stem)
def test_conversation(file, play):
    script = json.loads(file.read_text())
    servers = play(script["servers"])
    addresses = [server.address for server in servers]
    begun = time.monotonic()
    with quorate.Client(addresses, access_token=AUTHORITY.token, timeout=script.get("timeout_ms", 10_000) / 1000) as client:
        if wanted := script.get("fails_with"):
            with pytest.raises(quorate.QuorateError) as caught:
                do(client, script["does"])
            error = caught.value
            if wanted["code"] == "unknown":
                assert isinstance(error, quorate.OutcomeUnknown)
            else:
                assert (error.code, str(error)) == (wanted["code"], wanted["message"])
                assert error.details.get("field") == wanted["field"]
        else:
            came = do(client, script["does"])
            assert {name: getattr(came, name) for name in script["comes_to"]} == script["comes_to"]
    assert (time.monotonic() - begun) * 1000 <= script.get("within_ms", 10_000)
    assert {it for server in servers for it in server.authorizations} == {None, f"Bearer {AUTHORITY.token}"}
    heard = [body for server in servers for _, body in server.heard]
    assert len(heard) == script.get("requests", len(heard))
    if path := script.get("all_have"):
        [same] = {place(body, path) for body in heard}
        assert same


def test_there_are_conversations():
    assert len(CONVERSATIONS) >= 8
