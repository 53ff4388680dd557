"""Runs tasks where they are added, for tests: `App.inline`."""

from __future__ import annotations

import asyncio
import inspect
import json
import time
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import copy_context
from importlib import import_module
from math import inf
from typing import Any, Unpack

from ._handles import AsyncAdded, AsyncClaimed, _current, check_progress
from ._hooks import has_django
from ._ids import new_id
from ._io import has_loop
from ._json import encoded
from ._pins import TrustStore
from ._results import cut, with_note
from ._servers import Settings
from ._token import AccessToken
from .aio import AsyncClient
from .client import Claimed
from .errors import Refuse, TooLarge
from .jobs import Job, JobOptions, Seconds, milliseconds

#: The most bytes of a result that a server takes.
_RESULT_MAX = 256 << 10


class InlineClient(AsyncClient):
    """A client that does each job as it is added, and knows those that it has done."""

    def __init__(self, function_for: Callable[[AsyncClaimed], Callable[[Any], Any]]) -> None:
        self._set_up(Settings((), AccessToken(""), TrustStore.of(None), 30.0, 3.0), None)
        self._function_for = function_for
        self._done: dict[str, Job] = {}

    async def add(self, payload: Any = None, **options: Unpack[JobOptions]) -> AsyncAdded:
        """Do a job, without pauses between its attempts. Raises what the last one raises."""
        name = options.get("id") or new_id()
        if is_new := name not in self._done:
            before = [self._done[getattr(it, "id", it)] for it in options.get("depends_on", ())]
            raw = {
                "work_id": name,
                "work_type": options.get("type", ""),
                "queue": options.get("queue", "default"),
                "share": options.get("share"),
                "payload": json.loads(encoded(payload)),
                "tags": dict(options.get("tags", {})),
                "dependencies": [{"work_id": it.id, "state": it.state, "result": it.result} for it in before],
                "token": 0,
            }
            completed = sum(it.state == "completed" for it in before)
            if completed < (options.get("depends_min") or len(before)) and options.get("on_dependency_failure") != "run":
                self._done[name] = Job.of(raw | {"state": "failed", "error": "a job that it depends on didn't complete"})
            else:
                limit = milliseconds("run_max", it) / 1000 if (it := options.get("run_max")) else None
                with _time_stopped():
                    self._done[name] = await self._try(raw, options.get("max_attempts", 3), limit)
        return AsyncAdded(self, name, is_duplicate=not is_new)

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
        """Return a job that was done."""
        return self._done.get(id)

    async def wait(self, id: str, timeout: Seconds | None = None) -> Job:  # noqa: ARG002
        """Return a job that was done."""
        return self._done[id]

    async def _try(self, raw: Mapping[str, Any], attempts: int, limit: float | None) -> Job:
        attempt = 1
        while True:
            job = InlineJob(self, {**raw, "attempt": attempt, "max_attempts": attempts})
            job.ends_at = time.monotonic() + (limit or inf)
            try:
                text = encoded(result := await self._call(job))
                if job.is_late:
                    raise TimeoutError(f"{job.type}: the time limit of {limit:g} s (`run_max`) was reached")
                end = {"state": "completed", "result": json.loads(text) if len(text) <= _RESULT_MAX else cut(result)}
            except Exception as error:
                if attempt == attempts or isinstance(error, Refuse):
                    raise
                attempt += 1
            else:
                return Job.of({**raw, **end, **job.end, "attempt": attempt, "progress": job._progress})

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


@contextmanager
def _time_stopped() -> Iterator[None]:
    """Keep a block from using up the time limit of the job that runs: with a server, it wouldn't wait for jobs that it adds."""
    job = getattr(current := _current.get(), "_claimed", current)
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

    @property
    def is_late(self) -> bool:
        """Whether it has reached its time limit before its end."""
        return not (self.is_settled or self.stops) and time.monotonic() > self.ends_at

    async def complete(self, result: Any = None, *, then: Iterable[Mapping[str, Any]] = ()) -> None:
        """End the job, and do those that follow from it."""
        if self._check is not None:
            await self._check(self, result)
        if len(text := encoded(result)) > _RESULT_MAX:
            raise TooLarge(413, {"error": "a result has at most 256 KiB of JSON", "code": "payload_too_large"})
        if self.is_late:
            return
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

    async def _end(self, path: str, body: dict[str, Any]) -> None:  # noqa: ARG002
        self.end, self.is_settled = {"state": "failed", "error": body.get("error")}, True
