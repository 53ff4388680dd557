"""The client against a real server."""

import asyncio
import copy
import threading
import time
from datetime import UTC, datetime, timedelta

import pytest
from servers import Server, until

import quorate


def nested(depth):
    """Return a list that no server reads: 128 levels are too many."""
    return [nested(depth - 1)] if depth else []


def running(worker):
    """Run a worker beside the test, until the block ends."""

    class Running:
        def __enter__(self):
            self.thread = threading.Thread(target=worker.run)
            self.thread.start()

        def __exit__(self, *_):
            worker.stop()
            self.thread.join(20)
            assert not self.thread.is_alive()

    return Running()


def wait_for_heartbeats(holder, client):
    """Wait until a client's heartbeat process works: on a busy machine, its start takes longer than a short lease."""
    job = client.add(queue="heartbeat", lease=60)
    [held] = holder.claim("heartbeat")
    held.progress("kept")
    until(lambda: client.get(job.id).progress)
    held.complete()


def test_a_job_is_added_done_and_answered(server, client):
    @quorate.worker("mail", client=quorate.AsyncClient(server.address))
    def send(job):
        return {"to": job.payload["to"], "attempt": job.attempt}

    with running(send):
        job = client.add({"to": "ä@example.org 🦀"}, queue="mail", id="first")
        assert job.result(20) == {"to": "ä@example.org 🦀", "attempt": 1}
    assert client.add({"to": "ä@example.org 🦀"}, queue="mail", id="first").is_duplicate
    with pytest.raises(quorate.IdConflict):
        client.add("another", queue="mail", id="first")


def test_options_are_what_they_say(client):
    at = datetime.now(UTC) + timedelta(hours=1)
    client.add(None, id="parent", queue="options", run_at=at)
    options = {"depends_on": ["parent"], "backoff": {"initial": 0.5, "max": timedelta(minutes=1)}}
    client.add([1], id="child", queue="options", lease=timedelta(seconds=90), tags={"a": "b"}, **options)
    parent, child = client.get("parent"), client.get("child")
    assert (parent.state, parent.payload) == ("scheduled", None)
    assert abs(parent.raw["run_at_ms"] - at.timestamp() * 1000) < 2
    assert (child.state, child.raw["lease_ms"], child.tags, child.payload) == ("blocked", 90_000, {"a": "b"}, [1])
    assert client.get("nobody") is None
    with pytest.raises(TypeError, match="priorty"):
        client.add(1, priorty=2)
    client.cancel("child")
    with pytest.raises(quorate.JobEnded, match="cancelled"):
        quorate.client.Added(quorate.AsyncAdded(client._client, "child")).result(5)


def test_what_a_function_raises_decides(server):
    @quorate.worker("raises", client=quorate.AsyncClient(server.address))
    def work(job):
        if job.payload == "refuse":
            raise quorate.Refuse("no such address")
        if job.attempt == 1:
            raise quorate.Retry("busy", after=0.01)
        if job.payload == "no JSON":
            return object()
        return job.attempt

    with running(work):
        assert work.add("retry").result(20) == 2
        refused = work.add("refuse").wait(20)
        assert (refused.state, refused.error, refused.attempt) == ("failed", "no such address", 1)
        done = work.add("no JSON").wait(20)
        assert (done.state, "isn't JSON" in done.result_omitted) == ("completed", True)
        assert copy.deepcopy(done) == done and "result_omitted" in repr(done)
        with pytest.raises(quorate.ResultOmitted, match="isn't JSON"):
            _ = done.result


# Situation: a function holds the interpreter for longer than its lease lasts. Claim: it keeps the job.
def test_a_lease_is_kept_while_a_function_computes(server, client):
    @quorate.worker("computes", client=quorate.AsyncClient(server.address))
    def compute(job):
        # The whole heartbeat is refused for it.
        job.progress(nested(200))
        end = time.monotonic() + job.payload
        while time.monotonic() < end:
            sum(range(10_000))
        return job.attempt

    with running(compute):
        wait_for_heartbeats(compute._adder, client)
        assert compute.add(4.5, lease=3).result(20) == 1


def test_a_cancelled_job_ends_its_task(server, client):
    begun = threading.Event()
    ended = []

    @quorate.worker("cancels", client=quorate.AsyncClient(server.address))
    async def wait(job):
        begun.set()
        try:
            await asyncio.sleep(60)
        except asyncio.CancelledError:
            ended.append(job.lost)
            raise

    with running(wait):
        job = wait.add(lease=600)
        assert begun.wait(20)
        client.cancel(job.id)
        # Without a call that waits for news, the next heartbeat would come after minutes.
        assert job.wait(15).state == "cancelled"
        until(lambda: ended, within=15)
    assert ended == ["cancel_requested"]


def test_a_plain_loop_completes_what_it_leaves(client):
    client.add_all(["a", "b", "c"], queue="loop")
    seen = []
    for job in client.jobs("loop"):
        seen.append(job)
        if job.payload == "b":
            job.complete("by hand", then=[{"payload": "after", "queue": "next"}])
        if job.payload == "c":
            break
    del job
    first, second, third = (client.get(job.id) for job in seen)
    assert (first.state, second.state, second.result) == ("completed", "completed", "by hand")
    assert [job.payload for job in client.claim("next")] == ["after"]
    assert third.state in ("pending", "claimed")


def test_a_job_backs_off_after_a_loop_has_left_it_twice(client):
    added = client.add("a", queue="left", backoff={"initial": 3600, "max": 3600})
    for _ in range(2):
        jobs = client.jobs("left")
        next(jobs)
        jobs.close()
    until(lambda: client.get(added.id).state == "scheduled")


def test_asyncio_shares_requests(server):
    async def run():
        async with quorate.AsyncClient(server.address) as client:
            jobs = await asyncio.gather(*(client.add(n, queue="many") for n in range(300)))
            claimed = await client.claim("many", max=300, wait=5)
            await asyncio.gather(*(job.complete(job.payload * 2) for job in claimed))
            return [job.result for job in await client.wait_all(jobs)]

    assert asyncio.run(run()) == [n * 2 for n in range(300)]


# Situation: one of the jobs that go out together cannot be read by any server. Claim: its caller alone gets an error.
def test_a_bad_job_spoils_no_other(server):
    async def run():
        async with quorate.AsyncClient(server.address) as client:
            payloads = [1, nested(200), *range(20)]
            return await asyncio.gather(*(client.add(it, queue="spoilt") for it in payloads), return_exceptions=True)

    failed = [isinstance(outcome, quorate.InvalidArgument) for outcome in asyncio.run(run())]
    assert failed == [False, True, *[False] * 20]
    with pytest.raises(ValueError, match="JSON compliant"), quorate.Client(server.address) as client:
        client.add(float("nan"))


# Situation: the only server dies while jobs are added, and comes back. Claim: no call fails.
def test_a_restart_is_a_slow_call(tmp_path):
    with Server(tmp_path) as server, quorate.Client(server.address, access_token=server.token) as client:
        adding = threading.Thread(target=lambda: added.extend(client.add(n) for n in range(300)))
        added = []
        adding.start()
        while len(added) < 1 and adding.is_alive():
            time.sleep(0.001)
        server.kill()
        server.start()
        adding.join(300)
        assert client.call("GET", "/work/status")["total_items"] == 300
