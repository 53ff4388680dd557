"""What `job.options(…)` returns."""

from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any, cast, overload

from ._workflow import Workflow

_ATTEMPTS_MAX = 1000


class AsyncStepOptions:
    """Runs the steps of an `async` workflow with other options."""

    def __init__(self, workflow: Workflow, max_attempts: int | None, result: bool) -> None:
        if max_attempts is not None and not (isinstance(max_attempts, int) and 1 <= max_attempts <= _ATTEMPTS_MAX):
            raise ValueError(f"a step's max_attempts must be from 1 to {_ATTEMPTS_MAX}, got {max_attempts!r}")
        self._track, self._step = workflow.track, partial(workflow.step, max_attempts=max_attempts, result=result)

    @overload
    def step[**P, T](
        self, name: str, function: Callable[P, Awaitable[T]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Coroutine[Any, Any, T]: ...
    @overload
    def step[**P, T](
        self, name: str, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> Coroutine[Any, Any, T]: ...
    def step(self, name: str, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Coroutine[Any, Any, Any]:
        """Do what `job.step` does."""
        return self._track(name, partial(self._step, name, partial(function, *args, **kwargs), is_async=True))


class StepOptions:
    """Runs the steps of a workflow with other options."""

    def __init__(self, options: AsyncStepOptions, run: Callable[[Coroutine[Any, Any, Any]], Any]) -> None:
        self._step, self._run = options._step, run

    def step[**P, T](self, name: str, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Do what `job.step` does."""
        return cast(T, self._run(self._step(name, partial(function, *args, **kwargs), is_async=False)))
