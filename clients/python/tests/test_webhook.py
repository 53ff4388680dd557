"""`docs/webhooks.md`: its receiver verifies the requests of `queue worker --post` with the package `standardwebhooks`."""

import base64
import os
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest
from servers import listens, program, until

import quorate
from pytest_quorate import free_ports

REPOSITORY = Path(__file__).parents[3]
EXAMPLE = REPOSITORY / "examples/webhook"


@contextmanager
def running(*words, **variables):
    with subprocess.Popen(words, env=os.environ | variables) as process:
        try:
            yield
        finally:
            process.kill()


def test_the_page_shows_the_receiver():
    assert f"```python\n{(EXAMPLE / 'receiver.py').read_text()}```" in (REPOSITORY / "docs/webhooks.md").read_text()


def test_the_receiver_accepts_only_jobs_that_its_secret_has_signed(server, client, tmp_path):
    old, new = (f"whsec_{base64.b64encode(os.urandom(32)).decode()}\n" for _ in range(2))
    for name, text in {"old": old, "new": new, "both": new + old}.items():
        (tmp_path / name).write_text(text)
    port, _ = free_ports()

    def worker(secrets):
        post = ["--post", f"http://127.0.0.1:{port}/jobs", "--post-secret-file", tmp_path / secrets]
        return running(program(), "worker", f"webhook-{secrets}", "--no-gossip", *post, QUEUE_ADDR=server.address)

    receiver = [sys.executable, "-m", "uvicorn", "receiver:app", "--app-dir", EXAMPLE, "--port", str(port)]
    with running(*receiver, WEBHOOK_SECRET_FILE=str(tmp_path / "old")):
        until(lambda: listens(port), 60)
        with worker("both"), worker("new"):
            mail = {"to": "zoë@example.org", "text": "\0😀" * 50_000}
            assert client.add(mail, queue="webhook-both", id="webhook.1").result(30) == {"sent": "zoë@example.org"}
            with pytest.raises(quorate.JobEnded, match="HTTP 422"):
                client.add({"to": "nobody"}, queue="webhook-both").result(30)
            client.add(mail, queue="webhook-new", id="webhook.2")
            why = [program(), "why", "webhook.2", "--addr", server.address]
            until(lambda: "HTTP 401" in subprocess.check_output(why, text=True), 30)
