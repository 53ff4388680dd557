"""The jobs that follow a cancelled job start when its function has ended: neither earlier, nor only after its lease."""

import asyncio
import threading
import time
from contextlib import suppress

import pytest
from servers import until
from test_examples import running
from test_resume import app, queue, task, workflow

import quorate
from quorate import current_job
from quorate.worker import _WorkerRun

__all__ = ["app", "queue", "task", "workflow"]

#: A lease that ends during a test unless it is renewed, and one that outlasts the test, s.
SHORT, LONG = 2, 600


class Gate:
    """A function that ignores cancels, and returns when the test opens it."""

    def __init__(self):
        self.entered, self.opened = threading.Event(), threading.Event()

    def block(self):
        self.entered.set()
        self.opened.wait(30)


def follower_of(client, added, queue):
    return client.add(queue=f"{queue}-next", depends_on=[added.id], on_dependency_failure="run")


def assert_is_held(client, follower, lease):
    time.sleep(SHORT * 1.5 if lease == SHORT else 0.3)
    assert client.get(follower.id).state == "blocked"


def await_start(client, follower):
    until(lambda: client.get(follower.id).state == "pending", 20)


@pytest.mark.parametrize(("kind", "lease"), [("sync", SHORT), ("sync", LONG), ("async", LONG), ("step in a thread", LONG)])
def test_a_follower_waits_for_the_cancelled_function(app, client, queue, kind, lease):
    gate = Gate()

    def plain(_):
        gate.block()

    async def cleans_up(_):
        try:
            gate.entered.set()
            await asyncio.sleep(30)
        finally:
            await asyncio.to_thread(gate.block)

    async def steps(job):
        await asyncio.gather(job.step("a", gate.block), job.step("b", gate.block))

    function = {"sync": plain, "async": cleans_up}.get(kind, steps)
    added = client.add(queue=queue, lease=lease)
    follower = follower_of(client, added, queue)
    with running(quorate.Worker(function, queue, client=app.async_client, workflow=function is steps)):
        assert gate.entered.wait(20)
        client.cancel(added.id)
        assert_is_held(client, follower, lease)
        gate.opened.set()
        await_start(client, follower)


def test_a_cancelled_prefetched_job_is_released_and_never_begins(app, client, queue, monkeypatch):
    monkeypatch.setattr(_WorkerRun, "_free_capacity", lambda run: 2 - len(run._under_way) - len(run._ready))
    monkeypatch.setitem(quorate.Worker.run.__globals__, "_START_TIMEOUT", LONG)
    gate, begun = Gate(), []
    first, second = client.add_all(range(2), queue=queue, lease=LONG)
    follower = follower_of(client, second, queue)
    with running(quorate.Worker(lambda job: begun.append(job.id) or gate.block(), queue, client=app.async_client)):
        assert gate.entered.wait(20)
        assert client.get(second.id).state in ("claimed", "running")
        client.cancel(second.id)
        await_start(client, follower)
        gate.opened.set()
        first.result(20)
    assert begun == [first.id]


@pytest.mark.parametrize("how", ["block", "loop", "complete", "close"])
def test_a_follower_waits_for_a_job_that_was_claimed_by_hand(server, client, queue, how):
    added = client.add(queue=queue, lease=LONG)
    follower = follower_of(client, added, queue)

    def cancel(job):
        client.cancel(job.id)
        until(lambda: job.lost)
        assert_is_held(client, follower, LONG)

    with quorate.Client(server.address) as holder:
        if how == "loop":
            for job in holder.jobs(queue):
                cancel(job)
                break
        elif how == "block":
            with holder.claim(queue)[0] as job:
                cancel(job)
        elif how == "complete":
            cancel(job := holder.claim(queue)[0])
            with pytest.raises(quorate.StaleToken):
                job.complete()
        else:
            client.cancel(holder.claim(queue)[0].id)
            holder.close()
        await_start(client, follower)


def test_a_program_that_drops_a_cancelled_job_holds_its_follower_for_one_lease(client, queue):
    follower = follower_of(client, client.add(queue=queue, lease=SHORT), queue)
    [job] = client.claim(queue)
    client.cancel(job.id)
    assert_is_held(client, follower, SHORT)
    until(lambda: job.lost)
    await_start(client, follower)


def test_an_overdue_gather_returns_after_its_child_has_ended(app, client, task, workflow):
    gate = Gate()

    @task
    def child():
        gate.block()

    @workflow
    def parent():
        with suppress(quorate.WaitTimedOut):
            current_job().gather("slow", [child.options(lease=LONG).job()], timeout=2)
        return gate.opened.is_set()

    with running(app.worker(concurrency=2)):
        added = parent.add()
        assert gate.entered.wait(20)
        until(lambda: len(client.get(added.id).attempts) >= 3)
        gate.opened.set()
        assert added.result(20) is True
