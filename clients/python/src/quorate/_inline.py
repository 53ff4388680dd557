"""Runs tasks where they are added, for tests: `App.inline`."""

from __future__ import annotations

import asyncio
import inspect
import json
import sys
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from contextvars import copy_context
from dataclasses import dataclass
from importlib import import_module
from math import inf
from typing import Any, Unpack

from . import _clock as time
from ._context import _current, running_job
from ._failures import failure
from ._handles import AsyncAdded, AsyncClaimed, check_progress
from ._hooks import has_django
from ._ids import new_id
from ._io import has_loop
from ._json import encoded
from ._pins import TrustStore
from ._results import cut, with_note
from ._servers import Settings
from ._token import AccessToken
from ._validation import RESULT_MAX, invalid, validated
from .aio import AsyncClient
from .client import Claimed
from .errors import JobEnded, QuorateError, TooLarge
from .jobs import Job, JobOptions, Seconds, as_sent

#: A chain of jobs counts as endless at this depth, and a job after this many snoozes.
_DEPTH_MAX, _SNOOZES_MAX = 200, 1000
#: A chain also ends when fewer frames than this are left below Python's recursion limit.
_STACK_HEADROOM = 100


@dataclass
class _Chain:
    """The state that an outermost add shares with all jobs below it."""

    #: The first final failure of one of those jobs.
    error: Exception | None = None
    is_endless: bool = False

    def abort(self, why: str) -> Exception:
        """Stop all jobs of the chain, and return the error to raise."""
        if not self.is_endless or self.error is None:
            self.error = QuorateError(f"{why}: `inline()` runs jobs at once, but `inline(run=False)` only records them")
        self.is_endless = True
        return self.error


class InlineClient(AsyncClient):
    """A client that records each job as it is added, and with `run` also does it."""

    def __init__(self, function_for: Callable[[AsyncClaimed], Callable[[Any], Any]], *, run: bool) -> None:
        self._set_up(Settings((), AccessToken(""), TrustStore.of(None), 30.0, 3.0), None)
        self._function_for, self._runs = function_for, run
        self._jobs: dict[str, Job] = {}
        #: The jobs as they were added.
        self.added: list[Job] = []

    async def add(self, payload: Any = None, **options: Unpack[JobOptions]) -> AsyncAdded:
        """Do a job, without pauses between its attempts. The outermost add raises the error of a last attempt."""
        defaults = {"work_id": new_id(), "queue": "default", "work_type": "default", "priority": 50, "max_attempts": 3}
        raw = defaults | validated(as_sent(payload, options))
        name = str(raw["work_id"])
        if is_new := name not in self._jobs:
            job = self._record(raw)
            if self._runs:
                await self._run(job)
        return AsyncAdded(self, name, is_duplicate=not is_new)

    def _record(self, raw: dict[str, Any]) -> Job:
        for name in raw.get("depends_on", ()):
            if name not in self._jobs or (self._runs and not self._jobs[name].has_ended):
                raise invalid("depends_on", f"names the job {name}, which is unknown or still running within `inline()`")
        state = "blocked" if raw.get("depends_on") else "scheduled" if raw.get("delay_ms") or "run_at_ms" in raw else "pending"
        job = self._jobs[raw["work_id"]] = Job.of(raw | {"state": state})
        self.added.append(job)
        return job

    async def _run(self, job: Job) -> None:
        before = [self._jobs[it] for it in job.raw.get("depends_on", ())]
        raw = {**job.raw, "token": 0}
        raw["dependencies"] = [{"work_id": it.id, "state": it.state, "result": it.result} for it in before]
        completed = sum(it.state == "completed" for it in before)
        if completed < raw.get("depends_min", len(before)) and raw.get("on_dependency_failure") != "run":
            self._jobs[job.id] = Job.of(raw | {"state": "failed", "error": "a job that it depends on didn't complete"})
            return
        parent = running_job()
        chain, depth = (parent.chain, parent.depth + 1) if isinstance(parent, InlineJob) else (_Chain(), 0)
        if chain.is_endless or depth >= _DEPTH_MAX or (depth and _is_stack_full()):
            raise chain.abort(f"{job.type} seems to be in an endless chain, {depth} jobs deep")
        try:
            with _time_stopped():
                self._jobs[job.id] = await self._try(raw, chain, depth)
        except Exception as error:
            self._jobs[job.id] = Job.of(raw | {"state": "failed", "error": failure(error, str)["error"]})
            # The outermost job's own error wins, unless it only results from a child's.
            if chain.error is None or not (depth or chain.is_endless or isinstance(error, JobEnded)):
                chain.error = error
        if chain.error is not None and not depth:
            raise chain.error

    async def add_all(
        self,
        payloads: Iterable[Any],
        *,
        progress: bool = False,  # noqa: ARG002
        **options: Unpack[JobOptions],
    ) -> list[AsyncAdded]:
        """Do a job for each payload."""
        return [await self.add(payload, **options) for payload in payloads]

    async def get(self, id: str) -> Job | None:
        """Return a job that was added."""
        return self._jobs.get(id)

    async def wait(self, id: str, timeout: Seconds | None = None) -> Job:  # noqa: ARG002
        """Return a job that was done."""
        if not (job := self._jobs[id]).has_ended:
            raise QuorateError(f"job {id} can't end: it is the caller, or `inline(run=False)` has only recorded it")
        return job

    async def _try(self, raw: Mapping[str, Any], chain: _Chain, depth: int) -> Job:
        attempt, snoozes, limit = 1, 0, raw.get("run_max_ms", inf) / 1000
        while snoozes < _SNOOZES_MAX:
            job = InlineJob(self, {**json.loads(encoded(raw)), "state": "claimed", "attempt": attempt})
            job.ends_at, job.chain, job.depth = time.monotonic() + limit, chain, depth
            try:
                text = encoded(result := await self._call(job))
                if job.is_late:
                    raise TimeoutError(f"{job.type}: the time limit of {limit:g} s (`run_max`) was reached")
                if not job.is_snoozed and (job._failure is None or job._is_final(job._failure)):
                    end = {"state": "completed", "result": json.loads(text) if len(text) <= RESULT_MAX else cut(result)}
                    return Job.of({**raw, **end, **job.end, "attempt": attempt, "progress": job._progress})
            except Exception as error:
                if chain.is_endless or (job._is_final(error) and not job.is_snoozed):
                    raise
            snoozes += job.is_snoozed
            attempt += not job.is_snoozed
        raise chain.abort(f"{raw['work_type']} seems to be in an endless loop, after {snoozes} snoozes")

    async def _call(self, job: InlineJob) -> Any:
        function = self._function_for(job)
        is_async = inspect.iscoroutinefunction(function)
        # What the job sets stays within it.
        context = copy_context()
        context.run(_current.set, job if is_async else Claimed(job))
        if is_async:
            job._client = self._for_event_loop()
            if self._io.by_loop:
                return await asyncio.create_task(_within_limit(function, job), context=context)
            return context.run(finish, lambda: _within_limit(function, job))
        job._client = self._blocking()
        if self._io.by_loop and has_django():
            # Django refuses queries in the thread of an event loop.
            return await import_module("asgiref.sync").sync_to_async(lambda: context.run(function, Claimed(job)))()
        return context.run(function, Claimed(job))


def _is_stack_full() -> bool:
    with suppress(ValueError):
        # Calls through C count towards the limit, but have no frames.
        return bool(sys._getframe(sys.getrecursionlimit() * 3 // 4 - _STACK_HEADROOM))
    return False


@contextmanager
def _time_stopped() -> Iterator[None]:
    """Keep a block from using up the time limit of the job that runs: with a server, it wouldn't wait for jobs that it adds."""
    job = running_job()
    if not isinstance(job, InlineJob):
        yield
        return
    begun = time.monotonic()
    job.stops += 1
    try:
        yield
    finally:
        job.ends_at += time.monotonic() - begun
        job.stops -= 1


async def _within_limit(function: Callable[[Any], Any], job: InlineJob) -> Any:
    """Return what an `async` function comes to, or cancel it when its job is late."""

    async def watch() -> None:
        while not job.is_late:  # noqa: ASYNC110  # The limit moves.
            await asyncio.sleep(0.01)
        limit.reschedule(0)

    try:
        async with asyncio.timeout(None) as limit:
            watching = asyncio.create_task(watch())
            try:
                return await function(job)
            finally:
                watching.cancel()
    except TimeoutError:
        if not limit.expired():
            raise


def finish(begin: Callable[[], Coroutine[Any, Any, Any]]) -> Any:
    """Return what a coroutine comes to. The caller may have an event loop, but doesn't wait for it."""

    async def work() -> Any:
        return await begin()

    if has_django() and not has_loop():
        # Its queries come back to this thread, which has the test's transaction.
        return import_module("asgiref.sync").async_to_sync(work)()
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(copy_context().run, asyncio.run, work()).result()


class InlineJob(AsyncClaimed):
    """A job that no server knows."""

    _client: AsyncClient
    #: How the function itself has ended it, if it has.
    end: Mapping[str, Any] = {}
    #: When its time limit is reached, by the monotonic clock, and how many jobs that it has added are running.
    ends_at, stops = inf, 0
    chain: _Chain
    #: How many jobs are above it in its chain, and whether its function has released it.
    depth, is_snoozed = 0, False

    @property
    def is_late(self) -> bool:
        """Whether it has reached its time limit before its end."""
        return not (self.is_settled or self.stops) and time.monotonic() > self.ends_at

    async def complete(self, result: Any = None, *, then: Iterable[Mapping[str, Any]] = ()) -> None:
        """End the job, and do those that follow from it."""
        if self._check is not None:
            await self._check(self, result)
        if len(text := encoded(result)) > RESULT_MAX:
            raise TooLarge(413, {"error": "a result has at most 256 KiB of JSON", "code": "payload_too_large"})
        if self.is_late:
            return
        for job in (then := list(then)):
            validated(as_sent(job.get("payload"), {**job, "payload": None}))
        self.end, self.is_settled = {"state": "completed", "result": json.loads(text)}, True
        for job in then:
            await self._client.add(**job)

    def progress(self, progress: Any) -> None:
        """Look at a progress, which nobody will see."""
        check_progress(progress)
        self._progress = progress

    async def _note(self, note: dict[str, str]) -> None:
        self._progress = with_note(self._progress, self.attempt, note)

    def _leave(self, why: str | None = None) -> None:
        self.end, self.is_settled = {"state": "failed", "error": why}, True

    async def _end(self, path: str, body: dict[str, Any]) -> None:
        self.is_snoozed = path == "/work/release"
        self.end, self.is_settled = {"state": "failed", "error": body.get("error")}, True
