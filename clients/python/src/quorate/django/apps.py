"""The entry for `INSTALLED_APPS`."""

from django.apps import AppConfig
from django.core import checks

from ._checks import check_settings


class QuorateConfig(AppConfig):
    """Provides the command `quorate_worker`, and a check of the settings."""

    name = "quorate.django"
    label = "quorate"

    def ready(self) -> None:
        """Register the check."""
        checks.register(check_settings)
