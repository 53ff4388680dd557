"""Enqueues Django's tasks, and reads their results."""

import sys
import traceback
from collections.abc import Mapping, Sequence
from functools import cache, lru_cache
from importlib import import_module
from importlib.util import find_spec
from typing import Any, Self

from .._django_outbox import find, outbox_database
from .._ids import new_id
from .._logs import log
from .._on_commit import add_on_commit
from .._signatures import signature_of
from .._validation import problem_of
from ..jobs import Job
from ._app import get_app, known_paths
from ._convert import PACKAGES, announce, as_job, is_django_job, result_of, task_of
from ._settings import BackendSettings
from ._task import task_class

_signature = lru_cache(1024)(signature_of)


class QuorateBackend:
    """The `BACKEND` for the setting `TASKS`.

    `django.tasks` and `django_tasks` read the same setting, and a project may use both. So each instance also inherits from
    the `BaseTaskBackend` of the package that creates it.
    """

    supports_defer = supports_async_task = supports_get_result = supports_priority = True
    alias: str
    _package = ""

    def __new__(cls, *_args: Any, **_kwargs: Any) -> Self:
        """Choose the base class."""
        callers = (frame.f_globals.get("__name__") for frame, _ in traceback.walk_stack(sys._getframe()))
        package = next((it for it in callers if it in PACKAGES), None) or next(filter(find_spec, PACKAGES), PACKAGES[1])
        kind: Any = cls
        return object.__new__(cls if cls._package else _with_base(kind, package))

    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        super().__init__(alias, params)  # type: ignore[call-arg]
        self._settings = BackendSettings(params)

    def validate_task(self, task: Any) -> None:
        """Check a task, and remember its path: Django has no registry of tasks."""
        super().validate_task(task)  # type: ignore[misc]
        known_paths[self.alias].add(task.module_path)

    def enqueue(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Add a job, by default when the current transaction commits, and return its `TaskResult`."""
        job = self._job(task, args, kwargs) | {"id": new_id()}
        result = result_of(task, Job(job["id"], "pending", payload=job["payload"]))
        add_on_commit(get_app(self.alias), job, self._settings.database, lambda: announce("task_enqueued", result))
        return result

    def describe(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
        """Return a call as a child's description, which is the same in every run."""
        job = self._job(task, args, kwargs)
        del job["payload"]["enqueued_at"]
        return get_app(self.alias)._tagged(job)

    def _job(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
        self.validate_task(task)
        _check_arguments(task, args, kwargs)
        return as_job(task, args, kwargs, self._settings.options_for(task))

    def get_result(self, result_id: str) -> Any:
        """Return a `TaskResult`. Raises `TaskResultDoesNotExist` if the job or its task is unknown."""
        app, job_id, job = get_app(self.alias), str(result_id), None
        if not problem_of("work_id", job_id):
            # The relay adds a job before it deletes the row, so this order misses no job.
            job = (find(outbox, job_id) if (outbox := outbox_database(app)) else None) or app.client.get(job_id)
        if job is None or not is_django_job(job.payload) or (task := task_of(job, self.alias)) is None:
            raise import_module(f"{self._package}.exceptions").TaskResultDoesNotExist(result_id)
        return result_of(task, job)


def _check_arguments(task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> None:
    """Warn of arguments that don't fit. It's no error, because a decorator or a newer worker may accept them."""
    try:
        _signature(task.func).bind(*[None] * task.takes_context, *args, **kwargs)
    except TypeError as error:
        _warn_once(f"the arguments of {task.module_path} don't match its signature, so its job will probably fail: {error}")


@lru_cache(1024)
def _warn_once(message: str) -> None:
    log.warning("%s", message)


@cache
def _with_base(backend: type, package: str) -> Any:
    base = import_module(f"{package}.backends.base").BaseTaskBackend
    tasks = getattr(backend, "task_class", None) or task_class(package)
    return type(backend.__name__, (backend, base), {"_package": package, "__module__": backend.__module__, "task_class": tasks})
