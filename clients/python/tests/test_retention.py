"""Jobs whose retention has ended."""

from servers import AUTHORITY, ScriptedHandler, ScriptedServer

import quorate


class Tombstones(ScriptedHandler):
    def answer(self, _):
        self.say(200, {"work_id": "a", "state": "completed", "tombstone": "/old" in self.path})


def test_a_wait_warns_of_a_removed_result(caplog):
    with ScriptedServer(Tombstones) as server, quorate.Client(server.address, access_token=AUTHORITY.token) as client:
        assert [client.wait(it).result for it in ("new", "old")] == [None, None]
    assert caplog.messages == ["job old completed, but its result is no longer stored; see `queue retention`"]
