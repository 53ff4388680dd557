"""The pipeline of `examples/documents`, against a real server."""

import importlib
import sys
from math import inf
from pathlib import Path

import pytest
from servers import until
from test_queue import running

from pytest_quorate import free_ports


@pytest.fixture
def documents(own_server, monkeypatch):  # noqa: ARG001
    """The example, with an app for the test's own server."""
    monkeypatch.syspath_prepend(str(Path(__file__).parents[3] / "examples" / "documents"))
    module = importlib.import_module("documents")
    module.PROVIDER_PORT = free_ports()[0]
    yield module
    module.app.client.close()
    del sys.modules["documents"]


def test_tenants_share_the_quota_fairly_and_one_can_be_erased(documents):
    client = documents.app.client

    class Provider(documents.Provider):
        def time_of(self, key):
            # A loaded machine can delay a call by more than any margin, so a call counts at the time of its claim.
            return client.get(key).raw["attempts"][-1]["claimed_at_ms"] / 1000

    client.pause_queue("pages")
    uploaded = documents.upload()
    with Provider(documents.PROVIDER_PORT) as provider, running(documents.app.worker(concurrency=documents.CONCURRENCY)):
        until(lambda: client.count(queue="pages") == 100, within=60)
        client.resume_queue("pages")
        assert [len(it.result(180)) for it in uploaded] == [43] + [3] * 19

    pages = client.list(queue="pages")
    assert provider.statuses[429] <= 2
    assert len({it.share for it in pages}) == 20
    assert documents.overtaken(pages) == 0

    assert len(client.list(share="tenant-7", archived=True)) == 4
    assert client.discard_all(share="tenant-7", state="completed") == 4
    assert (client.count(share="tenant-7", archived=True), client.count(archived=True)) == (0, 116)


def test_an_outage_costs_at_most_one_call_per_slot_and_no_attempt(documents):
    client = documents.app.client
    documents.OUTAGE_PAUSE = 3600  # The test ends the pause itself.
    pages = [documents.read_page.options(share=f"tenant-{it % 20}", max_attempts=1).add("a page") for it in range(60)]
    worker = documents.app.worker(concurrency=documents.CONCURRENCY)
    with documents.Provider(documents.PROVIDER_PORT, outage=inf) as provider, running(worker):
        until(lambda: client.queue("pages").paused_until and client.count(queue="pages", state="pending") == len(pages))
        provider.outage = 0
        client.resume_queue("pages")
        assert [it.result(60) for it in pages] == ["2 words"] * len(pages)
    assert 1 <= provider.statuses[503] <= documents.CONCURRENCY
