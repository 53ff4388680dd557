"""The `App` behind a backend, which runs Django's tasks."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cached_property, partial
from importlib import import_module
from typing import Any

import django
from django.core.signals import setting_changed
from django.db import close_old_connections
from django.utils import timezone
from django.utils.module_loading import autodiscover_modules

from .._handles import AsyncClaimed
from .._hooks import surround
from .._inline import InlineClient
from .._json import encoded
from .._logs import log_for
from .._steps import is_suspension
from .._validation import RESULT_MAX
from ..aio import AsyncClient
from ..app import App, _leave
from ..client import Claimed
from ..errors import QuorateError, Refuse
from ._convert import announce, error_of, error_text, is_django_job, normalized, package_of, result_of, task_of, type_of
from ._settings import BackendSettings

_apps: dict[str, App] = {}


def get_app(alias: str = "default") -> App:
    """Return the app of a backend in `TASKS`: for hooks, tracing, `inline()`, the client, and Quorate's own tasks."""
    return _apps.get(alias) or _apps.setdefault(alias, _DjangoApp(alias))


class _DjangoApp(App):
    def __init__(self, alias: str) -> None:
        super().__init__()
        self._alias = alias
        #: The types of jobs whose missing task was logged.
        self._missing: set[str] = set()
        self._make = lambda: AsyncClient(**BackendSettings.of(alias).client)
        self.around(_manage_connections)
        setting_changed.connect(self._on_setting_changed)

    def __reduce__(self) -> Any:
        return _unpickle_app, (self._alias, self._modules_of_tasks())

    @cached_property
    def _workflows(self) -> set[str]:
        return BackendSettings.of(self._alias).workflows

    def _on_setting_changed(self, setting: str, **_: Any) -> None:
        vars(self).pop("_workflows", None)
        if setting == "TASKS" and self._clients and not isinstance(self._clients[0], InlineClient):
            self._clients = None

    def _subscription(self) -> tuple[list[str], list[str]]:
        autodiscover_modules("tasks")
        queues = BackendSettings.of(self._alias).queues
        if queues and self._tasks:
            queues += super()._subscription()[0]
        # Django has no registry of tasks, so the worker claims all types.
        return list(dict.fromkeys(queues)), []

    def _function_for(self, job: AsyncClaimed) -> Callable[[Any], Any]:
        return self._do if is_django_job(job.payload) else super()._function_for(job)

    def _do(self, job: Claimed) -> Any:
        if (task := task_of(known := job.job, self._alias)) is None:
            if job.type not in self._missing:
                self._missing.add(job.type)
                log_for(job).warning("this worker has no Django task %s, and releases its jobs", job.payload["django_task"])
            return _leave(job)
        if job.type != type_of(task.module_path):
            raise Refuse(f"the job has the type {job.type}, but its payload names the task {task.module_path}")

        def announce_failure(error: BaseException) -> None:
            if not result.is_finished:
                result.errors.append(error_of(task, error_text(error, job._claimed._masked)))
                announce("task_finished", result, status=statuses.FAILED, finished_at=timezone.now())

        with surround(self._hooks(job._claimed), job):
            if task.takes_context:
                with suppress(QuorateError):  # A claim lacks the job's history, but the task can run without it.
                    known = found if (found := self.client.get(job.id)) and found.attempts else known
            result, now = result_of(task, known), timezone.now()
            if not job._claimed._is_replay_check:
                announce("task_started", result, started_at=result.started_at or now, last_attempted_at=now)
            statuses = type(result.status)
            # A time limit, a call of `fail` or the server may end the job, too.
            job._claimed._on_final_failure += (surround([_manage_connections], job)(announce_failure),)
            try:
                call = partial(_call, task, result)
                value = job._claimed._begin_workflow().run(call) if task.module_path in self._workflows else call()
            except BaseException as error:
                job._claimed._error_text = error_text(error, job._claimed._masked)
                if job._claimed._is_final(error) and not (job._claimed._has_timed_out or is_suspension(error)):
                    announce_failure(error)
                raise
            if not (job._claimed.is_settled or job._claimed._is_replay_check) and job.lost is None:
                announce("task_finished", result, status=statuses.SUCCESSFUL, finished_at=timezone.now(), _return_value=value)
            return value


def _call(task: Any, result: Any) -> Any:
    """Run a task. A return value that can't be stored whole fails it without a retry, which would repeat the work."""
    context = [import_module(str(package_of(task))).TaskContext(task_result=result)] if task.takes_context else []
    value = task.call(*context, *result.args, **result.kwargs)
    try:
        if len(encoded(value := normalized(task, value))) > RESULT_MAX:
            raise ValueError("a result has at most 256 KiB of JSON")
    except (TypeError, ValueError) as error:
        raise Refuse(f"the return value of {task.module_path} can't be stored: {error}") from error
    return value


def _manage_connections(_: Any) -> Iterator[None]:
    """Treat database connections as Django does around a request."""
    close_old_connections()
    try:
        yield
    finally:
        close_old_connections()


def _unpickle_app(alias: str, modules: list[str]) -> App:
    django.setup()
    for module in modules:
        import_module(module)
    return get_app(alias)
