"""Jobs with `unique`: an add that is merged returns the other job."""

import asyncio
import hashlib
import json
from pathlib import Path

import pytest

import quorate
from quorate._task_schedules import set_schedules
from quorate._unique import key_of


@pytest.fixture
def queue(request, client):
    """The name of a queue that the test has for itself."""
    name = f"unique-{hashlib.sha256(request.node.name.encode()).hexdigest()[:8]}"
    yield name
    client.cancel_all(queue=name)


def test_keys_match_the_shared_vectors():
    for vector in json.loads((Path(__file__).parents[2] / "conformance/vectors.json").read_text())["unique_keys"]:
        assert key_of(json.loads(vector["payload"])) == vector["key"]
    assert key_of({9: (1,), 10: None}) == key_of({"10": None, "9": [1]})


@pytest.mark.parametrize(
    ("mode", "payload", "merges_after_start"), [(None, 1, True), ("skip", 1, True), ("follow", 1, False), ("replace", 2, False)]
)
def test_a_merged_add_returns_the_other_job(client, queue, mode, payload, merges_after_start):
    first, second = (client.add(number, queue=queue, unique="album/7", on_duplicate=mode) for number in (1, 2))
    assert (first.is_duplicate, second.is_duplicate, second.id) == (False, True, first.id)
    [job] = client.claim(queue, max=2)
    assert (job.payload, job.job.tags) == (payload, {"unique": "album/7"})
    third = client.add(3, queue=queue, unique="album/7", on_duplicate=mode)
    assert (third.is_duplicate, third.id == first.id) == (merges_after_start, merges_after_start)
    job.complete("done")
    assert second.result(20) == "done"


def test_adds_of_one_request_merge(server, client, queue):
    a, b, again = client.add_all(["a", "b", "a"], queue=queue, unique=True)
    assert (again.id, again.is_duplicate, b.is_duplicate) == (a.id, True, False)

    async def add():
        async with quorate.AsyncClient(server.address) as other:
            return await asyncio.gather(*(other.add(it, queue=queue, unique=True) for it in "bcc"))

    other_b, c, other_c = asyncio.run(add())
    assert (other_b.id, other_c.id, client.count(queue=queue)) == (b.id, c.id, 3)


def test_a_task_is_unique_by_its_arguments(server, client, queue):
    app = quorate.App(server.address)

    @app.task(queue=queue, unique=True, on_duplicate="follow")
    def index(a: list[int | str], b: dict[str, None]) -> None:
        pass

    first = index.add([1, "é"], {"c": None})
    assert client.get(first.id).tags == {"unique": key_of({"a": [1, "é"], "b": {"c": None}})}
    assert asyncio.run(index.add_async(b={"c": None}, a=[1, "é"])).id == first.id
    assert not index.add([2], {}).is_duplicate
    assert not index.options(unique=False).add([2], {}).is_duplicate
    with pytest.raises(quorate.InvalidArgument, match="depends_on"):
        index.add(first, {})
    # Jobs that follow from another one merge as well.
    client.add(queue=queue, type="before")
    [before] = client.claim(queue, types=["before"])
    before.complete(then=[index.job([number], {}) for number in (2, 3, 3)])
    assert client.count(queue=queue, type="index") == 4


def test_the_schedule_of_a_unique_task_has_no_key(server, client, queue):
    app = quorate.App(server.address)
    task = app.task(type=queue, queue=queue, cron="0 0 1 1 *", unique=True, on_duplicate="follow")(lambda: None)
    set_schedules(client, {queue: task._options})
    assert "unique" not in client.get(client.run_schedule(queue).id).tags
    client.delete_schedule(queue)
    with pytest.raises(quorate.InvalidArgument, match="overlap"):
        client.set_schedule(queue, cron="0 0 1 1 *", **task.job())


@pytest.mark.parametrize(
    "options",
    [{"unique": ""}, {"unique": "é" * 2049}, {"unique": 1}, {"on_duplicate": "skip"}, {"unique": "a", "on_duplicate": "b"}],
)
def test_a_wrong_key_or_mode_is_refused(client, queue, options):
    with pytest.raises(quorate.InvalidArgument, match=list(options)[-1]):
        client.add(queue=queue, **options)


def test_inline_mode_runs_every_add():
    app, calls = quorate.App(), []

    @app.task(unique=True, on_duplicate="replace", share="a")
    def note() -> None:
        calls.append(quorate.current_job().attempt)
        if len(calls) == 1:
            raise quorate.Retry("busy", pause_share=60)

    with app.inline():
        assert note.add().id != note.add().id
    assert calls == [1, 2, 1]
