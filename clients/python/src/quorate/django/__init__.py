"""A backend for `django.tasks` and for the package `django_tasks`. `docs/django.md` has its settings."""

from ._app import get_app
from ._backend import QuorateBackend

__all__ = ["QuorateBackend", "get_app"]
