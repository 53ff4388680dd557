"""Workers that end a job and claim the next one in the same request."""

import asyncio
import json
import sys
import threading
import time
from collections import deque
from contextlib import ExitStack

import pytest
from servers import AUTHORITY, ScriptedHandler, ScriptedServer, until
from test_queue import running

import quorate

#: Jobs that take longer are not prefetched, s.
LONG = 0.03


class Queue(ScriptedServer):
    """Gives its jobs to workers, and remembers what they asked for."""

    def __init__(self, jobs):
        super().__init__(Handler)
        self.jobs = deque(enumerate(jobs, 1))
        #: The calls, without heartbeats.
        self.heard = []
        #: What each claim got, by its `request_id`.
        self.granted = {}
        #: Returns the response to an end of a job that isn't carried out: a status and what it says, or neither.
        self.refuse = lambda _: None
        self.changed = threading.Condition()

    def claim(self, asked, most):
        until = time.monotonic() + asked.get("wait_ms", 0) / 1000
        with self.changed:
            while asked["request_id"] not in self.granted and not self.jobs and (left := until - time.monotonic()) > 0:
                self.changed.wait(left)
            if asked["request_id"] not in self.granted:
                taken = [self.jobs.popleft() for _ in range(min(most, len(self.jobs)))]
                self.granted[asked["request_id"]] = [
                    {"work_id": f"job-{token}", "token": token, "payload": payload, "attempt": 1, "lease_expires_in_ms": 30_000}
                    for token, payload in taken
                ]
            return self.granted[asked["request_id"]]

    def answer(self, path, body):
        """Return a status and what the API says with it."""
        if path == "/work/heartbeat":
            return 200, {"items": [{**it, "status": "extended"} for it in body["items"]], "lost": []}
        if path == "/work/announce":
            return 404, {"error": "not here", "code": "not_found"}
        self.heard.append((path, body))
        if path == "/work/claim_batch":
            return 200, {"items": self.claim(body, body["max"])}
        if path == "/work/release":
            return 200, {"status": "released", "work_id": body["work_id"]}
        if path == "/work/complete_batch":
            return 200, {"items": [self.end(it)[1] for it in body["items"]]}
        return self.end(body)

    def end(self, body):
        if refusal := self.refuse(body):
            return refusal
        done = {"status": "completed", "work_id": body["work_id"]}
        return 200, done | ({"next": (self.claim(body["next"], 1) or [None])[0]} if "next" in body else {})

    def calls(self, *paths):
        return [body for path, body in self.heard if path in paths]

    @property
    def ends(self):
        """The ends of jobs, in their order."""
        return [it for path, body in self.heard for it in body.get("items", [body]) if path in ENDS]


ENDS = ("/work/complete", "/work/complete_batch", "/work/fail")


class Handler(ScriptedHandler):
    def answer(self, body):
        if self.command == "GET":
            # Where the program `queue` is installed, it asks how to gossip for the worker.
            return self.say(404, {"error": "not here", "code": "not_found"})
        status, says = self.server.answer(self.path, json.loads(body))
        self.close_connection = status is None
        return status and self.say(status, says)


@pytest.fixture
def serve(monkeypatch):
    """Start a queue with jobs."""
    monkeypatch.setenv("QUEUE_ACCESS_TOKEN", AUTHORITY.token)
    # Otherwise a stall makes the heartbeat process requeue a job or repeat a claim, and the tests count the calls.
    monkeypatch.setattr(sys.modules["quorate.worker"], "_START_TIMEOUT", 60)
    with ExitStack() as servers:
        yield lambda jobs: servers.enter_context(Queue(jobs))


def sleep(job):
    time.sleep(LONG)
    if job.payload == "fails":
        raise ValueError("no")


async def sleep_async(job):
    await asyncio.sleep(LONG)
    if job.payload == "fails":
        raise ValueError("no")


def made(function, server, **options):
    return quorate.Worker(function, "mail", client=quorate.AsyncClient(server.address), **options)


# Situation: a worker does one job after the other, and some fail. Claim: it makes one call for each, and claims on its own only
# for the first, and to wait when there is none.
@pytest.mark.parametrize("function", [sleep, sleep_async])
def test_a_job_takes_one_call(serve, function):
    server = serve(["works", "fails"] * 10)
    with running(made(function, server, types=["letter"], lease=30, capacity={"cores": 2}, dependencies=True)):
        until(lambda: len(server.calls("/work/claim_batch")) == 2)
        assert [path for path, _ in server.heard[1:-1]] == ["/work/complete", "/work/fail"] * 10
    first, last = server.calls("/work/claim_batch")[:2]
    assert last["wait_ms"] == 20_000
    claims = [first, *(end["next"] for end in server.ends)]
    assert len({claim.pop("request_id") for claim in claims}) == 21
    del first["max"], first["wait_ms"]
    assert all(claim == first for claim in claims)


# Situation: a plain loop does jobs, and then breaks. Claim: it makes one call for each but the last, which is requeued.
def test_a_loop_takes_one_call_a_job(serve):
    server = serve(range(4))
    for job in quorate.Client(server.address).jobs("mail", lease=30):
        if job.payload == 3:
            break
    until(lambda: len(server.ends) == 4)
    assert ["next" in end for end in server.ends] == [True] * 3 + [False]
    assert len(server.calls("/work/claim_batch")) == 1


def test_an_end_that_is_repeated_claims_the_same_job(serve):
    server = serve(range(2))
    server.refuse = lambda _: (None, None) if len(server.ends) == 1 else None
    with running(made(sleep, server)):
        until(lambda: len(server.ends) == 3)
    first, again, second = server.ends
    assert first == again
    assert (second["work_id"], second["next"]["request_id"] != first["next"]["request_id"]) == ("job-2", True)


# Situation: the end of a job is refused, or gets no response. Claim: it is reported on its own, and the worker claims on its
# own.
@pytest.mark.parametrize("answer", [(409, {"error": "no", "code": "stale_token"}), (None, None)], ids=["refused", "lost"])
def test_an_error_does_not_keep_the_worker(serve, answer):
    server = serve(range(3))
    server.refuse = lambda end: answer if end["work_id"] == "job-1" and (answer[0] or "next" in end) else None
    client = quorate.AsyncClient(server.address, timeout=3)
    with running(quorate.Worker(sleep, "mail", client=client)):
        until(lambda: len(server.calls("/work/claim_batch")) == 3)
    assert "next" not in server.calls("/work/complete_batch")[0]["items"][0]
    assert [end["work_id"] for end in server.ends if "next" in end][-2:] == ["job-2", "job-3"]


def test_a_worker_that_stops_claims_nothing(serve):
    server = serve(range(3))
    begun, is_stopped = threading.Event(), threading.Event()

    def work(_):
        begun.set()
        time.sleep(LONG)
        is_stopped.wait(30)

    with running(worker := made(work, server)):
        assert begun.wait(30)
        worker.stop()
        is_stopped.set()
    assert [("next" in end, end["token"]) for end in server.ends] == [(False, 1)]
    assert len(server.calls("/work/claim_batch")) == 1


# Situation: a worker is told to stop, or its program ends, while the end of a job is on its way. Claim: the next job is
# requeued.
@pytest.mark.parametrize("how", ["stops", "is cancelled"])
def test_a_job_that_comes_too_late_goes_back(serve, how):
    server = serve(range(3))
    worker = made(sleep_async, server)
    begun, goes_on = threading.Event(), threading.Event()

    def hold(_):
        begun.set()
        goes_on.wait(10)

    server.refuse = hold

    async def main():
        working = asyncio.create_task(worker.work())
        assert await asyncio.to_thread(begun.wait, 10)
        if how == "stops":
            worker.stop()
            await asyncio.sleep(0.1)
            goes_on.set()
            await working

    asyncio.run(main())
    goes_on.set()
    assert [end["token"] for end in server.ends] == [1]
    assert 2 in [job["token"] for job in server.calls("/work/release")]


# Situation: a worker has a free slot, and a claim waits for a job for it. Claim: the end of another job claims none.
def test_one_claim_at_a_time(serve):
    server = serve([0])
    with running(made(sleep, server, concurrency=2)):
        until(lambda: server.ends and len(server.calls("/work/claim_batch")) >= 2)
    assert "next" not in server.ends[0]


# Situation: two jobs end at the same time. Claim: neither claims, and one claim follows for both slots.
def test_jobs_that_end_together_claim_together(serve):
    server = serve(range(2))
    begun, end = [], asyncio.Event()

    async def work(job):
        begun.append(job)
        if len(begun) == 2:
            await asyncio.sleep(LONG * 2)
            end.set()
        await end.wait()

    with running(made(work, server, concurrency=2)):
        until(lambda: len(server.calls("/work/claim_batch")) == 2 and len(server.ends) == 2)
    assert not any("next" in end for end in server.ends)
    assert [claim["max"] for claim in server.calls("/work/claim_batch")[:2]] == [2, 2]


def test_a_long_poll_warns_while_it_retries(serve, caplog):
    server = serve([])
    server.answer = lambda *_: (200, {"items": []}) if "keeps failing" in caplog.text else (None, None)
    with quorate.Client(server.address, patience=0.5) as client:
        assert not client.claim("mail", wait=20)
