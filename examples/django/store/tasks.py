"""The workflow of an order."""

import json
from typing import Any
from urllib.request import Request, urlopen

from django.conf import settings
from django.tasks import task

import quorate

from .models import Order


def post(path: str, key: str, **body: object) -> Any:
    """Call a partner. After an error, the step is retried with the same idempotency key."""
    with urlopen(
        Request(settings.PARTNERS + path, json.dumps(body).encode(), {"Idempotency-Key": key}), timeout=10
    ) as response:
        return json.load(response)


def book_pickup(order_id: int) -> None:
    """Ask the carrier for a pickup. A booking alone ships nothing."""
    if not post("/pickups", f"{order_id}/pickup", order=order_id)["accepted"]:
        raise quorate.Refuse("the carrier has no van")


def set_state(order_id: int, state: str) -> None:
    """Update an order."""
    Order.objects.filter(pk=order_id).update(state=state)


@task(workflow=True)
def fulfil(order_id: int, items: list[str]) -> None:
    """Charge, have Go print the labels, wait for an approval, and ship or refund."""
    job, cents = quorate.current_job(), 100 * len(items)
    assert isinstance(job, quorate.Claimed)
    job.step("charge", post, "/payments", f"{job.id}/charge", order=order_id, cents=cents)
    label = {"queue": "labels", "type": "label"}
    children = [label | {"payload": {"order": order_id, "item": it}} for it in items]
    try:
        labels = list(job.gather("labels", children).results())
        job.step("ask", set_state, order_id, "awaiting approval")
        job.receive("approval", ["approval"], timeout=86_400)
        job.step("book", book_pickup, order_id)
    except quorate.StepFailed, quorate.WaitTimedOut:  # These are saved, so every run gets them. `ChildFailed` is one, too.
        job.step("refund", post, "/payments", f"{job.id}/refund", order=order_id, cents=-cents)
        job.sleep("settlement", 2)
    else:
        # After a timeout, the parcel may be on its way. So a failure here refunds nothing: it fails the job, for `queue retry`.
        job.step("ship", post, "/shipments", f"{job.id}/ship", order=order_id, labels=labels)
    job.step("close", set_state, order_id, "closed")
