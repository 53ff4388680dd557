"""`inline()` behaves like a server."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import UTC, datetime

import pytest

import quorate

TAGS = {str(it): "" for it in range(16)}
VALUES = {
    "id": ["inline:1", "a/b", "", 7],
    "queue": ["a:b", "q" * 129, "a\n"],
    "type": ["t" * 64, "t" * 65],
    "priority": [0, 100, -1, 101, 1.5, 2.0, True, "1", None],
    "share": ["a@example.org", "", "a\n", "ä" * 2049, 7],
    "cost": [0, 1, 10**9, 10**9 + 1, 1.5, "1"],
    "group": ["a b", ""],
    "delay": [-1, 1e12, "1"],
    "run_at": [datetime(2040, 1, 1), datetime(1960, 1, 1, tzinfo=UTC)],
    "lease": [0.1, 0.09, 43201],
    "run_max": [0, 0.1],
    "expires_in": [0],
    "max_attempts": [0, 1000, 1001],
    "backoff": [{"factor": 0.5}, {"jitter": 2}, {"first": 1}, {"initial": 9, "max": 1}],
    "tags": [TAGS, TAGS | {"a": ""}, {"a": 7}, {"a": None}, {"": ""}, {"a": "ä" * 129}, {"unique": "k"}, ["a"]],
    "needs": [{"a": 0}, {"a": -1}, {"a": 1.5}, {"a": "b"}],
    "unique": ["", "a\n", 7, True],
    "on_duplicate": ["skip"],
    "on_dependency_failure": ["run", "skip"],
    "depends_on": [["missing"], ["a b"], []],
    "depends_min": [1],
    "private": [1],
    "payload": ["x" * 2**20],
    "colour": ["red"],
}
PAIRS = [
    {"delay": 1, "run_at": datetime.now(UTC)},
    *({"delay": 60, "expires_in": it} for it in (59, 60, 61)),
    *({"run_at": datetime(year, 1, 1, tzinfo=UTC), "expires_in": 60} for year in (2020, 2090)),
    {"unique": "a", "tags": TAGS},
    {"cost": 2, "tags": TAGS},
    {"unique": "b", "tags": {"unique": "c"}},
    {"unique": "d", "tags": {"unique": "d"}},
]


@pytest.fixture
def app():
    return quorate.App()


def test_options_are_validated_as_by_a_server(app, client):
    def outcome(client, options):
        try:
            client.add(**{"queue": "validated"} | options)
        except Exception as error:
            return type(error)

    different = []
    for options in [*({name: it} for name, values in VALUES.items() for it in values), *PAIRS]:
        real = outcome(client, options)
        with app.inline(run=False):
            if outcome(app.client, options) != real:
                different.append(f"{options!s:.80}: {real}")
    client.cancel_all(queue="validated")
    assert not different, "\n".join(different)


def test_a_snooze_uses_no_attempt_but_a_failure_does(app):
    attempts = []

    @app.task(delay=3600)
    def deliver():
        attempts.append((job := quorate.current_job()).attempt)
        return job.release(60) if len(attempts) == 1 else job.fail("busy") if len(attempts) == 2 else "sent"

    with app.inline():
        assert (deliver.add().result(), attempts) == ("sent", [1, 1, 2])


def test_a_failing_child_does_not_retry_its_parent(app):
    calls = []

    @app.task(max_attempts=2)
    def child():
        calls.append("child")
        raise KeyError

    @app.task
    def parent():
        child.add()
        calls.append("parent")

    with app.inline() as jobs:
        with pytest.raises(KeyError):
            parent.add()
        assert [app.client.get(it.id).state for it in jobs] == ["completed", "failed"]
    assert calls == ["child", "child", "parent"]


@pytest.mark.parametrize("way", ["result", "own error", "step"])
def test_nested_failures_do_not_multiply_attempts(app, way):
    levels = []

    def descend(level):
        levels.append(level)
        if level:
            below = nested.add(level - 1)
            if way != "own error":
                below.result()
        raise ConnectionError

    @app.task(workflow=way == "step")
    def nested(level):
        return quorate.current_job().step("descend", descend, level) if way == "step" else descend(level)

    with app.inline(), pytest.raises(quorate.StepFailed if way == "step" else ConnectionError):
        nested.add(2)
    assert levels == [2, 1] + [0] * 25


def test_a_failed_job_leaves_its_sibling_all_attempts(app):
    @app.task
    def flaky(failures):
        if quorate.current_job().attempt <= failures:
            raise ConnectionError

    parent = app.task(type="parent")(lambda: [flaky.add(it).id for it in (25, 24)])
    with app.inline() as jobs:
        with pytest.raises(ConnectionError):
            parent.add()
        assert [app.client.get(it.id).state for it in jobs] == ["completed", "failed", "completed"]


def test_endless_chains_end_with_an_error(app):
    @app.task
    def fork():
        fork.add()
        fork.add()

    @app.task
    async def poll():
        await poll.add_async()

    @app.task
    def follow():
        quorate.current_job().complete(then=[follow.job()])

    @app.task
    def after():
        after.options(depends_on=quorate.current_job().id).add()

    @app.task
    def snooze():
        quorate.current_job().release(1)

    @app.task
    def through_threads():
        with ThreadPoolExecutor(1) as pool:
            pool.submit(through_threads.add)
            pool.submit(through_threads.add)

    @app.task
    def count(n):
        return count.add(n - 1).result() + 1 if n else 0

    with app.inline():
        for add in (fork.add, follow.add, snooze.add, after.add, through_threads.add, lambda: asyncio.run(poll.add_async())):
            with pytest.raises(quorate.QuorateError, match="endless"):
                add()
        assert count.add(120).result() == 120


def test_recorded_jobs_do_not_run(app):
    send = app.task(type="send")(lambda to: pytest.fail(to))
    with app.inline(run=False) as jobs, pytest.raises(quorate.QuorateError, match="only recorded"):
        send.add(send.options(delay=2).add("a")).result()
    assert [it.state for it in jobs] == ["scheduled", "blocked"]
    assert (jobs[0].payload, jobs[0].raw["delay_ms"]) == ({"to": "a"}, 2000)


def test_progress_survives_a_snooze(app):
    @app.task
    def poll():
        job = quorate.current_job()
        if (cursor := job.job.progress or 0) < 3:
            job.progress(cursor + 1)
            job.release()
        return cursor

    with app.inline():
        assert poll.add().result() == 3


def test_a_job_waits_for_unfinished_dependencies(app):
    order = []

    @app.task
    async def step(name):
        await asyncio.sleep(0)
        order.append(name)

    @app.task
    def parent():
        job = quorate.current_job()
        step.options(depends_on=job.id).add("c")
        job.complete(then=[step.options(depends_on="a").job("b"), step.options(id="a").job("a")])

    async def concurrently():
        first = asyncio.create_task(step.options(id="d").add_async("d"))
        await asyncio.sleep(0)
        await (await step.options(depends_on="d").add_async("e")).wait()
        await first

    with app.inline():
        parent.add()
        asyncio.run(concurrently())
    assert order == list("abcde")


@pytest.mark.parametrize(
    "change",
    [
        {},
        {"payload": 1},
        {"priority": 1},
        {"delay": 9},
        {"max_attempts": 9},
        {"tags": {"a": "b"}},
        {"tags": {"baggage": "a=b"}},
    ],
)
def test_a_repeated_id_conflicts_as_with_a_server(app, client, change):
    def repeat(client):
        with suppress(quorate.IdConflict):
            return client.add(id=client.add(queue="repeated").id, queue="repeated", **change).is_duplicate

    real = repeat(client)
    client.cancel_all(queue="repeated")
    with app.inline(run=False):
        assert repeat(app.client) == real


def test_jobs_and_steps_have_the_default_attempts_of_a_server():
    app, calls = quorate.App(), []

    def fail():
        calls.append(1)
        raise ConnectionError

    plain = app.task(type="plain")(fail)
    steps = app.task(type="steps", workflow=True)(lambda: quorate.current_job().step("a", fail))
    for task, error in (plain, ConnectionError), (steps, quorate.StepFailed):
        calls.clear()
        with app.inline(), pytest.raises(error):
            task.add()
        assert len(calls) == 25


def test_children_inherit_the_share_and_tags_but_not_the_cost(app):
    child = app.task(type="child")(lambda: None)

    @app.task(workflow=True, share="acme", cost=9, unique="k", tags={"plan": "free", "region": "eu"})
    def parent():
        quorate.current_job().gather("all", [child.job(), child.options(share="own", cost=2, tags={"plan": "paid"}).job()])

    with app.inline() as jobs:
        parent.options(id="p").add()
    assert [(it.share, it.tags) for it in jobs[1:]] == [
        ("acme", {"plan": "free", "region": "eu", "quorate.parent": "p"}),
        ("own", {"plan": "paid", "region": "eu", "quorate.parent": "p", "quorate.cost": "2"}),
    ]
