"""The class of a backend's task results, whose `return_value` raises if the job's result is omitted."""

from functools import cache
from importlib import import_module
from typing import Any

from .._base_errors import result_omitted
from .._results import StoredResult

_NAMES = {"django.tasks": "TaskResult", "django_tasks": "BackportTaskResult"}


def return_value_of(result: StoredResult) -> Any:
    """Return a task result's `_return_value`. It holds an omission too, because `refresh` copies only Django's fields."""
    return result.value if result.omitted_reason is None else result


@cache
def result_class(package: str) -> type:
    """Return the subclass of a package's `TaskResult`."""
    base: Any = import_module(f"{package}.base").TaskResult

    class TaskResult(base):
        __slots__ = ()

        @property
        def return_value(self) -> Any:
            """What the task returned. Raises `ResultOmitted` if that couldn't be stored."""
            value = super().return_value
            if isinstance(value, StoredResult):
                raise result_omitted(self.id, str(value.omitted_reason))
            return value

    TaskResult.__qualname__ = _NAMES[package]
    return TaskResult


def __getattr__(name: str) -> type:
    """Let `pickle` find the classes."""
    for package, known in _NAMES.items():
        if name == known:
            return result_class(package)
    raise AttributeError(name)
