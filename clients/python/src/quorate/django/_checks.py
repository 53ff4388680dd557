"""The system check for the setting `TASKS`."""

import sys
from collections.abc import Iterator
from contextlib import suppress
from importlib import import_module
from typing import Any

from django.apps import apps
from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.utils.module_loading import autodiscover_modules, import_string

from .._options import closest
from .._validation import validated
from ..errors import QuorateError
from ..jobs import as_sent
from ._backend import QuorateBackend
from ._convert import package_of
from ._settings import WORKFLOW_OPTIONS, BackendSettings


def check_settings(**_: Any) -> Iterator[Any]:
    """Report invalid options, and overrides for paths that aren't tasks."""
    clusters: dict[str | None, object] = {}
    for alias, params in getattr(settings, "TASKS", {}).items():
        if not is_quorate(params.get("BACKEND", "")):
            continue
        where = f"TASKS[{alias!r}]"
        try:
            backend = BackendSettings(params)
            for options in (backend.defaults, *backend.overrides.values()):
                validated(as_sent(None, {name: it for name, it in options.items() if name not in WORKFLOW_OPTIONS}))
        except (ImproperlyConfigured, QuorateError, TypeError, ValueError) as error:
            yield checks.Error(str(error), obj=where, id="quorate.E001")
            continue
        if backend.has_outbox and (problem := _outbox_problem(backend, clusters)):
            yield checks.Error(problem, obj=where, id="quorate.E002")
        for path in backend.overrides:
            if path not in (neighbours := _tasks_in(path.rpartition(".")[0])):
                autodiscover_modules("tasks")
                others = [it for module in list(sys.modules) if module.endswith(".tasks") for it in _tasks_in(module)]
                close = closest(path, neighbours + others)
                hint = f"Did you mean {close!r}?" if close else "Use the dotted path of the task's function."
                message = f"OPTIONS['tasks'] names {path!r}, which isn't a task, so its options have no effect."
                yield checks.Warning(message, hint, where, "quorate.W001")


def _outbox_problem(backend: BackendSettings, clusters: dict[str | None, object]) -> str | None:
    database, addresses = backend.database, backend.client.get("addresses")
    if clusters.setdefault(database, addresses) != addresses:
        return "Backends with different addresses can't share an outbox. Give this one another OPTIONS['database']."
    if database not in connections or connections[database].vendor != "postgresql":
        return (
            f"The outbox requires PostgreSQL, and DATABASES[{database!r}] isn't. Set OPTIONS['database'], or remove 'outbox'."
        )
    if not apps.is_installed("quorate.django.outbox"):
        return "The outbox requires its table: add 'quorate.django.outbox' to INSTALLED_APPS, and run `manage.py migrate`."
    return None


def is_quorate(path: str) -> bool:
    """Return whether a `BACKEND` is Quorate's."""
    with suppress(ImportError, TypeError):
        return issubclass(import_string(path), QuorateBackend)
    return False


def _tasks_in(module: str) -> list[str]:
    with suppress(ImportError, TypeError, ValueError):
        return [it.module_path for it in list(vars(import_module(module)).values()) if package_of(it)]
    return []
