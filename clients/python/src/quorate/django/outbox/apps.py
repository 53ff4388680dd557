"""The entry for `INSTALLED_APPS`."""

from .. import apps


class OutboxConfig(apps.QuorateConfig):
    """Provides the table `quorate_outbox`, and the command `quorate_relay`."""

    name = "quorate.django.outbox"
    label = "quorate_outbox"
