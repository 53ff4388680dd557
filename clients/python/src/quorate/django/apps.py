"""The entry for `INSTALLED_APPS`."""

from __future__ import annotations

from django.apps import AppConfig


class QuorateConfig(AppConfig):
    """Provides the command `quorate_worker`."""

    name = "quorate.django"
    label = "quorate"
