"""Enqueues Django's tasks, and reads their results."""

from __future__ import annotations

import sys
import traceback
from collections.abc import Mapping, Sequence
from functools import cache
from importlib import import_module
from importlib.util import find_spec
from typing import Any, Self

from .._ids import new_id
from .._validation import problem_of
from ..jobs import Job
from ._app import get_app
from ._convert import PACKAGES, announce, as_job, is_django_job, result_of, task_of
from ._settings import BackendSettings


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

    def enqueue(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Add a job, by default when the current transaction commits, and return its `TaskResult`."""
        self.validate_task(task)  # type: ignore[attr-defined]
        job = self._settings.job_options(task.module_path) | as_job(task, args, kwargs) | {"id": new_id()}
        result = result_of(task, Job(job["id"], "pending", payload=job["payload"]))
        get_app(self.alias)._add_on_commit(job, self._settings.database, lambda: announce("task_enqueued", result))
        return result

    def get_result(self, result_id: str) -> Any:
        """Return a `TaskResult`. Raises `TaskResultDoesNotExist` if the job or its task is unknown."""
        job = None if problem_of("work_id", str(result_id)) else get_app(self.alias).client.get(str(result_id))
        if job is None or not is_django_job(job.payload) or (task := task_of(job, self.alias)) is None:
            raise import_module(f"{self._package}.exceptions").TaskResultDoesNotExist(result_id)
        return result_of(task, job)


@cache
def _with_base(backend: type, package: str) -> Any:
    base = import_module(f"{package}.backends.base").BaseTaskBackend
    return type(backend.__name__, (backend, base), {"_package": package, "__module__": backend.__module__})
