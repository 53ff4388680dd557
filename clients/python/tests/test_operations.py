"""What is done to many jobs, and to schedules, against a real server."""

import asyncio
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

import quorate
from quorate._servers import ServerPool


def fail(client, queue, *errors):
    """Add a job for each error, and have it fail with that."""
    jobs = client.add_all(({"to": error} for error in errors), queue=queue, max_attempts=1)
    for claimed in client.claim(queue, max=len(errors)):
        claimed.fail(claimed.payload["to"])
    return jobs


def test_jobs_are_retried_by_their_ids(client):
    first, _, third = fail(client, "chosen", "no", "no", "no")
    assert [it.queues for it in client.errors(queue="chosen")] == [{"chosen": 3}]
    assert client.retry_all(ids=(it.id for it in (first, third))) == 2
    assert client.count(queue="chosen", state="failed") == 1
    with pytest.raises(ValueError, match="leave it out"):
        client.cancel_all(ids=[])
    with pytest.raises(TypeError, match="only for calls that change jobs"):
        client.count(ids=[first.id])


def test_errors_say_what_to_retry(client):
    fail(client, "fails", "Timeout after 31 s", "timeout after 7 s", "no such address")
    timeouts = [it for it in client.errors(queue="fails") if "imeout" in it.error]
    assert client.count(queue="fails", state="failed") == 3
    assert sum(it.count for it in timeouts) == client.count(queue="fails", error="TIMEOUT") == 2
    assert client.get(timeouts[0].job).error == timeouts[0].example
    assert abs(datetime.now(UTC) - timeouts[0].last_at) < timedelta(minutes=1)
    assert sum(client.retry_all(queue="fails", error_group=it) for it in timeouts) == 2
    assert client.discard_all(queue="fails") == 1
    assert client.count(queue="fails", state=["pending", "scheduled"]) == 2
    assert client.cancel_all(queue="fails", text="AFTER 7") == 1


# Situation: a filter finds more jobs than the servers look at in one call. Claim: all of them are meant, and counted once.
def test_a_filter_goes_on_to_the_last_job(client):
    jobs = client.add_all(range(2345), queue="changes", tags={"of": "a b&c=ä:+"})
    assert client.change_all({"priority": 80, "tags": {"of": None, "is": "b"}}, queue="changes") == 2345
    assert (client.get(jobs[-1].id).priority, client.get(jobs[-1].id).tags) == (80, {"is": "b"})
    client.change(jobs[0].id, tags={"of": "a b&c=ä:+"}, payload=None, delay=timedelta(hours=1))
    assert client.count(queue="changes", tags={"is": "b", "of": "a b&c=ä:+"}, state="scheduled") == 1
    assert client.get(jobs[0].id).payload is None
    assert client.count(queue="changes", added_before=datetime.now(UTC) - timedelta(hours=1)) == 0
    soon = datetime.now(UTC) + timedelta(hours=1)
    assert client.count(queue="changes", ended_before=soon) == 0
    assert client.cancel_all(queue="changes") == 2345
    assert client.count(queue="changes", ended_before=soon) == 2345


def test_a_full_queue_takes_no_more_and_says_so(client):
    client.call("PUT", "/queues/narrow", {"max_jobs": 2})
    client.add_all(range(3), queue="wide")
    with pytest.raises(quorate.QueueFull, match="2 jobs were changed") as caught:
        client.change_all({"queue": "narrow"}, queue="wide")
    assert caught.value.details == {"count": 2}
    assert client.count(queue="wide") == 1


# Situation: a condition is empty, misspelt or of no use. Claim: no job is touched for it.
def test_a_bad_filter_finds_nothing(client):
    job = client.add(queue="kept")
    for nothing in ({"queue": None}, {"state": []}, {"state": None}):
        with pytest.raises(ValueError, match="leave it out"):
            client.cancel_all(**nothing)
    with pytest.raises(TypeError, match="queu"):
        client.cancel_all(queu="kept")
    with pytest.raises(TypeError, match="prio"):
        client.change_all({"prio": 1}, queue="kept")
    with pytest.raises(ValueError, match="added_since needs a time zone"):
        client.count(added_since=datetime.now())
    for call in (lambda: client.cancel_all(state="done"), lambda: client.change(job.id), lambda: client.count(queue="a b")):
        with pytest.raises(quorate.InvalidArgument):
            call()
    with pytest.raises(quorate.NotFound):
        client.change("nobody", priority=1)
    assert client.get(job.id).state == "pending"


def test_a_time_zone_may_be_a_zone_info(client):
    made = client.set_schedule("zoned", cron="@daily", time_zone=ZoneInfo("Europe/Berlin"))
    client.delete_schedule("zoned")

    assert made.time_zone == "Europe/Berlin"


def test_a_schedule_adds_jobs(client):
    options = {"cron": "30 3 * * mon-fri", "time_zone": "Europe/Berlin", "overlap": "skip"}
    made = client.set_schedule("report", {"of": "sales"}, queue="reports", lease=timedelta(minutes=2), **options)
    assert (made.cron, made.every, made.paused, made.last) == ("30 3 * * mon-fri", None, False, None)
    assert made.raw["job"] == {"payload": {"of": "sales"}, "queue": "reports", "lease_ms": 120_000}
    times = client.schedule("report", times=5).times
    assert len(times) == 5
    assert datetime.now(UTC) < times[0] < times[4]
    assert {at.minute for at in times} == {30}
    client.pause_schedule("report")
    assert client.schedule("report").paused
    client.resume_schedule("report")
    job = client.run_schedule("report")
    assert client.get(job.id).payload == {"of": "sales"}
    assert (client.schedule("report").last, client.schedule("report").paused) == (job.id, False)
    client.delete_schedule("report")
    assert client.schedule("report") is None
    client.set_schedule("often", queue="often", every=1)
    [claimed] = client.claim("often", wait=10)
    client.delete_schedule("often")
    claimed.complete()


def test_a_bad_schedule_is_refused(client):
    hourly = {"every": timedelta(hours=1)}
    for options in ({}, {"cron": "61 * * * *"}, hourly | {"cron": "@daily"}, hourly | {"id": "one"}, {"every": 0.1}):
        with pytest.raises(quorate.InvalidArgument):
            client.set_schedule("bad", **options)
    for name in ("a b", "a/b", "ä", "a?times=1"):
        with pytest.raises(quorate.InvalidArgument):
            client.set_schedule(name, **hourly)
    with pytest.raises(ValueError, match="name"):
        client.delete_schedule("")
    with pytest.raises(TypeError, match="evry"):
        client.set_schedule("bad", evry=60)
    with pytest.raises(quorate.NotFound):
        client.run_schedule("bad")
    assert client.schedule("bad") is None


# Situation: the response to each request is lost once. Claim: nothing is done twice, and what was done is told all the same.
def test_a_lost_answer_changes_nothing(client, monkeypatch):
    ask, lost = ServerPool._request, set()

    async def lose(self, server, connection, token, request, *rest):
        answer = await ask(self, server, connection, token, request, *rest)
        if request not in lost:
            lost.add(request)
            raise ConnectionResetError("the answer is lost")
        return answer

    fail(client, "lost", "a", "b")
    monkeypatch.setattr(ServerPool, "_request", lose)
    assert client.retry_all(queue="lost") == 2
    assert client.change_all({"priority": 1}, queue="lost") == 2
    client.set_schedule("lost", cron="@yearly", queue="lost")
    client.run_schedule("lost")
    assert client.schedule("lost").added == 1
    client.delete_schedule("lost")
    assert client.cancel_all(queue="lost") == 3


def test_asyncio_has_the_same_calls(server):
    async def run():
        async with quorate.AsyncClient(server.address, timeout=120) as client:
            names = [f"s{number:04}" for number in range(1001)]
            await asyncio.gather(*(client.set_schedule(name, cron="@yearly", paused=True) for name in names))
            assert [it.name for it in await client.schedules()] == names
            job = await client.run_schedule("s0000")
            assert await client.cancel_all(text="{}", state="pending", queue="default") == 0
            await client.change(job.id, queue="elsewhere")
            assert await client.cancel_all(queue="elsewhere") == 1
            await asyncio.gather(*map(client.delete_schedule, names))

    asyncio.run(run())


def test_a_job_knows_what_it_depends_on(client):
    parts = client.add_all([1, 2], queue="parts")
    total = client.add(queue="totals", depends_on=parts, on_dependency_failure="run")
    client.add(queue="totals", priority=0)
    first, second = client.claim("parts", max=2)
    first.complete({"sum": 1})
    second.fail("broken", retry=False)
    claimed, alone = client.claim("totals", max=2, wait=5, dependencies=True)
    known = {it.id: (it.state, it.result) for it in claimed.dependencies}
    assert (claimed.id, known) == (total.id, {first.id: ("completed", {"sum": 1}), second.id: ("failed", None)})
    assert alone.dependencies == []
    claimed.release()
    [claimed] = client.claim("totals")
    with pytest.raises(AttributeError, match="dependencies=True"):
        _ = claimed.dependencies
