"""Carries Django's cache connections from job to job. Django keeps them in a context variable, which starts empty."""

import sys
from typing import Any

#: Django's storage of connections, and the connections by alias.
Caches = tuple[object, dict[str, Any]]


def save_caches() -> Caches | None:
    """Return the connections of the current context, if the program uses Django's cache."""
    if "django.core.cache" not in sys.modules:
        return None
    caches: Any = getattr(sys.modules["django.core.cache"], "caches", None)
    if caches is None or "settings" not in vars(caches):
        return None
    return caches._connections, {alias: caches[alias] for alias in caches if hasattr(caches._connections, alias)}


def restore_caches(saved: Caches | None) -> None:
    """Put connections into the current context. After `override_settings`, Django no longer reads their storage."""
    if saved is not None:
        for alias, connection in saved[1].items():
            setattr(saved[0], alias, connection)
