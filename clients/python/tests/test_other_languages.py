"""Programs in Go and Rust beside this client, and a client that is generated from `docs/openapi.json`."""

import importlib
import json
import os
import shutil
import ssl
import subprocess
import sys
from pathlib import Path

import pytest
from outbox_fixtures import *  # noqa: F403
from outbox_fixtures import column, drained
from servers import program

ROOT = Path(__file__).parents[3]
DRIVER = Path("/usr/share/gocode/src/github.com/lib/pq")
needs_go = pytest.mark.skipif(not shutil.which("go"), reason="Go is not installed")


def built(source, folder, **modules):
    """Build a Go program in a module of its own."""
    shutil.copy(source, folder)
    replaced = [
        f"-replace={name}={path}" for name, path in ({"quorate.invalid/quorate": ROOT / "clients/go"} | modules).items()
    ]
    for words in (["mod", "init", "program"], ["mod", "edit", *replaced], ["mod", "tidy"], ["build"]):
        subprocess.run(["go", *words], cwd=folder, env=os.environ | {"GOPROXY": "off"}, check=True, timeout=300)
    return folder / "program"


@needs_go
def test_a_python_workflow_calls_children_in_go_and_rust(start, tmp_path, monkeypatch):
    monkeypatch.chdir(ROOT / "examples/polyglot")
    start(built("count.go", tmp_path))
    start(Path(program()).parent / "examples/polyglot-checksum")
    start(sys.executable, "-m", "quorate", "worker", "polyglot:app")
    printed = subprocess.check_output([sys.executable, "polyglot.py", "to be", "or not to be"], text=True, timeout=60)
    assert f"# {printed}" in Path("README.md").read_text()


@needs_go
@pytest.mark.skipif(not DRIVER.exists(), reason="lib/pq is not installed (Debian: apt-get install golang-github-lib-pq-dev)")
def test_go_enqueues_only_what_its_transaction_commits(postgres, database, start, client, tmp_path):
    command = built(Path(__file__).with_name("outbox.go"), tmp_path, **{"github.com/lib/pq": DRIVER})
    text = 'it\'s a \\ "quote" <é😀>'
    ids = subprocess.check_output([command, f"{postgres.url}?sslmode=disable", text], text=True, timeout=60).split()
    assert len(ids) == 3
    assert column(database, "id") == ids[1:]
    start()
    drained(database)
    jobs = [client.get(it) for it in ids[1:]]
    assert [(it.type, it.payload, it.priority) for it in jobs] == [("welcome", {"text": text}, 80)] * 2
    assert client.count(queue="from-go") == 2


def test_a_generated_client_runs_a_job(server, tmp_path, monkeypatch):
    options = ["--path", ROOT / "docs/openapi.json", "--meta", "none", "--output-path", tmp_path / "generated"]
    (config := tmp_path / "config.json").write_text(json.dumps({"post_hooks": []}))
    subprocess.run([sys.executable, "-m", "openapi_python_client", "generate", *options, "--config", config], check=True)
    monkeypatch.syspath_prepend(tmp_path)
    generated, models = importlib.import_module("generated"), importlib.import_module("generated.models")
    trust = ssl.create_default_context(cafile=server.authority)
    address = server.address.replace("http:", "https:")
    with generated.AuthenticatedClient(address, server.token, verify_ssl=trust, httpx_args={"trust_env": False}) as client:

        def call(route, *arguments, **fields):
            return importlib.import_module(f"generated.api.{route}").sync(*arguments, client=client, **fields)

        added = call("jobs.post_work_add", body=models.AddRequest(queue="generated", payload={"n": 1}, run_max_ms=2**32))
        work = call("leases.post_work_claim", body=models.ClaimRequest(node_id="w", queues=["generated"])).work
        assert (work.work_id, work.payload, work.run_max_ms) == (added.work_id, {"n": 1}, 2**32)
        lease = {"work_id": work.work_id, "token": work.token}
        assert call("steps.post_work_save", body=models.SaveRequest(**lease, step="first", value=2)).value == 2
        call("leases.post_work_complete", body=models.CompleteRequest(**lease, result=3))
        job = call("jobs.get_work_get_work_id", work.work_id)
        assert (job.state, job.result) == ("completed", 3)
        assert call("jobs.post_work_retry", body=models.RetryRequest(work_id="unknown", fresh=True)).code == "not_found"
