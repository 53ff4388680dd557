"""Runs one attempt of a Django task, and sends Django's signals."""

import asyncio
import os
import time
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from importlib import import_module
from inspect import iscoroutinefunction
from typing import Any

from asgiref.sync import SyncToAsync, async_to_sync
from django.db import close_old_connections
from django.utils import timezone

from .._handles import AsyncClaimed
from .._hooks import surround
from .._inline import InlineJob, _within_limit
from .._io import run
from .._results import StoredResult
from .._steps import is_suspension
from .._tracing import is_failure
from ..errors import QuorateError
from ..jobs import Job
from ._convert import announce, error_of, error_text, package_of, result_of, stored_return_value
from ._result import return_value_of

#: This process's latest failed attempts, by the job's id and the attempt's number. A claim lacks a job's history.
_failed: OrderedDict[tuple[str, int], dict[str, Any]] = OrderedDict()
_FAILED_MAX = 1000


def manage_connections(_: Any) -> Iterator[None]:
    """Treat database connections as Django does around a request."""
    close_old_connections()
    try:
        yield
    finally:
        close_old_connections()


def run_attempt(task: Any, job: AsyncClaimed, *, changed: tuple[str, ...] | None, shares_loop: bool) -> StoredResult:
    """Run a task in the job's thread, and return its result. With `shares_loop`, coroutines run on the worker's loop.

    Only a workflow has `changed`.
    """

    def announce_failure(error: BaseException) -> None:
        if not (result.is_finished or job._is_replay_check):
            result.errors.append(error_of(task, error_text(error, job._masked)))
            announce("task_finished", result, status=statuses.FAILED, finished_at=timezone.now())

    worker = "inline" if isinstance(job, InlineJob) else job._leases.node_id
    attempt = {"node_id": worker, "claimed_at_ms": time.time() * 1000}
    result = result_of(task, _with_history(job, attempt, may_ask=task.takes_context))
    statuses = type(result.status)
    if not job._is_replay_check:
        announce("task_started", result)
    # A timeout, a call of `fail` or the server may end the job, too.
    job._failure_hooks += (surround([manage_connections], job)(announce_failure),)
    try:
        call = partial(_call, task, result, job, job._loop if shares_loop else None)
        value: StoredResult = call() if changed is None else job._begin_workflow(changed).run(call)
    except BaseException as error:
        job._error_text = error_text(error, job._masked)
        if not (job._has_timed_out or is_suspension(error)):
            if job.lost == "cancel_requested" or (job._is_final(error) and is_failure(job, error)):
                announce_failure(error)
            else:
                _failed[job.id, job.attempt] = attempt | {"end": "failed", "error": job._error_text}
                if len(_failed) > _FAILED_MAX:
                    _failed.popitem(last=False)
        raise
    if not (job.is_settled or job._is_replay_check) and job.lost is None:
        changes = {"status": statuses.SUCCESSFUL, "finished_at": timezone.now(), "_return_value": return_value_of(value)}
        announce("task_finished", result, **changes)
    return value


def _with_history(job: AsyncClaimed, attempt: dict[str, Any], *, may_ask: bool) -> Job:
    """Return a job with its attempts: from the servers, or else those that this process knows."""
    if may_ask:
        with suppress(QuorateError):  # The task can run without its history.
            if (found := run(job._client.get(job.id))) and found.attempts:
                return found
    earlier = [_failed.get((job.id, it), attempt | {"node_id": "-"}) for it in range(1, job.attempt)]
    return replace(job.job, raw={**job._raw, "attempts": [*earlier, attempt]})


def _call(task: Any, result: Any, job: AsyncClaimed, loop: asyncio.AbstractEventLoop | None) -> StoredResult:
    context = [import_module(str(package_of(task))).TaskContext(task_result=result)] if task.takes_context else []
    if iscoroutinefunction(task.func):
        value = _run_async(job, loop, partial(task.acall, *context, *result.args, **result.kwargs))
    else:
        value = task.call(*context, *result.args, **result.kwargs)
    return stored_return_value(task, value)


def _run_async(job: AsyncClaimed, loop: asyncio.AbstractEventLoop | None, function: Callable[[], Awaitable[Any]]) -> Any:
    """Run a coroutine on this loop or a new one, and cancel it if the job is lost. Its queries run in this thread."""
    if isinstance(job, InlineJob):
        return async_to_sync(_within_limit)(lambda _: function(), job)

    def cancel(task: Any) -> None:
        with suppress(RuntimeError):  # The loop has just ended.
            task.get_loop().call_soon_threadsafe(task.cancel)

    async def cancellable() -> Any:
        job._on_lose = partial(cancel, asyncio.current_task())
        try:
            if job.lost is not None:
                raise asyncio.CancelledError
            return await function()
        finally:
            job._on_lose = None

    # This is how `sync_to_async` tells `async_to_sync` which loop to use.
    thread = SyncToAsync.threadlocal
    thread.main_event_loop, thread.main_event_loop_pid, thread.task_context = loop, os.getpid(), None
    try:
        return async_to_sync(cancellable)()
    finally:
        thread.main_event_loop = None
