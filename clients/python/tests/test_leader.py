"""A client whose first server follows, and whose second server leads."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from servers import AUTHORITY, ScriptedHandler, ScriptedServer

import quorate
from quorate import _leader

FAULTS = {
    "closes": lambda it: setattr(it, "close_connection", True),
    "proxy refuses": lambda it: it.say(413, "too large"),
    "proxy fails": lambda it: it.say(500, "broken"),
    "limits": lambda it: it.reply(429, {"code": "rate_limited", "error": "No.", "retryable": True}),
    "stops": lambda it: it.reply(503, {"code": "shutting_down", "error": "No.", "retryable": True}),
    "denies": lambda it: it.reply(403, {"code": "forbidden", "error": "No."}),
}


class Member(ScriptedHandler):
    """Responds with its server's name. A fault affects only writes, so health checks don't notice it."""

    def answer(self, _):
        self.server.paths.append(self.path)
        if self.command == "POST" and self.server.fault:
            return self.server.fault(self)
        time.sleep(self.server.distance)
        return self.reply(200, {"by": self.server.name})

    def reply(self, status, body):
        it = self.server
        self.say(status, body, f"X-Queue-Node: {it.name}\r\nX-Queue-Leader: {it.leader}\r\nX-Queue-Cluster: {it.cluster}\r\n")


@pytest.fixture(params=["sync", "asyncio"])
def cluster(request):
    """A function that posts and returns who responded, the follower, and the leader. Writes have moved to the leader."""
    with ScriptedServer(Member) as follower, ScriptedServer(Member) as leader, asyncio.Runner() as runner:
        for name, server in {"n1": follower, "n2": leader}.items():
            server.name, server.leader, server.fault, server.paths = name, "n2", None, []
            server.cluster, server.distance = "a", 0
        make, run = (quorate.Client, lambda it: it) if request.param == "sync" else (quorate.AsyncClient, runner.run)
        client = make([follower.address, leader.address], access_token=AUTHORITY.token)

        def post(path="/work/add", **options):
            return run(client.call("POST", path, {}, **options))["by"]

        deadline = time.monotonic() + 60
        while post() != "n2":
            assert time.monotonic() < deadline
        yield post, follower, leader
        run(client.close())


def test_only_job_writes_go_to_the_leader(cluster):
    post, *_ = cluster
    assert [post("/admin/reload"), post("/work/claim", waits=1), post("/work/complete_batch")] == ["n1", "n1", "n2"]


@pytest.mark.parametrize("fault", FAULTS)
def test_a_failing_leader_costs_one_attempt(cluster, fault):
    post, _, leader = cluster
    leader.fault, leader.paths = FAULTS[fault], []
    assert {post() for _ in range(5)} == {"n1"}
    assert leader.paths.count("/work/add") == 1


@pytest.mark.parametrize("health_check_after", [10, 0.01])
def test_a_write_leaves_a_replaced_leader(cluster, request, monkeypatch, health_check_after):
    post, follower, leader = cluster
    follower.distance = 2 * _leader.ASK_TIMEOUT
    monkeypatch.setattr("quorate._servers._HEALTH_CHECK_TIMEOUT", 10)
    monkeypatch.setattr("quorate._servers._HEALTH_CHECK_AFTER", health_check_after)
    ended = threading.Event()
    request.addfinalizer(ended.set)
    leader.fault, follower.leader = lambda _: ended.wait(60), "n1"
    assert post() == "n1"


def test_a_call_with_little_time_stays_at_the_follower(cluster, monkeypatch):
    post, *_ = cluster
    monkeypatch.setattr("quorate._servers.TIME_LEFT_MIN", 3600)
    assert post() == "n1"


def test_a_leader_of_another_cluster_gets_no_writes(cluster):
    post, _, namesake = cluster
    namesake.cluster = "b"
    post()
    assert {post() for _ in range(40)} == {"n1"}


def test_writes_leave_an_address_that_no_longer_leads(cluster):
    post, _, balancer = cluster
    balancer.name = "n3"
    assert [post(), post()] == ["n3", "n1"]


def test_searches_for_the_same_leader_become_rare(monkeypatch):
    search = _leader.LeaderSearch()
    for now, leader, expected in [(0, "n2", 1), (5, "n2", 1), (10, "n2", 0), (15, "n2", 1), (15, "n3", 1)]:
        monkeypatch.setattr(_leader, "monotonic", lambda now=now: now)
        assert sum(search.count_write(leader) for _ in range(100)) == expected


def test_a_silent_follower_is_asked_rarely(monkeypatch):
    search = _leader.LeaderSearch()
    for now, expected in [(0, True), (0.5, False), (1, True)]:
        monkeypatch.setattr(_leader, "monotonic", lambda now=now: now)
        assert search.take_watch() == expected
    search.note_watch_response(0.9)
    assert search.take_watch()


def test_waiting_calls_share_a_health_check_and_stay_while_the_server_responds():
    checked, over = threading.Event(), threading.Event()

    class Slow(ScriptedHandler):
        def answer(self, _):
            paths.append(self.path)
            if self.path == "/health":
                checked.set()
            if self.path != "/quick":
                over.wait(60)
            self.say(200, {})

    paths = []
    with ScriptedServer(Slow) as first, ScriptedServer(Slow) as second, ThreadPoolExecutor(9) as pool:
        client = quorate.Client([first.address, second.address], access_token=AUTHORITY.token)
        calls = [pool.submit(client.call, "POST", "/slow", {}) for _ in range(8)]
        assert checked.wait(60)
        for _ in range(20):  # Longer than a health check may take.
            client.call("GET", "/quick")
            time.sleep(0.1)
        over.set()
        assert [it.result() for it in calls] == [{}] * 8
        assert paths.count("/slow") == 8
        assert paths.count("/health") < 4
