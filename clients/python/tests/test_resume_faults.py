"""Jobs that resume, with faults injected between the client and a real server."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
from servers import until
from test_examples import running
from test_resume import app, job, queue, task, workflow

import quorate
from quorate._http import Response
from quorate._servers import ServerPool

__all__ = ["app", "job", "queue", "task", "workflow"]

SHORTAGE = 503, {"code": "memory_full", "retryable": True}


@pytest.fixture
def wire(monkeypatch):
    """Records the verbs below `/work`. It refuses those in `refusals`, and awaits each hook in `after` once.

    A refusal of `save` also applies to a `proceed` with a value.
    """
    wire, original = SimpleNamespace(verbs=[], refusals={}, after={}), ServerPool._request

    async def request(self, server, connection, token, request, *rest):
        wire.verbs.append(verb := request.split()[1].decode().removeprefix("/work/").split("/")[0])
        has_save = verb == "proceed" and b'"save":{' in request
        if refusal := wire.refusals.get("save" if has_save else verb):
            response = Response(refusal[0], {}, json.dumps(refusal[1]).encode())
            server.keep(connection, token, response)
            return response
        response = await original(self, server, connection, token, request, *rest)
        if hook := wire.after.pop(verb, None):
            await hook()
        return response

    monkeypatch.setattr(ServerPool, "_request", request)
    for module in ("_fenced_calls", "_path", "_saves", "_scheduler"):
        monkeypatch.setattr(f"quorate.{module}.SHORTAGE_DELAY", 0.02)
    return wire


def test_only_workflows_read_and_each_short_step_is_one_request(app, task, workflow, wire, monkeypatch):
    monkeypatch.setattr("quorate._workflow._SHORT_STEP", 60)
    monkeypatch.setattr("quorate._save_timer.SaveTimer.start", lambda *_: None)

    @task
    def plain(): ...

    @workflow
    def work():
        return [quorate.current_job().step(it, int) for it in "abc"]

    with running(app.worker()):
        assert [plain.add().result(20), work.add().result(20)] == [None, [0, 0, 0]]
    assert [wire.verbs.count(it) for it in ("saved", "proceed", "save")] == [1, 3, 1]


def test_a_save_that_is_retried_for_long_warns_once(job, wire, caplog, monkeypatch):
    monkeypatch.setattr("quorate._fenced_calls._WARNING_DELAY", 0)
    wire.refusals["save"] = 503, {"code": "no_leader", "retryable": True}
    with ThreadPoolExecutor() as thread:
        saving = thread.submit(job.checkpoint, 1)
        until(lambda: wire.verbs.count("save") > 3)
        wire.refusals.clear()
        assert saving.result(20) is None
    assert caplog.text.count("its steps, retrying") == 1


def test_unknown_outcomes_are_retried(client, job, wire):
    async def lose():
        raise quorate.OutcomeUnknown

    wire.after = dict.fromkeys(["saved", "save"], lose)
    job.checkpoint("a")
    client.call("POST", "/work/save", {"work_id": job.id, "token": job.token, "number": 2, "value": "late"})
    job.checkpoint("b")
    assert (client.saved(job.id).checkpoint, client.saved(job.id).number, job.lost) == ("b", 3, None)


def test_a_workflow_repeats_requests_with_unknown_outcomes(app, client, workflow, wire):
    calls = []

    async def lose():
        raise quorate.OutcomeUnknown

    @workflow
    def work():
        quorate.current_job().options(max_attempts=1).step("a", calls.append, "a")
        quorate.current_job().receive("go", "go")

    wire.after = dict.fromkeys(["saved", "proceed", "save", "wait"], lose)
    with running(app.worker()):
        added = work.add()
        until(lambda: client.get(added.id).waiting_for)
    assert (calls, client.saved(added.id).steps, wire.after) == (["a"], {"a": None}, {})


def test_a_heartbeat_and_a_message_may_overtake_the_response_to_a_wait(app, workflow, wire, caplog):
    async def delay():
        job = quorate.current_job()
        await asyncio.to_thread(until, lambda: job.token not in job._leases._held)
        await app.async_client.send(job.id, "go", 7)
        await app.async_client.wait(job.id, 20)

    @workflow
    async def work():
        return (await quorate.current_job().receive("go", "go")).value

    wire.after["wait"] = delay
    with running(app.worker(concurrency=2)):
        assert work.options(max_attempts=1).add().result(20) == 7
    assert caplog.messages == []


def test_a_job_runs_on_in_a_shortage_and_saves_a_later_checkpoint(client, job, wire):
    wire.refusals["save"] = SHORTAGE
    job.checkpoint(1)
    job.checkpoint(2)
    assert (job.last_checkpoint(), client.saved(job.id).number) == (2, 0)
    wire.refusals.clear()
    until(lambda: job.checkpoint(3) or client.saved(job.id).number)
    assert client.saved(job.id).checkpoint == 3


def test_only_the_servers_decide_that_a_wait_has_timed_out(app, client, workflow, wire):
    @workflow
    def work():
        return quorate.current_job().receive("go", "go", 0).value

    wire.refusals["wait"] = SHORTAGE
    with running(app.worker()):
        added = work.add()
        until(lambda: wire.verbs.count("wait") > 4)
        client.send(added.id, "go", 7)
        wire.refusals.clear()
        assert added.result(20) == 7


@pytest.mark.parametrize(("refused", "state"), [("wait", "pending"), ("save", "completed")])
def test_a_drain_ends_a_wait_in_the_process_unless_a_value_is_unsaved(app, workflow, client, wire, refused, state):
    @workflow
    async def work():
        await quorate.current_job().step("stop", worker.stop)
        await quorate.current_job().sleep("nap", 0.2)

    wire.refusals[refused] = SHORTAGE
    added, worker = work.add(), app.worker()
    asyncio.run(asyncio.wait_for(worker.work(), 20))
    found = client.get(added.id)
    assert found.state == state
    client.cancel_all(queue=found.queue)
