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
