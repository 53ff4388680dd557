"""Jobs that pause their shares or queues."""

from contextlib import suppress
from datetime import timedelta

import pytest
from servers import until
from test_queue import running

import quorate


def release(job):
    job.release(pause_share=600)


def fail(job):
    job.fail("429", retry_in=0, pause_share=timedelta(minutes=10))


def retry(job):
    with suppress(quorate.Retry), job:
        raise quorate.Retry("429", after=0, pause_share=600)


@pytest.mark.parametrize(("end", "attempts"), [(release, 0), (fail, 1), (retry, 1)])
def test_a_pause_holds_up_only_its_share(client, end, attempts):
    queue = f"pause-{end.__name__}"
    first, second, other = (client.add(queue=queue, share=share) for share in "aab")
    [job] = client.claim(queue)
    end(job)
    assert [it.id for it in client.claim(queue, max=3)] == [other.id]
    assert client.get(first.id).attempt == attempts
    assert any("share a is paused" in why for why in client.why(second.id))
    client.cancel_all(queue=queue)


# Situation: a worker has prefetched short jobs, and the first of them pauses their share. Claim: the others don't begin.
@pytest.mark.parametrize("how", ["raises", "releases"])
def test_jobs_that_were_claimed_ahead_wait_too(server, client, how):
    queue, begun = f"pause-{how}", []

    async def work(job):
        if job.payload == "busy":
            begun.append(job.id)
            if how == "raises":
                raise quorate.Retry("429", pause_share=600)
            await job.release(pause_share=600)

    client.add_all(["short"] * 20 + ["busy"] * 50, queue=queue, share="a")
    with running(quorate.Worker(work, queue, client=quorate.AsyncClient(server.address))):
        until(lambda: begun)
        assert client.add(queue=queue, share="b").wait(20).state == "completed"
    assert len(begun) == 1
    client.cancel_all(queue=queue)


@pytest.mark.parametrize(
    "times", [{"pause_share": -1}, {"pause_share": 86401}, {"pause_share": "60"}, {"pause_queue": 86401}, {"after": "60"}]
)
def test_a_wrong_time_fails_the_attempt(server, client, times):
    def work(_):
        raise quorate.Retry("429", **times)

    with running(quorate.Worker(work, "pause-wrong", client=quorate.AsyncClient(server.address))):
        error = client.add(queue="pause-wrong", max_attempts=1).wait(20).error
    assert error.startswith(f"ValueError: {next(iter(times))} must be ")


def test_a_pause_of_zero_is_none(client):
    added = client.add(queue="pause-zero", share="a")
    client.claim("pause-zero")[0].release(pause_share=0)
    assert [job.id for job in client.claim("pause-zero")] == [added.id]
    client.cancel(added.id)


@pytest.mark.parametrize("how", ["raises", "releases", "fails", "step"])
def test_a_queue_pause_holds_up_all_shares_also_if_they_were_prefetched(server, client, how):
    queue, begun = f"pause-queue-{how}", []

    async def busy():
        raise quorate.Retry("429", after=0, pause_queue=600)

    async def work(job):
        if job.payload == "busy":
            begun.append(job.id)
            if how == "releases":
                await job.release(pause_queue=600)
            elif how == "fails":
                await job.fail("429", pause_queue=600)
            else:
                await (job.step("call", busy) if how == "step" else busy())

    client.add_all(["short"] * 20, queue=queue, priority=60)
    for share in "abcde":
        client.add_all(["busy"] * 5, queue=queue, share=share)
    with running(quorate.Worker(work, queue, workflow=how == "step", client=quorate.AsyncClient(server.address))):
        until(lambda: client.queue(queue).paused_until and not client.count(queue=queue, state=["claimed", "running"]))
    assert len(begun) == 1
    assert client.claim(queue) == []
    client.cancel_all(queue=queue)


# Situation: the worker's claim waits throughout the pause, because another slot is free.
def test_the_first_job_after_a_queue_pause_is_not_requeued(server, client):
    runs = []

    async def work(job):
        runs.append(job.id)
        if len(runs) == 1:
            await job.release(pause_queue=0.3, reason="429")

    with running(quorate.Worker(work, "probe", concurrency=2, client=quorate.AsyncClient(server.address))):
        reasons = [it.reason for it in client.add(queue="probe", share="a").wait(20).attempts]
    assert "429" in reasons
    assert not any("paused" in str(it) for it in reasons)
