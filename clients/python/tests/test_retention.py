"""Jobs whose retention has ended."""

import pytest
from servers import AUTHORITY, ScriptedHandler, ScriptedServer

import quorate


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
