"""The `App` behind a backend, which runs Django's tasks."""

import logging
from collections import defaultdict
from collections.abc import Callable
from copy import copy
from functools import cached_property, partial
from importlib import import_module
from typing import Any

import django
from django.core.signals import setting_changed
from django.db import connections
from django.utils import timezone
from django.utils.log import RequireDebugTrue
from django.utils.module_loading import autodiscover_modules

from .._handles import AsyncClaimed
from .._hooks import surround
from .._logs import log_started
from ..aio import AsyncClient
from ..app import App
from ..client import Claimed
from ..errors import Refuse
from ._attempt import manage_connections, run_attempt
from ._convert import announce, is_django_job, result_of, task_of, type_of
from ._settings import BackendSettings, changed_of

_apps: dict[str, App] = {}
#: The dotted paths of the tasks that this process has loaded, by their backend's alias.
known_paths: dict[str, set[str]] = defaultdict(set)


def get_app(alias: str = "default") -> App:
    """Return the app of a backend in `TASKS`: for hooks, tracing, `inline()`, the client, and Quorate's own tasks."""
    return _apps.get(alias) or _apps.setdefault(alias, _DjangoApp(alias))


class _DjangoApp(App):
    def __init__(self, alias: str) -> None:
        super().__init__()
        self._alias, self._has_worker_hooks = alias, False
        self._make = self._make_client
        self.around(manage_connections)
        setting_changed.connect(self._on_setting_changed)

    def __reduce__(self) -> Any:
        return _unpickle_app, (self._alias, self._modules_of_tasks())

    @cached_property
    def _settings(self) -> BackendSettings:
        return BackendSettings.of(self._alias)

    @property
    def _outbox_database(self) -> str | None:
        return self._settings.database if self._settings.has_outbox else None

    def _make_client(self) -> AsyncClient:
        self._timeout = self._settings.client.get("timeout")
        return AsyncClient(**self._settings.client)

    def _on_setting_changed(self, setting: str, **_: Any) -> None:
        vars(self).pop("_settings", None)
        if setting == "TASKS" and not self._is_inline:
            self._clients = None

    def _subscription(self) -> tuple[list[str], list[str]]:
        autodiscover_modules("tasks")
        self._has_worker_hooks = bool(self._on_start.all or self._on_stop.all)
        for handler in logging.getLogger("django").handlers:
            if handler.name == "console" and any(isinstance(it, RequireDebugTrue) for it in handler.filters):
                handler.addFilter(_is_not_printed_by_worker)
        queues = list(self._settings.queues)
        if queues and self._tasks:
            queues += super()._subscription()[0]
        # Django has no registry of tasks, so the worker claims all types.
        return list(dict.fromkeys(queues)), []

    def _task_types(self) -> list[str]:
        return [*self._tasks, *map(type_of, sorted(known_paths[self._alias]))]

    def _function_for(self, job: AsyncClaimed) -> Callable[[Any], Any]:
        if not is_django_job(job.payload):
            return super()._function_for(job)
        job._is_quiet = job.payload["django_task"] not in known_paths[self._alias]
        return self._do

    def _do(self, job: Claimed) -> Any:
        if (task := task_of(job.job, self._alias)) is None:
            return self._release_unknown(job, job.payload["django_task"])
        if job._claimed._is_quiet:
            log_started(job._claimed)
        if job.type != type_of(task.module_path):
            raise Refuse(f"the job has the type {job.type}, but the task in its payload requires {type_of(task.module_path)}")
        return self._run(task, changed_of(self._settings.options_for(task)), job)

    def _run(self, task: Any, changed: tuple[str, ...] | None, job: Claimed) -> Any:
        with surround(self._hooks(job._claimed), job):
            return run_attempt(task, job._claimed, changed=changed, shares_loop=self._has_worker_hooks)

    def _previous_version(self, task: Any, function: Callable[..., Any]) -> tuple[str, Callable[[Any], Any]]:
        if not (hasattr(task, "module_path") and self._settings.options_for(task).get("workflow")):
            return super()._previous_version(task, function)
        old = copy(task)
        object.__setattr__(old, "func", function)  # A task is frozen, and a new task would be registered.
        return type_of(task.module_path), partial(self._run, old, ())

    def _report_failure(self, *args: Any, **kwargs: Any) -> None:
        super()._report_failure(*args, **kwargs)
        # The hooks' thread rarely needs its connections. Within `inline()`, they are the test's.
        if not self._is_inline:
            connections.close_all()

    def _on_crash(self, job: Claimed) -> None:
        """Send `task_finished` from the supervisor, for a job whose process died during its last attempt."""
        if is_django_job(job.payload) and (task := task_of(job.job, self._alias)):
            result = result_of(task, job.job)
            announce("task_finished", result, status=type(result.status).FAILED, finished_at=timezone.now())


def _is_not_printed_by_worker(_: logging.LogRecord) -> bool:
    """Filter Django's console, which `DEBUG` turns on, so that no line appears twice."""
    return not (logging.getLogger("django").propagate and any(it.name == "quorate" for it in logging.root.handlers))


def _unpickle_app(alias: str, modules: list[str]) -> App:
    django.setup()
    for module in modules:
        import_module(module)
    return get_app(alias)
