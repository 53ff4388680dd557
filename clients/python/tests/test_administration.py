"""Lists of jobs, and the calls for queues."""

import pytest

import quorate


def test_jobs_are_listed_across_pages(client, monkeypatch):
    monkeypatch.setattr(quorate.aio, "_PAGE_MAX", 2)
    client.add_all(range(5), queue="listed", delay=3600)
    assert [it.payload for it in client.list(queue="listed")] == [0, 1, 2, 3, 4]
    assert [it.payload for it in client.list(queue="listed", order="newest", limit=3)] == [4, 3, 2]


def test_queues_are_shown_configured_and_paused(client):
    assert client.queue("configured") is None
    with pytest.raises(ValueError, match="empty"):
        client.queue("")
    client.set_queue("configured", max_leased=2, default_lease=5)
    settings = client.set_queue("configured", max_leased=None).settings
    assert (settings.get("max_leased"), settings["default_lease"]) == (None, 5)
    client.pause_queue("configured")
    client.add(queue="configured")
    assert [(it.paused, it.counts["pending"]) for it in client.queues() if it.name == "configured"] == [(True, 1)]
    client.resume_queue("configured")
    client.claim("configured")[0].complete()


def test_a_queue_can_be_paused_before_its_first_job(client):
    client.pause_queue("unused")
    assert client.queue("unused").paused


def test_costs_count_towards_a_rate_with_a_period(client):
    settings = client.set_queue("costly", rate=10, rate_period=3600).settings
    assert (settings["rate"], settings["rate_period"]) == (10, 3600)
    with pytest.raises(quorate.InvalidArgument, match="cost"):
        client.add(queue="costly", cost=11)
    client.add_all(range(3), queue="costly", cost=4)
    assert [it.job.tags for it in client.claim("costly", max=3)] == [{"quorate.cost": "4"}] * 2


def test_settings_with_a_rate_can_be_set_again(client):
    settings = client.set_queue("copied", rate_per_second=5).settings
    assert client.set_queue("copy", **settings).settings == settings
    assert client.set_queue("copy", **{**settings, "rate_per_second": 20}).settings["rate_per_second"] == 20


def test_a_queue_is_paused_for_a_time(client):
    client.add(queue="timed")
    client.pause_queue("timed", 600)
    assert (client.queue("timed").paused, client.claim("timed")) == (False, [])
    assert client.queue("timed").paused_until is not None
    client.resume_queue("timed")
    assert client.queue("timed").paused_until is None


def test_a_discard_goes_to_the_end_and_names_unsearched_archives(client, monkeypatch):
    pages = iter([{"count": 2, "next": "c1-2"}, {"count": 0, "next": "a1-1", "unsearched": ["n3"]}, {"count": 1, "next": None}])

    async def request(*_):
        return next(pages)

    monkeypatch.setattr(quorate.AsyncClient, "_request", request)
    with pytest.raises(quorate.ApiError, match="n3") as raised:
        client.discard_all(share="acme", state="completed")
    assert raised.value.details == {"count": 3, "unsearched": ["n3"]}


def test_a_discard_reports_results_that_are_still_needed(client, monkeypatch):
    async def request(*_):
        return {"count": 2, "skipped": 1, "next": None}

    monkeypatch.setattr(quorate.AsyncClient, "_request", request)
    assert client.discard_all(share="acme") == 2
    with pytest.raises(quorate.ApiError, match="depend") as raised:
        client.discard_all(share="acme", state="completed")
    assert raised.value.details == {"count": 2, "skipped": 1}


def test_a_filter_leaves_out_jobs_that_wait_for_no_message(client):
    client.add(1, queue="unwaiting")
    assert (client.count(queue="unwaiting"), client.count(queue="unwaiting", waiting_for="*")) == (1, 0)
    assert (client.count(queue="unwaiting", stopped=False), client.count(queue="unwaiting", stopped=True)) == (1, 0)
