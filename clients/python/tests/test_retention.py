"""Jobs whose retention has ended."""

import asyncio
from types import SimpleNamespace

import pytest
from servers import AUTHORITY, ScriptedHandler, ScriptedServer

import quorate
from quorate._dependencies import dependencies
from quorate.jobs import OmittedDependency


class Tombstones(ScriptedHandler):
    def answer(self, _):
        if self.path == "/work/add_batch":
            return self.say(200, {"items": [{"work_id": "old"}]})
        kept = {"result": 7} if "/evicted" in self.path else {}
        return self.say(200, {"work_id": "a", "state": "completed", "tombstone": "/new" not in self.path} | kept)


def test_a_wait_warns_of_a_removed_result(caplog):
    with ScriptedServer(Tombstones) as server, quorate.Client(server.address, access_token=AUTHORITY.token) as client:
        assert [client.wait(it).result for it in ("new", "old", "evicted")] == [None, None, 7]
    assert caplog.messages == ["job old completed, but its result is no longer stored; see `queue retention`"]


def test_a_removed_result_raises_unless_the_task_returns_nothing():
    with ScriptedServer(Tombstones) as server:
        app = quorate.App(server.address, access_token=AUTHORITY.token)

        @app.task
        def nothing() -> None: ...

        @app.task
        def maybe() -> int | None: ...

        assert nothing.add().result() is None
        for added in (maybe.add(), app.client.add()):
            with pytest.raises(LookupError, match="queue retention"):
                added.result()


def argument(is_listed, **found):
    """Return what a task that was added at 20 ms gets for the dependency `a`, which its claim omits or lacks."""

    async def get(id):
        fields = found if id == "a" else {"depends_on": ["a"], "added_at_ms": 20}
        return quorate.Job.of({"work_id": id, "state": "completed"} | fields)

    listed = [OmittedDependency("a", "completed")] * is_listed
    job = SimpleNamespace(id="b", dependencies=listed, _client=SimpleNamespace(get=get))
    return asyncio.run(dependencies(job, {None: "a"}, with_types=False))[None].result


def test_an_argument_is_read_from_an_archived_or_evicted_job():
    assert [argument(False, added_at_ms=20, result=7), argument(True, tombstone=True, result=7)] == [7, 7]


@pytest.mark.parametrize(
    ("is_listed", "found"),
    [(True, {"tombstone": True}), (True, {"state": "pending"}), (False, {"added_at_ms": 21, "result": 7})],
)
def test_a_lost_argument_names_the_limit_and_is_not_taken_from_a_later_job(is_listed, found):
    with pytest.raises(LookupError, match="queue retention"):
        argument(is_listed, **found)
