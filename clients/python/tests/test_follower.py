"""The client at a follower of three servers, which forwards its calls to the leader."""

import asyncio
import time
from concurrent import futures
from contextlib import closing, suppress
from http.client import HTTPConnection

import pytest
from servers import three_servers, until
from test_queue import running

import quorate

#: Much shorter than the wait of a claim, in seconds.
PROMPTLY = 10


def get(port, path):
    with closing(HTTPConnection("127.0.0.1", port, timeout=20)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status == 200 and response.read().decode()


@pytest.fixture(scope="module")
def ports(tmp_path_factory):
    """The ports of an open cluster, the leader's first. Its slow timers keep that leader on a busy machine."""
    options = ["--timing", "wide", "--lifeline", "false"]
    with three_servers(tmp_path_factory.mktemp("cluster"), *options, is_closed=False) as cluster:
        leader_port = cluster.ports[until(cluster.leader)]
        yield sorted(cluster.ports.values(), key=lambda port: port != leader_port)


def until_claims_wait(ports, count):
    until(lambda: f"\nqueue_claims_parked {count}\n" in get(ports[0], "/metrics"))


@pytest.fixture
def client(ports, monkeypatch):
    monkeypatch.setenv("QUEUE_ADDR", f"http://127.0.0.1:{ports[1]}")
    monkeypatch.delenv("QUEUE_ACCESS_TOKEN")
    until_claims_wait(ports, 0)
    with quorate.Client() as client:
        yield client


def test_a_waiting_claim_gets_a_job_that_is_extended_and_completed(client, ports):
    with futures.ThreadPoolExecutor() as pool:
        waiting = pool.submit(client.claim, "waiting", wait=30)
        until_claims_wait(ports, 1)
        added = client.add(1, queue="waiting")
        [job] = waiting.result(PROMPTLY)
    # Heartbeats carry the progress.
    job.progress("half")
    until(lambda: client.get(job.id).raw.get("progress") == "half")
    job.complete(2)
    assert added.result(timeout=PROMPTLY) == 2


def test_an_abandoned_claim_takes_no_job(client, ports):
    async def abandon():
        async with quorate.AsyncClient() as other:
            waiting = asyncio.create_task(other.claim("abandoned", wait=30))
            await asyncio.to_thread(until_claims_wait, ports, 1)
            waiting.cancel()
            with suppress(asyncio.CancelledError):
                await waiting

    asyncio.run(abandon())
    until_claims_wait(ports, 0)
    client.add(1, queue="abandoned")
    [job] = client.claim("abandoned")
    assert job.attempt == 1
    job.complete()


@pytest.mark.parametrize("wait", [0, 30])
def test_a_repeated_claim_does_not_leave_the_first_call_hanging(client, ports, wait):
    queue = f"repeated-{wait}"

    def claim(seconds, worker="w"):
        body = {"node_id": worker, "request_id": queue, "queues": [queue], "max": 1, "wait_ms": seconds * 1000}
        with quorate.Client(timeout=60) as own:
            return [(it["work_id"], it["token"]) for it in own.call("POST", "/work/claim_batch", body)["items"]]

    with futures.ThreadPoolExecutor() as pool:
        first = pool.submit(claim, 30)
        until_claims_wait(ports, 1)
        repeat = pool.submit(claim, wait)
        # Nothing shows that a waiting repeat has arrived, so it gets a second before the jobs come.
        futures.wait([first, repeat], 1 if wait else PROMPTLY, futures.FIRST_COMPLETED)
        added = client.add_all([1, 2], queue=queue)
        responses = [it.result(PROMPTLY) for it in (first, repeat)]
    granted = claim(0)
    assert all(it in ([], granted) for it in responses)
    assert sorted(it[0] for it in granted + claim(0, "other")) == sorted(it.id for it in added)


# The heartbeat process repeats the waiting claim of a worker whose event loop is blocked.
@pytest.mark.usefixtures("client")
def test_a_worker_takes_the_next_job_after_a_task_blocked_its_loop(ports):
    app = quorate.App()

    @app.task(queue="blocking")
    async def block(seconds: float) -> None:
        if seconds:
            await asyncio.to_thread(until_claims_wait, ports, 1)
            time.sleep(seconds)  # noqa: ASYNC251

    with running(app.worker(concurrency=4)):
        block.add(1.5).result(timeout=30)
        block.add(0).result(timeout=PROMPTLY)
