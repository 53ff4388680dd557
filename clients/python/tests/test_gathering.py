"""Short jobs share requests, and no job waits for that without need."""

import sys

import pytest
from servers import until
from test_queue import running

import quorate
from quorate._servers import ServerPool

WORKER = sys.modules["quorate.worker"]


@pytest.fixture(autouse=True)
def long_windows(monkeypatch):
    """All jobs count as short, and a completion that waits for the timer fails its test."""
    for name in ("_GATHER_WINDOW", "_PREFETCH_WINDOW", "_START_TIMEOUT"):
        monkeypatch.setattr(WORKER, name, 600)


@pytest.fixture
def queue(request):
    return "".join(it for it in request.node.name if it.isalnum())


@pytest.fixture
def work(server, client, queue):
    def work(function, count, **options):
        worker = quorate.Worker(lambda job: function(job, worker), queue, client=quorate.AsyncClient(server.address), **options)
        with running(worker):
            until(lambda: client.count(queue=queue, state="completed") == count)

    return work


def test_one_slot_shares_requests(client, queue, work, monkeypatch):
    client.add_all(range(500), queue=queue)
    methods, call = [], ServerPool.call
    monkeypatch.setattr(ServerPool, "call", lambda *args, **options: methods.append(args[1]) or call(*args, **options))
    work(lambda *_: None, 500)
    assert methods.count("POST") <= 25


@pytest.mark.parametrize(("groups", "limit"), [(1, None), (3, None), (12, 1), (12, 4)])
def test_groups_and_limits_never_wait_for_the_timer(client, queue, work, groups, limit):
    client.set_queue(queue, max_leased=limit)
    for number in range(12):
        client.add(queue=queue, group=str(number % groups))
    work(lambda *_: None, 12)


def test_a_last_attempt_is_reported_before_the_next_job_ends(client, queue, work):
    jobs = [client.add(number, queue=queue, max_attempts=1 if number == 1 else 3) for number in range(5)]
    work(lambda job, _: job.payload == 2 and jobs[1].result(60), 5)


def test_a_long_job_does_not_hold_back_earlier_completions(client, queue, work, monkeypatch):
    monkeypatch.setattr(WORKER, "_GATHER_WINDOW", 0.5)
    jobs = client.add_all(range(10), queue=queue)
    work(lambda job, _: job.payload == 8 and jobs[7].result(60), 10)


def test_a_drain_that_ends_at_once_still_reports_finished_jobs(client, queue, work):
    def stop(job, worker):
        if job.payload == 8:
            worker.stop()
            until(lambda: job._claimed.is_settled)

    client.add_all(range(12), queue=queue)
    work(stop, 8, drain=0)
