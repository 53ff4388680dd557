"""Releases say why a job was requeued, and whether its function was called."""

import asyncio
import sys
import threading
import tomllib
from pathlib import Path

import pytest
from servers import until
from test_next import Handler, made, serve  # noqa: F401
from test_queue import running

import quorate

WORKER = sys.modules["quorate.worker"]


@pytest.fixture
def prefetch(monkeypatch):
    """Have workers prefetch from their first claim on, however slow the machine is."""
    monkeypatch.setattr(WORKER, "_START_TIMEOUT", 60)
    monkeypatch.setattr(WORKER._WorkerRun, "_free_capacity", lambda run: 10 - len(run._ready) - len(run._under_way))


def test_only_an_unstarted_release_refunds_the_rate(server, client):
    client.call("PUT", "/queues/refund", {"share_rate": 1, "share_rate_period_ms": 3_600_000})
    added = client.add(queue="refund", share="a")
    client.claim("refund")[0].release(reason="no connection", unstarted=True)
    client.claim("refund")[0].release(reason=f"429 for {server.token}")
    assert client.claim("refund") == []
    first, second = client.get(added.id).attempts
    assert first == quorate.Attempt(1, "released", reason="no connection")
    assert second.reason.startswith("429 for ")
    assert server.token not in second.reason
    client.cancel(added.id)


@pytest.mark.usefixtures("prefetch")
@pytest.mark.parametrize("how", ["stop", "give_up"])
def test_a_stopping_worker_marks_only_waiting_jobs_as_unstarted(serve, how):  # noqa: F811
    server = serve(range(10))

    async def work(_):
        worker.stop()
        getattr(*worker._runs, how)()
        await asyncio.sleep(60)

    with running(worker := made(work, server, drain=0.1)):
        until(lambda: len({it["token"] for it in server.calls("/work/release")}) == 10)
    releases = {(it["token"], it["unstarted"], it["reason"]) for it in server.calls("/work/release")}
    assert releases == {(token, token > 1, "the worker was stopping") for token in range(1, 11)}


@pytest.mark.usefixtures("prefetch")
def test_jobs_behind_a_slow_job_use_no_rate(server, client, monkeypatch):
    monkeypatch.setattr(WORKER, "_START_TIMEOUT", 0.4)
    client.call("PUT", "/queues/behind", {"share_rate": 3, "share_rate_period_ms": 3_600_000})
    jobs = client.add_all(range(3), queue="behind", share="a")

    def work(_):
        until(lambda: any(it.reason == "the worker was busy" for job in jobs for it in client.get(job.id).attempts))

    with running(quorate.Worker(work, "behind", client=quorate.AsyncClient(server.address))):
        assert [job.wait(30).state for job in jobs] == ["completed"] * 3


# Situation: a function pauses its share and keeps running, while another slot becomes free.
@pytest.mark.usefixtures("prefetch")
def test_a_pause_requeues_only_the_prefetched_jobs_of_its_share(server, client):
    busy, calm = (client.add_all(range(4), queue="one-share", share=share) for share in ("busy", "calm"))
    begun, paused = [], threading.Event()

    def work(job):
        begun.append(job.share)
        if job.share == "busy":
            job.release(pause_share=600, reason="429")
            paused.set()
            client.wait_all(calm)
        paused.wait(20)

    with running(quorate.Worker(work, "one-share", concurrency=2, client=quorate.AsyncClient(server.address))):
        assert [len(job.wait(20).attempts) for job in calm] == [1] * 4
    assert begun.count("busy") == 1
    assert [it.reason for job in busy for it in client.get(job.id).attempts] == ["429"] + ["a share was paused"] * 3
    client.cancel_all(queue="one-share")


def test_calls_and_heartbeats_name_the_version_of_the_package(serve, monkeypatch):  # noqa: F811
    agents, answer = {}, Handler.answer

    def record(handler, body):
        agents[handler.path] = handler.headers["User-Agent"]
        return answer(handler, body)

    monkeypatch.setattr(Handler, "answer", record)
    with quorate.Client(serve([1]).address) as client, client.claim()[0]:
        until(lambda: "/work/heartbeat" in agents)
    version = tomllib.loads((Path(__file__).parents[1] / "pyproject.toml").read_text())["project"]["version"]
    assert agents["/work/claim_batch"] == agents["/work/heartbeat"] == f"quorate-python/{version}", "update _version.py"
