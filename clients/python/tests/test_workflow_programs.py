"""Typical workflows. With `WORKFLOW_CHAOS=1`, they run on three servers while workers and leaders are killed."""

import os
from decimal import Decimal

import pytest
import workflow_programs as programs
from chaos import chaotic_cluster
from servers import until
from test_examples import running
from workflow_programs import Item, app, record, requests_of

import quorate

IS_CHAOS = bool(os.environ.get("WORKFLOW_CHAOS"))
TIMEOUT = 600 if IS_CHAOS else 60


@pytest.fixture(scope="module", autouse=True)
def workers(server, tmp_path_factory):
    with pytest.MonkeyPatch.context() as environment:
        environment.setenv("WORKFLOW_REQUESTS", str(tmp_path_factory.mktemp("requests")))
        if IS_CHAOS:
            environment.setenv("WORKFLOW_LATENCY", "0.5")
            with chaotic_cluster(tmp_path_factory.mktemp("cluster"), environment, "workflow_programs:app") as kills:
                yield
            print(f"killed {kills['workers']} workers and {kills['leaders']} leaders")
            assert kills["leaders"]
        else:
            environment.setenv("QUEUE_ADDR", server.address)
            with running(app.worker()):
                yield


def effects(job):
    """Return a job's successful requests. A killed worker may repeat its running steps, which the services ignore."""
    lines = [it for it in requests_of(job.id) if not it.startswith("#")]
    return list(dict.fromkeys(lines)) if IS_CHAOS else lines


def test_a_refunded_order_never_ships():
    record("saga", "# charge is down\n# ship is down\n# refund is down")
    job = programs.saga.options(id="saga").add()
    for failed, repaired in (("charge", ["charge"]), ("refund", ["refund", "ship"]), ("ship", [])):
        error = job.wait(TIMEOUT).error
        assert error.startswith(f"step {failed} failed: ConnectionError: {failed} is down")
        for service in repaired:
            record(job.id, f"# {service} is up")
        app.client.retry(job.id)
    assert "--only" not in job.wait(TIMEOUT).error
    with pytest.raises(quorate.WrongState) as refusal:
        app.client.retry(job.id, only="ship")
    assert "refund" in refusal.value.details["later_steps"]
    assert effects(job) == ["charge", "invoice", "refund"]


def test_the_approved_fallback_is_published():
    record("article", "# large model is down")
    job = programs.article.options(id="article").add()
    until(lambda: app.client.get(job.id).waiting_for, TIMEOUT)
    record(job.id, "# large model is up")
    app.client.send(job.id, "approval")
    job.result(TIMEOUT)
    review, publish = effects(job)
    assert review.removeprefix("review draft") == publish.removeprefix("publish draft")


def test_polling_outlasts_the_attempts_of_the_job():
    assert (job := programs.polling.add()).result(TIMEOUT) == "ready"
    assert len(requests_of(job.id)) >= 8


def test_an_approval_can_follow_a_reminder():
    job = programs.expense.add()
    until(lambda: app.client.get(job.id).waiting_for == "late decision", TIMEOUT)
    app.client.send(job.id, "approve", "ann")
    assert (job.result(TIMEOUT), effects(job)) == ("approve: ann", ["ask", "remind"])


def test_a_cart_applies_each_update_once():
    job, tea, jam = programs.cart.add(), Item("tea", Decimal("1.10")), Item("jam", Decimal("2.20"))
    for number, update in enumerate([("add", tea), ("add", jam), ("add", tea), ("remove", tea), ("checkout", None)]):
        until(lambda: app.client.get(job.id).waiting_for, TIMEOUT)
        app.client.send(job.id, *update, key=str(number))
        assert not app.client.send(job.id, *update, key=str(number))
    assert (job.result(TIMEOUT), effects(job)) == (["jam", "tea"], ["charge 3.30"])


def test_a_subscription_survives_an_error_in_each_month():
    assert (job := programs.subscription.add()).result(TIMEOUT) == 24
    assert effects(job) == [f"{job.id}/{month}/charge" for month in range(24)]


def test_a_chat_replies_to_all_messages_in_order():
    job, numbers = programs.chat.add(), range(1, 5001 if IS_CHAOS else 1001)
    with quorate.Client(timeout=TIMEOUT) as sender:  # A send waits while the mailbox is full, or the cluster has no leader.
        for number in numbers:
            sender.send(job.id, "say", number)
        sender.send(job.id, "leave")
    assert job.result(TIMEOUT) == len(numbers)
    assert effects(job) == [f"{it}: {it}" for it in numbers]
