"""The shop's views, and those of its mock partners. A real shop would add authentication and CSRF protection."""

import json

from django.db import transaction
from django.http import HttpRequest, JsonResponse
from django.urls import path
from django.views.decorators.http import require_POST

import quorate.django

from .models import Order, Payment, Shipment
from .tasks import fulfil


def place(request: HttpRequest) -> JsonResponse:
    """Create an order and its job in one transaction. The form's `key` makes a repeated request harmless."""
    key, items = request.POST.get("key"), request.POST.getlist("item")
    if not key or not items:
        return JsonResponse({"error": "an order needs a key and an item"}, status=400)
    with transaction.atomic():
        order, is_new = Order.objects.get_or_create(key=key, defaults={"items": items})
        if is_new:
            order.job = fulfil.enqueue(order.pk, items).id
            order.save()
        if "unicorn" in order.items:
            transaction.set_rollback(True)
            return JsonResponse({"error": "out of stock"}, status=409)
    return JsonResponse({"order": order.pk}, status=201)


def approve(_: HttpRequest, id: int) -> JsonResponse:
    """Let an order ship. Repeating the message has no effect."""
    if not Order.objects.filter(pk=id, state="awaiting approval").update(is_approved=True):
        return JsonResponse({"error": "the order isn't awaiting approval"}, status=409)
    quorate.django.get_app().client.send(Order.objects.get(pk=id).job, "approval", key="approval")
    return JsonResponse({})


def pay(request: HttpRequest) -> JsonResponse:
    """Mock a payment service, which books each idempotency key once."""
    Payment.objects.get_or_create(key=request.headers["Idempotency-Key"], defaults=json.loads(request.body))
    return JsonResponse({})


def book(request: HttpRequest) -> JsonResponse:
    """Mock a carrier that has no van for every fifth order, but would have one at a second request."""
    shipment, is_first = Shipment.objects.get_or_create(order=json.loads(request.body)["order"])
    return JsonResponse({"accepted": not (is_first and shipment.order % 5 == 0)})


def ship(request: HttpRequest) -> JsonResponse:
    """Mock the carrier's pickup of a parcel."""
    body = json.loads(request.body)
    Shipment.objects.filter(order=body["order"]).update(labels=body["labels"])
    return JsonResponse({})


VIEWS = {"orders": place, "orders/<int:id>/approve": approve, "payments": pay, "pickups": book, "shipments": ship}
urlpatterns = [path(route, require_POST(view)) for route, view in VIEWS.items()]
