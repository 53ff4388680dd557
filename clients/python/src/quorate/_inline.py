"""Runs tasks where they are added, for tests: `App.inline`."""

from __future__ import annotations

import asyncio
import inspect
import json
from collections.abc import Callable, Coroutine, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from importlib import import_module
from typing import Any, Unpack

from ._handles import AsyncAdded, AsyncClaimed, check_progress
from ._hooks import has_django
from ._ids import new_id
from ._io import has_loop
from ._json import encoded
from ._pins import Trust
from ._results import with_note
from ._servers import Settings
from ._token import AccessToken
from .aio import AsyncClient
from .client import Claimed
from .errors import Refuse
from .jobs import Job, JobOptions, Seconds
from .worker import _current


class InlineClient(AsyncClient):
    """A client that does each job as it is added, and knows those that it has done."""

    def __init__(self, function_for: Callable[[AsyncClaimed], Callable[[Any], Any]]) -> None:
        self._set_up(Settings((), AccessToken(""), Trust.of(None), 30.0, 3.0), None)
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
                "payload": json.loads(encoded(payload)),
                "tags": dict(options.get("tags", {})),
                "dependencies": [{"work_id": it.id, "state": it.state, "result": it.result} for it in before],
                "token": 0,
            }
            completed = sum(it.state == "completed" for it in before)
            if completed < (options.get("depends_min") or len(before)) and options.get("on_dependency_failure") != "run":
                self._done[name] = Job.of(raw | {"state": "failed", "error": "a job that it depends on didn't complete"})
            else:
                self._done[name] = await self._try(raw, options.get("max_attempts", 3))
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

    async def _try(self, raw: Mapping[str, Any], attempts: int) -> Job:
        attempt = 1
        while True:
            job = InlineJob(self, {**raw, "attempt": attempt, "max_attempts": attempts})
            try:
                end = {"state": "completed", "result": json.loads(encoded(await self._call(job)))}
            except Exception as error:
                if attempt == attempts or isinstance(error, Refuse):
                    raise
                attempt += 1
            else:
                return Job.of({**raw, **end, **job.end, "attempt": attempt, "progress": job._progress})

    async def _call(self, job: AsyncClaimed) -> Any:
        function = self._function_for(job)
        is_async = inspect.iscoroutinefunction(function)
        # What the job sets stays within it.
        context = copy_context()
        context.run(_current.set, job if is_async else Claimed(job))
        if is_async:
            job._client = self._looping()
            if self._io.by_loop:
                return await asyncio.create_task(function(job), context=context)
            return context.run(finish, lambda: function(job))
        job._client = self._blocking()
        if self._io.by_loop and has_django():
            # Django refuses queries in the thread of an event loop.
            return await import_module("asgiref.sync").sync_to_async(lambda: context.run(function, Claimed(job)))()
        return context.run(function, Claimed(job))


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

    async def complete(self, result: Any = None, *, then: Iterable[Mapping[str, Any]] = ()) -> None:
        """End the job, and do those that follow from it."""
        self.end, self.is_settled = {"state": "completed", "result": result}, True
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
