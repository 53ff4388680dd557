"""Reads a backend's entry of the setting `TASKS`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

_CLIENT = ("addresses", "access_token", "access_token_file", "ca_file")
_JOB = ("max_attempts", "backoff", "run_max", "lease", "expires_in", "group", "share", "needs", "tags")


class BackendSettings:
    """The queues and the `OPTIONS` of a backend."""

    def __init__(self, params: Mapping[str, Any]) -> None:
        options = _checked(params.get("OPTIONS", {}), *_CLIENT, *_JOB, "enqueue_on_commit", "database", "tasks")
        self.queues: list[str] = list(params.get("QUEUES", ["default"]))
        self.client = {name: options[name] for name in _CLIENT if name in options}
        #: The database whose commit an enqueue waits for.
        self.database: str | None = options.get("database", "default") if options.get("enqueue_on_commit", True) else None
        self._job = {name: options[name] for name in _JOB if name in options}
        self._tasks = {path: _checked(it, *_JOB, "workflow") for path, it in options.get("tasks", {}).items()}
        #: The dotted paths of the tasks that are workflows.
        self.workflows = {path for path, it in self._tasks.items() if it.pop("workflow", False)}

    @classmethod
    def of(cls, alias: str) -> BackendSettings:
        """Return the settings of the backend with this alias."""
        if alias not in getattr(settings, "TASKS", {}):
            raise ImproperlyConfigured(f"the setting TASKS has no backend {alias!r}")
        return cls(settings.TASKS[alias])

    def job_options(self, path: str) -> dict[str, Any]:
        """Return the options for the jobs of a task."""
        return self._job | self._tasks.get(path, {})


def _checked(given: Mapping[str, Any], *known: str) -> dict[str, Any]:
    if unknown := [name for name in given if name.lower() not in known]:
        raise ImproperlyConfigured(f"TASKS has the unknown option {unknown[0]!r}: the options are {', '.join(known)}")
    return {name.lower(): value for name, value in given.items()}
