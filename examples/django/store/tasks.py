"""The workflow of an order. With Django 6, you can import from `django.tasks` instead."""

import json
from typing import Any
from urllib.request import Request, urlopen

from django.conf import settings
from django_tasks import task

import quorate

from .models import Order


def post(path: str, key: str, **body: object) -> Any:
    """Call a partner. After an error, the step is retried with the same idempotency key."""
    with urlopen(
        Request(settings.PARTNERS + path, json.dumps(body).encode(), {"Idempotency-Key": key}), timeout=10
    ) as response:
        return json.load(response)


def ship(order_id: int, labels: list[str]) -> None:
    """Only a clear rejection ends this step: after a timeout, the parcel may be on its way."""
    if not post("/carrier", str(order_id), order=order_id, labels=labels)["accepted"]:
        raise quorate.Refuse("the carrier has rejected the parcel")


def set_state(order_id: int, state: str) -> None:
    """Update an order."""
    Order.objects.filter(pk=order_id).update(state=state)


@task(workflow=True)
def fulfil(order_id: int, items: list[str]) -> None:
    """Charge, have Go print the labels, wait for an approval, and ship or refund."""
    job, cents = quorate.current_job(), 100 * len(items)
    assert isinstance(job, quorate.Claimed)
    job.step("charge", post, "/payments", f"{job.id}/charge", order=order_id, cents=cents)
    children = [{"queue": "labels", "type": "label", "payload": {"order": order_id, "item": it}} for it in items]
    labels = list(job.gather("labels", children).results())
    job.step("ask", set_state, order_id, "awaiting approval")
    job.wait_for("approval")
    try:
        job.step("ship", ship, order_id, labels)
    except quorate.Refuse:  # This includes `StepFailed`.
        job.step("refund", post, "/payments", f"{job.id}/refund", order=order_id, cents=-cents)
        job.sleep("settlement", 2)
    job.step("close", set_state, order_id, "closed")
