"""Runs the hooks of `App.around` where a job's function does its work.

With Django that takes care: its database connections belong to threads, and the queries of an `async` function run in another
thread than the function.
"""

import asyncio
import sys
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Sequence
from contextlib import ExitStack, contextmanager, nullcontext
from contextvars import copy_context
from functools import partial
from importlib import import_module
from typing import Any

from ._django_caches import restore_caches, save_caches

Hook = Callable[[Any], Iterator[None]]


def has_django() -> bool:
    """Whether the program has set up Django."""
    return "django.db" in sys.modules and sys.modules["django.conf"].settings.configured


@contextmanager
def surround(hooks: Sequence[Hook], job: Any) -> Iterator[None]:
    """Run the hooks around a block, the first one outermost."""
    with ExitStack() as stack:
        for hook in hooks:
            stack.enter_context(_one(hook, job))
        yield


@contextmanager
def _one(hook: Hook, job: Any) -> Iterator[None]:
    """Run a hook, which can't hide an error."""
    raised = None
    with contextmanager(hook)(job):
        try:
            yield
        except BaseException as error:
            raised = error
            raise
    if raised is not None:
        raise raised


async def surround_async(hooks: Sequence[Hook], job: Any, work: Callable[[], Coroutine[Any, Any, Any]]) -> Any:
    """Return what a coroutine comes to within the hooks."""
    if not (hooks and has_django()):
        with surround(hooks, job):
            return await work()
    threads = import_module("asgiref.sync")
    # Each job has a thread for its queries, as each request has. A test's jobs use the connections of the test.
    async with nullcontext() if keep_transactions in hooks else threads.ThreadSensitiveContext():
        # The hooks and the function share one context, so that a hook can reset the variables that it has set.
        context, stack = copy_context(), ExitStack()
        there = threads.sync_to_async(lambda *call: context.run(*call))
        try:
            await there(stack.enter_context, surround(hooks, job))
            result = (await asyncio.create_task(outcome(work()), context=context))()
        except BaseException as error:
            await there(stack.__exit__, type(error), error, error.__traceback__)
            raise
        else:
            await there(stack.close)
        finally:
            restore_caches(context.copy().run(save_caches))
        return result


async def outcome(begun: Awaitable[Any]) -> Callable[[], Any]:
    """Return a function that returns the result, or raises what would end the event loop if a task of asyncio raised it."""
    try:
        result = await begun
    except (SystemExit, KeyboardInterrupt) as error:
        return partial(_raise, error)
    return lambda: result


def _raise(error: BaseException) -> None:
    raise error


def keep_transactions(_: Any) -> Iterator[None]:
    """Keep `close_old_connections` from closing a connection within a test's transaction, as Django's test client does."""
    connections = sys.modules["django.db"].connections.all() if has_django() else []
    kept = [it for it in connections if it.in_atomic_block and "close_if_unusable_or_obsolete" not in vars(it)]
    for connection in kept:
        connection.close_if_unusable_or_obsolete = lambda: None
    try:
        yield
    finally:
        for connection in kept:
            del connection.close_if_unusable_or_obsolete
