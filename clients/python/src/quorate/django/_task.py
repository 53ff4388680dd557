"""The class of a backend's tasks, which accepts job options: `@task(max_attempts=1)`."""

from dataclasses import dataclass, field, fields
from functools import cache
from importlib import import_module
from typing import Any

from .._options import points_to
from ..children import JobDescription
from ._settings import task_options

_NAMES = {"django.tasks": "Task", "django_tasks": "BackportTask"}
_CELERY_MEMBERS = {
    "delay delay_on_commit add add_on_commit send": "`task.enqueue(…)`",
    "apply_async apply_async_on_commit options": "`task.using(run_after=…, queue_name=…, priority=…).enqueue(*args, **kwargs)`",
    "s si signature subtask": "`functools.partial(task.enqueue, …)`; for a chain, enqueue the next task inside this task",
    "apply run": "`task.call(…)`",
    "AsyncResult": "`task.get_result(id)`",
    "retry": '`raise quorate.Retry("reason", after=60)`',
    "request update_state": "`quorate.current_job()`",
}


@cache
def task_class(package: str) -> type:
    """Return the subclass of a package's `Task`."""
    base: Any = import_module(f"{package}.base").Task
    inherited = {it.name for it in fields(base)}

    @points_to(_CELERY_MEMBERS)
    @dataclass(frozen=True, init=False, kw_only=True)
    class Task(base):
        #: A field, so that `using` and pickling keep it.
        job_options: dict[str, Any] = field(compare=False, repr=False)

        def __init__(self, *, job_options: dict[str, Any] | None = None, **given: Any) -> None:
            extra = {name: given.pop(name) for name in list(given) if name not in inherited}
            object.__setattr__(self, "job_options", task_options(extra, "@task") if extra else job_options or {})
            base.__init__(self, **given)

        def job(self, /, *args: Any, **kwargs: Any) -> JobDescription[Any]:
            """Return a call's payload and options, for `job.gather` or `start_batch`."""
            return JobDescription(self.get_backend().describe(self, args, kwargs))

    Task.__qualname__ = _NAMES[package]
    return Task


def __getattr__(name: str) -> type:
    """Let `pickle` find the classes."""
    for package, known in _NAMES.items():
        if name == known:
            return task_class(package)
    raise AttributeError(name)
