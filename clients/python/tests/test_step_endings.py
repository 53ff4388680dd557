"""An attempt that ends while other steps or waits are under way."""

import asyncio
from contextlib import suppress

import pytest
from servers import until
from test_examples import running
from test_workflows import SHORTAGE, app, queue, throw, wire, workflow, working

import quorate
from quorate import StepFailed, current_job

__all__ = ["app", "queue", "wire", "workflow", "working"]


def test_an_error_stays_if_an_earlier_run_began_to_handle_it(app, workflow):
    refunds = [quorate.Retry(after=3600)]

    @workflow
    def work():
        try:
            current_job().step("ship", throw, quorate.Refuse())
        except StepFailed:
            current_job().step("refund", throw, refunds.pop())

    with running(app.worker()):
        added = work.add()
        until(lambda: app.client.get(added.id).state == "scheduled")
        app.client.change(added.id, delay=0)
        assert not added.wait(20).saved.failed_steps["ship"].reruns


def test_a_wait_does_not_delay_a_step_that_a_drain_holds_back(app, client, workflow):
    @workflow
    async def work():
        job = current_job()
        await job.step("stop", lambda: worker.stop() or asyncio.to_thread(until, lambda: job._is_draining))
        await asyncio.gather(job.receive("reply", "reply"), job.step("ask", app.async_client.send, job.id, "reply"))

    added, worker = work.add(), app.worker()
    asyncio.run(asyncio.wait_for(worker.work(), 20))
    assert client.get(added.id).saved.steps == ["stop"]
    with running(app.worker()):
        added.result(10)


def test_a_wait_does_not_overtake_a_snooze(app, workflow, wire, monkeypatch):
    async def ask(job):
        await (app.async_client.send(job.id, "reply") if "release" in wire.verbs else job.release())

    @workflow
    async def work():
        job = current_job()
        await asyncio.gather(job.receive("reply", "reply"), job.step("slow", asyncio.sleep, 0.6), job.step("ask", ask, job))

    monkeypatch.setattr("quorate._fenced_calls._POLL_MAX", 1)  # The wait notices the end of the slow step first.
    with running(app.worker()):
        work.add().result(10)


def test_a_snooze_waits_for_unsaved_outcomes(app, workflow, wire):
    calls = []

    @workflow
    def work():
        current_job().step("a", calls.append, "a")
        until(lambda: "start" in wire.verbs)
        if wire.refusals.pop("save", None):
            current_job().release()

    wire.refusals["save"] = SHORTAGE
    with running(app.worker()):
        work.add().result(20)
    assert calls == ["a"]


@pytest.mark.parametrize("end", [lambda job: job.complete(), lambda job: job.fail("no", retry=False)])
def test_ending_the_job_unwinds_its_other_branches(workflow, working, end):
    unwound = []

    @workflow
    async def work():
        job = current_job()
        with suppress(quorate.Suspended):
            await asyncio.wait_for(asyncio.gather(job.step("a", int), end(job)), 5)
        unwound.append(True)

    with working():
        work.add().wait(20)
    assert unwound


def test_a_step_whose_own_task_is_cancelled_fails_the_attempt(app, workflow):
    @workflow
    async def work():
        step = current_job().step("a", lambda: asyncio.current_task().cancel() and asyncio.sleep(1))
        await asyncio.wait_for(step, 5)

    with running(app.worker()):
        assert "step 'a' was cancelled" in work.options(max_attempts=1).add().wait(20).error


def test_a_repeated_send_without_a_key_is_new(client, queue, wire):
    async def lose():
        raise ConnectionResetError

    added, wire.after["send"] = client.add(queue=queue), lose
    assert client.send(added.id, "note")
    assert (wire.verbs.count("send"), client.get(added.id).saved.unread_messages) == (2, ["note"])
    client.cancel(added.id)


def test_a_receive_in_flight_wins_a_race_and_keeps_its_message(app, workflow, wire):
    @workflow
    async def work():
        job = current_job()
        if job.restarts:
            return job.restarts, await job.last_checkpoint() or (await job.receive("r", "t", 0)).value
        sent = asyncio.Event()

        async def hook():
            sent.set()
            await asyncio.sleep(0.2)

        wire.after["wait"] = hook
        r, s = asyncio.create_task(job.receive("r", "t")), asyncio.create_task(job.step("s", sent.wait))
        await asyncio.wait([r, s], return_when="FIRST_COMPLETED")
        return await job.restart(r.done() and r.result().value)

    added = work.add()
    app.client.send(added.id, "t", 7)
    with running(app.worker()):
        assert added.result(20) == [1, 7]
