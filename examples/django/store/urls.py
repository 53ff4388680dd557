"""The shop's views, and those of its mock partners."""

import json

from django.db import transaction
from django.http import HttpRequest, JsonResponse
from django.urls import path

import quorate.django

from .models import Order, Payment, Shipment
from .tasks import fulfil


def place(request: HttpRequest) -> JsonResponse:
    """Create an order and its job in one transaction."""
    with transaction.atomic():
        order = Order.objects.create(items=request.POST.getlist("item"))
        order.job = fulfil.enqueue(order.pk, order.items).id
        order.save()
        if "unicorn" in order.items:
            transaction.set_rollback(True)
            return JsonResponse({"error": "out of stock"}, status=409)
    return JsonResponse({"order": order.pk}, status=201)


def approve(_: HttpRequest, id: int) -> JsonResponse:
    """Let an order ship. Repeating the signal has no effect."""
    quorate.django.get_app().client.signal(Order.objects.get(pk=id, state="awaiting approval").job, "approval", True)
    return JsonResponse({})


def pay(request: HttpRequest) -> JsonResponse:
    """Mock a payment service, which books each idempotency key once."""
    Payment.objects.get_or_create(key=request.headers["Idempotency-Key"], defaults=json.loads(request.body))
    return JsonResponse({})


def carry(request: HttpRequest) -> JsonResponse:
    """Mock a carrier that rejects every fifth order, but would accept it at a second request."""
    body = json.loads(request.body)
    shipment, is_first = Shipment.objects.get_or_create(order=body["order"])
    if is_accepted := not (is_first and shipment.order % 5 == 0):
        shipment.labels = body["labels"]
        shipment.save()
    return JsonResponse({"accepted": is_accepted})


urlpatterns = [path("orders", place), path("orders/<int:id>/approve", approve), path("payments", pay), path("carrier", carry)]
