"""Callers learn about merged adds, superseded jobs and dead letters."""

import asyncio

import pytest
from test_queue import running

import quorate


@pytest.fixture
def queue(request, client):
    name = "".join(it for it in request.node.name if it.isalnum())[-50:]
    yield name
    client.cancel_all(queue=name)


@pytest.mark.parametrize("how", ["add", "add_all", "then"])
def test_merges_that_drop_options_warn_once(client, queue, caplog, how):
    client.add_all(range(2), queue=queue, unique="k", share="a", delay=600)
    assert not caplog.records
    other = {"queue": queue, "unique": "k", "share": "b"}
    for _ in range(3):
        if how == "then":
            client.add(queue=queue)
            client.claim(queue)[0].complete(then=[other])
        else:
            getattr(client, how)([1, 2], **other)
    [message] = caplog.messages
    assert "share" in message


@pytest.mark.parametrize(("mode", "warnings"), [("skip", 1), ("follow", 0)])
@pytest.mark.parametrize("is_async", [False, True])
def test_an_add_that_merges_into_its_caller_warns(server, queue, caplog, mode, warnings, is_async):
    def poll():
        task.options(delay=600).add()

    async def poll_async():
        await task.options(delay=600).add_async()

    app = quorate.App(server.address)
    task = app.task(queue=queue, unique="feed", on_duplicate=mode)(poll_async if is_async else poll)
    with running(app.worker()):
        task.add().result(20)
    assert caplog.text.count('on_duplicate="follow"') == warnings


def test_a_superseded_job_says_so(client, queue):
    old = client.add(1, queue=queue, unique="k", on_duplicate="replace")
    [job] = client.claim(queue)
    client.add(2, queue=queue, unique="k", on_duplicate="replace")
    job.fail("down")
    with pytest.raises(quorate.JobEnded, match="was cancelled: superseded by a newer job"):
        old.result(20)


def test_a_deleted_dead_letter_has_failed(server, client, queue):
    client.call("PUT", f"/queues/{queue}-dead", {"private": True})
    client.call("PUT", f"/queues/{queue}", {"dead_letters_to": f"{queue}-dead"})
    deleted, repaired = client.add_all([None, 0], queue=queue, max_attempts=1)
    for job in client.claim(queue, max=2):
        job.fail("down")
    for job in client.claim(f"{queue}-dead", max=2):
        job.complete(job.payload)
    assert (repaired.result(20), repaired.wait().dead_letter_of) == (0, queue)
    with pytest.raises(quorate.JobEnded, match=f"failed in queue {queue}, and its dead letter was deleted"):
        deleted.result(20)
    with pytest.raises(quorate.JobEnded):
        asyncio.run(quorate.AsyncAdded(quorate.AsyncClient(server.address), deleted.id).result(20))


def test_keys_are_any_text(client, queue):
    key = "ann@example.org/a b+c&d=%20,#?" + "é" * 2033
    added = client.add(queue=queue, unique=key, group=key, share=key)
    [job] = client.claim(queue)
    client.add(queue=queue, share="other")
    found = client.get(added.id)
    assert job.share == found.share == found.raw["group"] == found.tags["unique"] == key
    assert client.count(share=key) == client.cancel_all(share=key) == 1


def test_a_retry_can_ignore_dependencies(client, queue):
    parent = client.add(queue=queue, max_attempts=1)
    one, other = client.add_all(range(2), queue=queue, depends_on=[parent])
    client.claim(queue)[0].fail("down")
    client.wait_all([one, other])
    client.retry(one.id, ignore_dependencies=True)
    assert client.retry_all(ids=[other.id], ignore_dependencies=True) == 1
    assert client.count(queue=queue, state="pending") == 2


def test_a_wait_reports_each_failed_attempt_once(client, queue, caplog):
    added = client.add(queue=queue)
    client.claim(queue)[0].fail("no route", retry_in=0)
    client.claim(queue)[0].fail("no host\n  in line 3", retry_in=600)
    with pytest.raises(TimeoutError, match=r"\(attempt 2 of 25 failed: no host\)"):
        added.result(1.5)
    first, second = caplog.messages
    assert first == f"job {added.id}: attempt 1 of 25 failed: no route; the next attempt has started"
    assert second.startswith(f"job {added.id}: attempt 2 of 25 failed: no host; the next attempt is due in ")


def test_a_wait_reports_a_failed_step(client, queue, caplog):
    added = client.add(queue=queue)
    client.claim(queue)[0].release(600, reason="step ship failed: OSError: down")
    with pytest.raises(TimeoutError, match="step ship failed: OSError: down"):
        added.wait(0)
    assert len(caplog.messages) == 1


def test_a_wait_omits_the_failures_before_a_retry(client, queue, caplog):
    added = client.add(queue=queue)
    client.claim(queue)[0].fail("no route", retry=False)
    client.retry(added.id)
    with pytest.raises(TimeoutError):
        added.wait(0)
    assert caplog.messages == []
