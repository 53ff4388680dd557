"""Jobs that resume, with faults injected between the client and a real server."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
from servers import until
from test_examples import running
from test_resume import app, job, queue, task

import quorate
from quorate._http import Response
from quorate._servers import ServerPool

__all__ = ["app", "job", "queue", "task"]

SHORTAGE = 503, {"code": "memory_full", "retryable": True}


@pytest.fixture
def wire(monkeypatch):
    """Records the verbs below `/work`. It refuses those in `refusals`, and awaits each hook in `after` once."""
    wire, original = SimpleNamespace(verbs=[], refusals={}, after={}), ServerPool._request

    async def request(self, server, connection, token, request, *rest):
        wire.verbs.append(verb := request.split()[1].decode().removeprefix("/work/").split("/")[0])
        if refusal := wire.refusals.get(verb):
            response = Response(refusal[0], {}, json.dumps(refusal[1]).encode())
            server.keep(connection, token, response)
            return response
        response = await original(self, server, connection, token, request, *rest)
        if hook := wire.after.pop(verb, None):
            await hook()
        return response

    monkeypatch.setattr(ServerPool, "_request", request)
    for module in ("_saves", "_steps", "_scheduler"):
        monkeypatch.setattr(f"quorate.{module}.SHORTAGE_DELAY", 0.02)
    return wire


def test_only_jobs_with_steps_read_and_each_step_is_one_request(app, task, wire):
    @task
    def work(names):
        return [quorate.current_job().step(it, int) for it in names]

    with running(app.worker()):
        assert [work.add(it).result(20) for it in ("", "abc")] == [[], [0, 0, 0]]
    assert (wire.verbs.count("saved"), wire.verbs.count("save")) == (1, 3)


def test_a_save_that_is_retried_for_long_warns_once(job, wire, caplog, monkeypatch):
    monkeypatch.setattr("quorate._fenced_calls._WARNING_DELAY", 0)
    wire.refusals["save"] = 503, {"code": "no_leader", "retryable": True}
    with ThreadPoolExecutor() as thread:
        saving = thread.submit(job.step, "a", int)
        until(lambda: wire.verbs.count("save") > 3)
        wire.refusals.clear()
        assert saving.result(20) == 0
    assert caplog.text.count("its steps, retrying") == 1


def test_unknown_outcomes_are_retried(client, job, wire):
    async def lose():
        raise quorate.OutcomeUnknown

    wire.after = dict.fromkeys(["saved", "save", "wait"], lose)
    job.checkpoint("a")
    client.call("POST", "/work/save", {"work_id": job.id, "token": job.token, "number": 2, "value": "late"})
    job.checkpoint("b")
    with pytest.raises(quorate.Suspended, match="to wait"):
        job.wait_for("go")
    assert (client.saved(job.id).checkpoint, client.saved(job.id).number, job.lost) == ("b", 3, None)


def test_a_heartbeat_and_a_signal_may_overtake_the_response_to_a_wait(app, task, wire, caplog):
    async def delay():
        job = quorate.current_job()
        await asyncio.to_thread(until, lambda: job.token not in job._leases._held)
        await app.async_client.signal(job.id, "go", 7)
        await app.async_client.wait(job.id, 20)

    @task
    async def work():
        return await quorate.current_job().wait_for("go")

    wire.after["wait"] = delay
    with running(app.worker(concurrency=2)):
        assert work.options(max_attempts=1).add().result(20) == 7
    assert caplog.messages == []


def test_a_job_runs_on_in_a_shortage_and_saves_later_in_order(client, job, wire):
    wire.refusals["save"] = SHORTAGE
    job.step("b", lambda: [1]).append("changes nothing")
    job.checkpoint(1)
    job.checkpoint(2)
    job.sleep("nap", 0.05)
    client.signal(job.id, "a & b", 7)
    assert (job.wait_for("a & b"), job.step("a", int), job.last_checkpoint()) == (7, 0, 2)
    with ThreadPoolExecutor() as thread:
        wire.verbs.clear()
        waiting = thread.submit(job.wait_for, "go", 60)
        until(lambda: wire.verbs.count("wait") > 1)
        assert (client.get(job.id).waiting_for, client.saved(job.id).waits["go"].status) == (None, "waiting")
        wire.refusals.clear()
        assert isinstance(waiting.exception(20), quorate.Suspended)
    waits = {"nap": "timed_out", "a & b": "signalled", "go": "waiting"}
    assert client.get(job.id).saved == quorate.SavedSummary(["b", "a"], waits, "go", 2, 1)
    assert (client.saved(job.id).steps["b"], client.get(job.id).waiting_for) == ([1], "go")


def test_only_the_servers_decide_that_a_wait_has_timed_out(client, job, wire):
    wire.refusals["wait"] = SHORTAGE
    with ThreadPoolExecutor() as thread:
        waiting = thread.submit(job.wait_for, "go", 0)
        until(lambda: waiting.done() or wire.verbs.count("wait") > 4)
        client.signal(job.id, "go", 7)
        wire.refusals.clear()
        assert waiting.result(20) == 7


@pytest.mark.parametrize(("refused", "state"), [("wait", "pending"), ("save", "completed")])
def test_a_drain_ends_a_wait_in_the_process_unless_a_value_is_unsaved(app, task, client, wire, refused, state):
    @task
    async def work():
        await quorate.current_job().step("stop", worker.stop)
        await quorate.current_job().sleep("nap", 0.2)

    wire.refusals[refused] = SHORTAGE
    added, worker = work.add(), app.worker()
    asyncio.run(asyncio.wait_for(worker.work(), 20))
    found = client.get(added.id)
    assert found.state == state
    client.cancel_all(queue=found.queue)
