"""Runs the hooks for a worker's start and end."""

import asyncio
import inspect
from collections.abc import Callable, Iterable
from contextvars import copy_context
from functools import partial

from ._threads import ThreadPool

WorkerHook = Callable[[], object]


async def run_hook(hook: WorkerHook, threads: ThreadPool) -> None:
    """Run a plain hook in a thread and an `async` hook on the event loop, like tasks."""
    context = copy_context()

    def call() -> object:
        try:
            return context.run(hook)
        except BaseException as error:
            return error

    result = await threads.call(call)
    if isinstance(result, BaseException):
        raise result
    if inspect.isawaitable(result):
        await result


async def run_stop_hooks(
    hooks: Iterable[WorkerHook], threads: ThreadPool, timeout: float | None, log_error: Callable[[str, BaseException], None]
) -> None:
    """Run all hooks, each for at most `timeout` seconds, and log their errors."""
    for hook in hooks:
        try:
            await asyncio.wait_for(run_hook(hook, threads), timeout)
        except Exception as error:
            message = f"{getattr(hook, '__name__', hook)} failed while the worker was stopping"
            await run_hook(partial(log_error, message, error), threads)
