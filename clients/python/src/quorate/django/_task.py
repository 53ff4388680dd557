"""The class of a backend's tasks, which accepts job options: `@task(max_attempts=1)`."""

from __future__ import annotations

from dataclasses import dataclass, field, fields
from functools import cache
from importlib import import_module
from typing import Any

from ._settings import task_options

_NAMES = {"django.tasks": "Task", "django_tasks": "BackportTask"}


@cache
def task_class(package: str) -> type:
    """Return the subclass of a package's `Task`."""
    base: Any = import_module(f"{package}.base").Task
    inherited = {it.name for it in fields(base)}

    @dataclass(frozen=True, init=False, kw_only=True)
    class Task(base):
        #: A field, so that `using` and pickling keep it.
        job_options: dict[str, Any] = field(compare=False, repr=False)

        def __init__(self, *, job_options: dict[str, Any] | None = None, **given: Any) -> None:
            extra = {name: given.pop(name) for name in list(given) if name not in inherited}
            object.__setattr__(self, "job_options", task_options(extra, "@task") if extra else job_options or {})
            base.__init__(self, **given)

    Task.__qualname__ = _NAMES[package]
    return Task


def __getattr__(name: str) -> type:
    """Let `pickle` find the classes."""
    for package, known in _NAMES.items():
        if name == known:
            return task_class(package)
    raise AttributeError(name)
