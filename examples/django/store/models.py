"""The shop's own table, and those of its mock partners."""

from django.db import models


class Order(models.Model):
    """An order. Its state is `new`, `awaiting approval` or `closed`."""

    key = models.CharField(unique=True)
    items = models.JSONField()
    job = models.CharField()
    state = models.CharField(default="new")
    is_approved = models.BooleanField(default=False)


class Payment(models.Model):
    """A charge, or a refund with a negative amount."""

    key = models.CharField(unique=True)
    order = models.BigIntegerField()
    cents = models.IntegerField()


class Shipment(models.Model):
    """The carrier's record of an order. It has labels once the parcel is on its way."""

    order = models.BigIntegerField(unique=True)
    labels = models.JSONField(null=True)
