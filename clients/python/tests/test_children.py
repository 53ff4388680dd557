"""The rules of `job.call`, `job.gather` and batches."""

import asyncio
import json
import pickle
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import date

import pytest
from servers import until
from test_examples import running
from test_resume import DAY, app, queue, task, working
from test_resume_faults import SHORTAGE, wire
from test_workflows import workflow

import quorate
from quorate import ChildFailed, Counts, current_job
from quorate._child_items import ChildItems
from quorate._fenced_calls import FencedCalls
from quorate._handles import _warn_of_blocking
from quorate._scheduler import _NO_SPACE_RELEASE

__all__ = ["app", "queue", "task", "wire", "workflow", "working"]


@pytest.fixture
def broken():
    """The values for which `echo` fails."""
    return set()


@pytest.fixture
def echo(task, broken):
    @task
    def echo(value):
        if value in broken:
            raise quorate.Refuse(f"no {value}")
        return value

    return echo


@pytest.fixture
def elsewhere(client, queue):
    """A queue that no worker of the app serves."""
    yield f"{queue}-elsewhere"
    client.cancel_all(queue=f"{queue}-elsewhere")


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr("quorate._child_items._PAGE_MAX", 2)
    monkeypatch.setattr("quorate._child_outcomes._PAGE_MAX", 7)
    monkeypatch.setattr("quorate._inline._DEPTH_MAX", 20)
    monkeypatch.setitem(_NO_SPACE_RELEASE, "delay_ms", 20)


def error_of(added):
    ended = added.wait(20)
    assert (ended.state, ended.attempt) == ("failed", 1)
    return ended.error


def reasons(client, added):
    return [it.reason for it in client.get(added.id).attempts]


def test_parents_share_one_slot_with_their_children(echo, workflow, working):
    @workflow
    def parent(base):
        return list(current_job().gather("all", (echo.job(base + it) for it in range(11))).results())

    with working():
        parents = [parent.add(it) for it in (0, 100, 200, 300)]
        assert [it.result(20) for it in parents] == [list(range(it, it + 11)) for it in (0, 100, 200, 300)]


def test_a_replayed_call_needs_no_request_and_ignores_its_arguments(app, echo, workflow, wire):
    runs = []

    @workflow
    def parent():
        runs.append(1)
        return [current_job().call(f"child-{it}", echo, len(runs)) for it in range(3)]

    with running(app.worker()):
        assert parent.add().result(20) == [1, 2, 3]
    assert wire.verbs.count("children") == 3


def test_results_have_the_types_of_their_own_tasks(queue, echo, task, workflow, working):
    seen = []

    @task
    def day() -> date:
        return DAY

    @workflow
    def parent():
        plain = {"type": "day", "queue": queue, "payload": {}}
        seen[:] = current_job().gather("mixed", [day.job(), echo.job("2030-01-02"), plain]).results()
        seen.append(current_job().call("one", day.options(priority=1).job()))

    with working():
        parent.add().result(20)
    assert seen == [DAY, "2030-01-02", "2030-01-02", DAY]
    assert pickle.loads(pickle.dumps(day.job())) == day.job()


def test_a_changed_set_with_other_items_has_counts_but_no_results(app, client, queue, echo):
    items, counts = [[1, 2], [2, 1]], []

    @app.task(workflow=True, queue=queue, changed=["sweep"], max_attempts=1)
    def parent():
        done = current_job().gather("sweep", map(echo.job, items.pop(0) if len(items) > 1 else items[0]))
        counts.append(done.counts().completed)
        with suppress(Exception):
            counts.append(list(done.outcomes()))
        return list(done.results())

    with running(app.worker()):
        error = error_of(added := parent.add())
        assert "compute the items in a step" in error
        assert counts == [2]
        client.retry(added.id, from_="sweep")
        assert added.result(20) == [2, 1]


def test_the_digest_ignores_options_and_the_order_of_keys():
    def digest(payload, **options):
        return ChildItems([{"payload": payload, **options}], ()).digest

    assert digest({"a": 1, 2: 3}) == digest({2: 3, "a": 1}, priority=1, tags={"a": "b"})
    assert len({digest({"a": 1}), digest({"a": 2}), digest({"a": 1}, type="other")}) == 3


@pytest.mark.parametrize("method", ["call", "gather"])
def test_children_require_a_workflow(app, task, method):
    @task
    def parent():
        getattr(current_job(), method)("a", {})

    with app.inline(), pytest.raises(quorate.Refuse, match=f"`job.{method}` requires a workflow"):
        parent.add()


def test_two_calls_at_once_name_gather_and_add_nothing(app, client, queue, echo, workflow):
    @workflow
    async def parent():
        await asyncio.gather(current_job().call("a", echo, 1), current_job().call("b", echo, 2))

    with running(app.worker()):
        assert "`job.gather`" in error_of(parent.add())
    assert client.count(queue=queue, type="echo") == 0


@pytest.mark.parametrize("names", [("step", "call"), ("call", "step"), ("call", "sleep")])
def test_a_set_shares_its_name_with_no_step_or_wait(app, echo, workflow, names):
    @workflow
    def parent():
        for name in names:
            getattr(current_job(), name)("a", *([0] if name == "sleep" else [echo, 1]))

    with app.inline(), pytest.raises(quorate.Refuse, match="already has a"):
        parent.add()


@pytest.mark.parametrize(
    ("options", "error", "text"),
    [
        ({"unique": True}, ValueError, r"item 3 \(echo\).*task.options\(unique=False\)"),
        ({"group": "a"}, ValueError, r"task.options\(group=None\)"),
        ({"id": "a"}, ValueError, "`id`"),
        ({"depends_on": ["a"]}, ValueError, "`depends_on`"),
        ({"priority": 101}, quorate.InvalidArgument, "priority"),
    ],
)
def test_a_wrong_item_raises_before_the_first_page(client, echo, wire, options, error, text):
    with pytest.raises(error, match=text):
        client.start_batch([*[echo.job(1)] * 3, echo.options(**options).job(1)])
    assert "children" not in wire.verbs


def test_the_advice_clears_the_options_of_a_task(app, client, queue):
    @app.task(queue=queue, unique=True, on_duplicate="replace", group="a")
    def merged(): ...

    assert client.start_batch([merged.options(unique=False, group=None).job()] * 2).counts().unfinished == 2
    with pytest.raises(TypeError, match=r"item 0 must be `task.job"):
        client.start_batch(["a payload"])


@pytest.mark.parametrize("allow_failures", [False, True])
def test_a_retry_reruns_only_the_unsuccessful_children(app, client, queue, echo, broken, workflow, allow_failures):
    broken |= {1, 3}
    errors = []
    app.on_failure(lambda _, error: errors.append(error))

    @workflow
    def parent():
        return list(current_job().gather("all", map(echo.job, range(4)), allow_failures=allow_failures).results())

    with running(app.worker()):
        error = error_of(added := parent.add())
        failed = pickle.loads(pickle.dumps(until(lambda: [it for it in errors if isinstance(it, ChildFailed)])[0]))
        assert error == str(failed) == f"2 of 4 children of all were unsuccessful: child {failed.outcome.id} failed: no 1"
        assert (failed.step, failed.outcome.index, client.get(added.id).children.failed) == ("all", 1, 2)
        broken.clear()
        client.retry(failed.outcome.id)
        client.retry(added.id)
        assert added.result(20) == [0, 1, 2, 3]
    children = client.list(queue=queue, tags={"quorate.parent": added.id})
    assert [len(client.get(it.id).attempts) for it in children] == [1, 2, 1, 2]


def test_a_retry_keeps_a_failure_that_was_compensated(app, client, echo, broken, workflow):
    broken.add("ship")
    refunds = []

    @workflow
    def parent():
        try:
            return current_job().call("ship", echo, "ship")
        except quorate.StepFailed:
            current_job().step("refund", refunds.append, 1)
            raise

    with running(app.worker()):
        error = error_of(added := parent.add())
        assert "--only" not in error
        with pytest.raises(quorate.WrongState):
            client.retry(next(iter(client.list(tags={"quorate.parent": added.id}))).id)
        broken.clear()
        client.retry(added.id)
        assert (added.wait(20).error, refunds) == (error, [1])


def test_a_timeout_cancels_the_children_and_a_retry_reruns_them(app, client, workflow, elsewhere):
    timeout = [0.05]

    @workflow
    def parent():
        return list(current_job().gather("slow", [{"queue": elsewhere}] * 2, timeout=timeout[0]).results())

    with running(app.worker()):
        added = parent.add()
        assert "timed out waiting for the children of 'slow'" in added.wait(20).error
        until(lambda: client.count(queue=elsewhere, state="cancelled") == 2)
        timeout[0] = None
        client.retry(added.id)
        for _ in range(2):
            client.claim(elsewhere, wait=20)[0].complete("late")
        assert added.result(20) == ["late", "late"]


def test_a_cancelled_child_fails_its_parent_and_a_cancelled_parent_its_children(app, client, workflow, elsewhere):
    @workflow
    def parent():
        current_job().call("child", {"queue": elsewhere})

    with running(app.worker()):
        first, second = parent.add(), parent.add()
        until(lambda: client.get(second.id).waiting_for)
        [child] = client.list(tags={"quorate.parent": first.id})
        client.cancel(child.id)
        assert f"child {child.id} was cancelled" in error_of(first)
        client.cancel(second.id)
        until(lambda: client.count(queue=elsewhere, state="cancelled") == 2)


def test_a_restart_uses_the_name_again(echo, workflow, working):
    @workflow
    def parent():
        job = current_job()
        seen = [*(job.last_checkpoint() or []), job.call("child", echo, job.restarts)]
        return seen if job.restarts == 2 else job.restart(seen)

    with working():
        assert parent.add().result(20) == [0, 1, 2]


def test_reading_results_changes_no_order_between_branches(app, client, echo, workflow):
    @workflow
    async def parent():
        job, has_ended, is_counted = current_job(), asyncio.Event(), asyncio.Event()

        async def count(results):
            is_counted.set()
            return len(results)

        async def first():
            done = await job.gather("all", [echo.job("x" * 600)] * 2)
            has_ended.set()
            return await job.step("count", count, [it async for it in done.results()])

        async def second():
            await has_ended.wait()
            await job.step("later", is_counted.wait)

        counted, _ = await asyncio.gather(first(), second())
        await job.receive("go", "go")
        return counted

    with running(app.worker()):
        added = parent.add()
        until(lambda: client.get(added.id).waiting_for == "go")
        client.send(added.id, "go")
        assert added.result(20) == 2


def test_parents_that_fill_their_queue_still_finish(app, client, queue, echo, workflow):
    @workflow
    def parent():
        return list(current_job().gather("all", map(echo.job, range(4))).results())

    client.set_queue(queue, max_jobs=2)
    parents = [parent.options(max_attempts=1, priority=0).add() for _ in range(2)]
    with running(app.worker()):
        assert [it.result(20) for it in parents] == [[0, 1, 2, 3]] * 2
    assert "its children's queue or the cluster is full" in reasons(client, parents[0])


def test_a_partly_added_set_with_other_items_fails_with_the_remedy(app, client, workflow, elsewhere):
    runs = []

    @workflow
    def parent():
        runs.append(1)
        current_job().gather("all", [{"queue": elsewhere, "payload": len(runs)}] * 3)

    client.set_queue(elsewhere, max_jobs=1)
    with running(app.worker()):
        assert "compute the items in a step" in error_of(parent.options(max_attempts=1).add())


def test_a_parent_with_unsaved_steps_sends_no_item_before_its_flush(app, echo, workflow, wire, monkeypatch):
    pages, write = [], FencedCalls.write

    async def record(self, path, fields, **options):
        if path == "/work/children":
            pages.append((len(json.loads(b"{%b}" % fields)["items"]), "save" in wire.refusals))
            if len(pages) == 2:
                wire.refusals.clear()
        return await write(self, path, fields, **options)

    @workflow
    def parent():
        return current_job().call("child", echo, current_job().step("plan", lambda: 7))

    monkeypatch.setattr(FencedCalls, "write", record)
    wire.refusals["save"] = SHORTAGE
    with running(app.worker()):
        assert parent.add().result(20) == 7
    assert pages == [(0, True), (0, True), (1, False)]


def test_a_rejected_page_releases_the_job_only_after_its_running_steps(app, client, echo, workflow, wire):
    runs = []

    def slow():
        runs.append(until(lambda: "children" in wire.verbs))

    @workflow
    async def parent():
        return await asyncio.gather(current_job().step("slow", slow), current_job().call("child", echo, 1))

    wire.refusals["children"] = SHORTAGE
    with running(app.worker()):
        added = parent.options(max_attempts=1).add()
        until(lambda: wire.verbs.count("release") > 1)
        wire.refusals.clear()
        assert (added.result(20), runs) == ([None, 1], [True])
    assert client.get(added.id).attempt == 1


def test_a_postponed_job_is_released_before_its_function_runs(app, client, workflow, wire):
    @workflow
    def parent():
        pytest.fail("it has run")

    wire.refusals["saved"] = 200, {"checkpoint": None, "number": 0, "postpone_ms": 60_000}
    with running(app.worker()):
        added = parent.add()
        until(lambda: client.get(added.id).state == "scheduled")
    assert client.get(added.id).attempt == 0
    assert "wait for their children" in reasons(client, added)[0]


def test_a_batch_passes_its_counts_to_a_callback(app, queue, task, working):
    @task
    def day(_) -> date:
        return DAY

    @task
    def report(counts: Counts):
        return counts.completed

    with working():
        batch = app.client.start_batch(map(day.job, range(3)), id=queue)
        assert report.add(batch).result(20) == 3
        assert (batch.result(0), list(batch.results())) == (Counts(3, 3, 0, 3, 0, 0, 0), [DAY] * 3)
        assert list(app.client.batch(queue).results()) == ["2030-01-02"] * 3
        assert app.client.start_batch(map(day.job, range(3)), id=queue).counts().added == 3
        with pytest.raises(quorate.IdConflict):
            app.client.start_batch(map(day.job, range(1, 4)), id=queue)
        assert list(app.client.start_batch([]).results(20)) == []


def test_an_async_batch_fails_with_its_child(app, echo, broken, working):
    broken.add(1)

    async def use():
        batch = await app.async_client.start_batch(map(echo.job, range(3)))
        with pytest.raises(ChildFailed, match=rf"1 of 3 children of {batch.id} .* failed: no 1"):
            await anext(batch.results(20))
        with pytest.raises(quorate.JobEnded):
            await batch.result()
        return [(it.index, it.result) async for it in batch.outcomes("completed")]

    with working():
        assert asyncio.run(use()) == [(0, 0), (2, 2)]


def test_the_results_of_an_unfinished_or_cancelled_batch_raise(client, elsewhere):
    batch = client.start_batch([{"queue": elsewhere}])
    assert [it.state for it in batch.outcomes()] == ["unfinished"]
    with pytest.raises(TimeoutError):
        next(batch.results(0))
    client.cancel(batch.id)
    with pytest.raises(quorate.JobEnded, match="was cancelled"):
        next(batch.results())
    with pytest.raises(ValueError, match="unfinished, completed"):
        next(batch.outcomes("pending"))


def test_an_interrupted_batch_continues_without_duplicates(server, client, elsewhere, wire, monkeypatch):
    async def fill_the_cluster():
        wire.refusals["children"] = SHORTAGE

    jobs, wire.after["children"] = [{"queue": elsewhere, "payload": it} for it in range(5)], fill_the_cluster
    monkeypatch.setattr(quorate.AsyncBatch, "counts", lambda _: counted())

    async def counted():
        return Counts(5, 2, next(unfinished), 0, 0, 0, 0)

    unfinished = iter([2, 2, 0, 0])
    client.queues()
    with quorate.Client(server.address, timeout=0.3) as hasty, pytest.raises(quorate.ApiError, match="id='a' continues"):
        hasty.start_batch(jobs, id="a")
    assert list(unfinished) == []
    wire.refusals.clear()
    client.start_batch(jobs, id="a")
    assert [it.payload for it in client.list(queue=elsewhere, type="default")] == list(range(5))
    with pytest.raises(quorate.IdConflict, match="same queues"):
        client.start_batch([it | {"queue": "corrected"} for it in jobs], id="a")


def test_a_workflow_can_return_counts_but_not_children(echo, workflow, working):
    @workflow
    def parent(counts):
        done = quorate.current_job().gather("all", [echo.job(1)])
        return done.counts() if counts else done

    with working():
        assert parent.add(True).result(20)["completed"] == 1
        with pytest.raises((quorate.JobEnded, quorate.Refuse), match="return a list of their `results"):
            parent.add(False).result(20)


def test_a_batch_outlasts_the_timeout_in_a_full_queue(server, client, elsewhere, monkeypatch):
    refused, send = threading.Event(), quorate.AsyncClient._send_children

    async def watch(*request):
        try:
            return await send(*request)
        except quorate.QueueFull:
            refused.set()
            raise

    monkeypatch.setattr(quorate.AsyncClient, "_send_children", watch)
    client.set_queue(elsewhere, max_jobs=2)
    with quorate.Client(server.address, timeout=0.5) as hasty, ThreadPoolExecutor() as thread:
        adding = thread.submit(hasty.start_batch, [{"queue": elsewhere, "payload": it} for it in range(4)])
        assert refused.wait(20)
        for _ in range(4):
            (job := client.claim(elsewhere, wait=20)[0]).complete(job.payload)
        assert list(client.batch(adding.result(20).id).results(20)) == [0, 1, 2, 3]


def test_a_restricted_token_never_gets_shifted_results(server, client, queue, elsewhere):
    token = server.operate("token", "create", queue, "--scope", "work", "--queue", queue).strip()
    batches = [client.start_batch({"queue": it} for it in (queue, elsewhere, queue)) for _ in range(3)]
    jobs = client.claim(queue, max=4) + client.claim(elsewhere, max=2)
    for job in jobs[:-1]:
        job.complete("done")
    jobs[-1].fail("secret", retry=False)
    with quorate.Client(server.address, access_token=token) as restricted:
        completed, failed, unfinished = (restricted.batch(it.id) for it in batches)
        results = completed.results(20)
        assert (next(results), completed.counts().completed) == ("done", 3)
        with pytest.raises(LookupError, match=r"item 1 .* access token"):
            next(results)
        with pytest.raises(ChildFailed, match=r"1 of 3 .* access token") as raised:
            next(failed.results(20))
        assert raised.value.outcome is None
        with pytest.raises(quorate.NotPermitted):
            restricted.cancel(unfinished.id)
        with pytest.raises(quorate.NotPermitted):
            restricted.start_batch([{"queue": queue}, {"queue": elsewhere}])


def test_a_worker_without_the_scope_read_gets_its_results(server, queue, client):
    token = server.operate("token", "create", queue, "--scope", "claim", "--queue", queue).strip()

    def work(job):
        return job.payload or len(list(job.gather("all", [{"queue": queue, "payload": "x" * 600}] * 3).results()))

    with running(quorate.Worker(work, queue, workflow=True, client=quorate.AsyncClient(server.address, access_token=token))):
        assert client.add(queue=queue).result(20) == 3


def test_an_omitted_result_raises_with_its_limit(client, wire):
    row = {"index": 0, "work_id": None, "state": "completed", "result": None, "omitted": True, "omitted_reason": "256 MiB"}
    wire.refusals["children"] = 200, {"items": [row], "next": None}
    [outcome] = client.batch("large").outcomes()
    assert (outcome.omitted, outcome.state) == (True, "completed")
    with pytest.raises(LookupError, match="256 MiB"):
        _ = outcome.result


def test_follow_ups_may_overfill_a_queue(client, queue):
    client.set_queue(queue, max_jobs=1)
    client.add(queue=queue)
    for count in (1000, 3, 2):
        client.claim(queue)[0].complete(then=[{"queue": queue}] * count)
    assert client.cancel_all(queue=queue) == 1003


def test_a_claim_reads_omitted_results_and_raises_only_for_those_that_are_gone(app, client, queue):
    parts = client.add_all(range(5), queue=queue)
    for job in client.claim(queue, max=5):
        job.complete("x" * 250_000)
    client.add(queue=queue, depends_on=parts)
    [job] = client.claim(queue, dependencies=True, wait=20)
    assert [len(it.result) for it in job.dependencies] == [250_000] * 5
    job._claimed._raw["dependencies"].append({"work_id": "gone", "state": "completed", "omitted": True})
    omitted = pickle.loads(pickle.dumps(job.dependencies))[-1]
    job.release()

    async def lengths(job):
        return [len(it.result) for it in job.dependencies]

    with running(quorate.Worker(lengths, queue, client=app.async_client, dependencies=True)):
        assert client.wait(job.id, 20).result == [250_000] * 5
    assert "gone" in repr(omitted)
    with pytest.raises(LookupError, match="1 MiB"):
        _ = omitted.result


def test_a_batch_lets_the_event_loop_run_and_checks_all_tags_first(app, elsewhere):
    def jobs(turns):
        yield from [{"queue": elsewhere}] * 1000
        assert turns
        yield {"queue": elsewhere, "tags": {f"t{it}": "" for it in range(16)}}

    async def start():
        asyncio.get_running_loop().call_soon((turns := []).append, 1)
        await app.async_client.start_batch(jobs(turns))

    with pytest.raises(ValueError, match=r"item 1000 .* at most 15 tags"):
        asyncio.run(start())


def test_a_set_with_the_name_of_a_saved_receive_fails_the_job(app, client, echo, workflow):
    runs = []

    @workflow
    def parent():
        if not runs:
            runs.append(current_job().receive("done", "done"))
            raise quorate.Retry("deployed", after=0)
        current_job().call("done", echo, 1)

    client.send((added := parent.add()).id, "done")
    with running(app.worker()), pytest.raises(quorate.JobEnded, match="was a sleep or receive in an earlier run"):
        added.result(20)


def test_result_in_a_job_warns_once(app, echo, task, caplog):
    @task
    def parent():
        return [echo.add(it).result() for it in range(2)]

    _warn_of_blocking.cache_clear()
    with app.inline():
        echo.add(0).result()
        assert caplog.messages == []
        parent.add()
    assert ["`job.call`" in it for it in caplog.messages] == [True]


def test_inline_records_a_batch_and_reports_an_endless_recursion(app, echo, workflow):
    @workflow
    def endless():
        with suppress(ChildFailed):
            current_job().call("again", endless)

    with app.inline(run=False) as jobs:
        assert app.client.start_batch([echo.job(1)], id="a").counts().unfinished == 1
    assert [(it.type, it.tags) for it in jobs] == [("quorate.batch", {}), ("echo", {"quorate.parent": "a"})]
    with app.inline(), pytest.raises(quorate.QuorateError, match="endless chain"):
        endless.add()


def test_inline_reports_a_child_that_is_not_deterministic(app, workflow):
    runs = []

    @workflow
    def child():
        runs.append(1)
        return len(runs)

    @workflow
    def parent():
        current_job().call("child", child)

    with app.inline(), pytest.raises(quorate.QuorateError, match="child isn't deterministic"):
        parent.add()
