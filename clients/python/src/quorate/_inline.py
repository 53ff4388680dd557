"""Runs tasks where they are added, for tests: `App.inline`."""

import asyncio
import inspect
import json
import sys
import threading
from collections import defaultdict
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import copy_context
from dataclasses import dataclass
from importlib import import_module
from math import inf
from typing import Any, Unpack, cast
from urllib.parse import parse_qs, unquote

from ._child_items import PARENT_TAG
from ._clock import monotonic
from ._context import _current, running_job
from ._dependencies import as_dependency
from ._failures import failure
from ._fenced_calls import WAITS
from ._handles import AsyncAdded, AsyncClaimed, check_progress
from ._hooks import has_django
from ._ids import new_id
from ._inline_children import BATCH_TYPE, InlineSet
from ._inline_replay import ReplayCheck, ReplayError
from ._inline_saves import InlineSaves
from ._io import has_loop
from ._json import encoded
from ._pins import TrustStore
from ._replay import failed_steps
from ._results import StoredResult, stored
from ._servers import Settings
from ._steps import is_suspension
from ._tags import COST_TAG, TAGS_MAX, TRACE_TAGS, inherited_tags
from ._token import AccessToken
from ._validation import check_depth, invalid, validated
from .aio import AsyncClient
from .client import Claimed
from .errors import ChildFailed, IdConflict, JobEnded, NotFound, QuorateError, WaitTimedOut, WrongState
from .jobs import Job, JobOptions, Seconds, as_sent, milliseconds
from .saved import Saved

#: The servers' default for jobs and steps.
_DEFAULT_ATTEMPTS = 25
#: A chain of jobs counts as endless at this depth, and a job after this many snoozes.
_DEPTH_MAX, _SNOOZES_MAX = 200, 1000
#: A new thread doesn't know the job that started it, so a chain through threads counts as endless at this many of them.
_THREADS_MAX = 500
#: Each running job raises Python's recursion limit by this many frames.
_FRAMES_PER_JOB = 50
_recursion_lock = threading.Lock()


@dataclass
class _Chain:
    """The state that an outermost add shares with all jobs below it."""

    #: The first final failure of one of those jobs.
    error: Exception | None = None
    #: How many of those jobs have failed for good, other than the children of a set.
    failures: int = 0
    is_endless: bool = False

    def abort(self, why: str) -> Exception:
        """Stop all jobs of the chain, and return the error to raise."""
        if not self.is_endless or self.error is None:
            self.error = QuorateError(f"{why}: `inline()` runs jobs at once, but `inline(run=False)` only records them")
        self.is_endless = True
        return self.error


class InlineClient(AsyncClient):
    """A client that records each job as it is added, and with `run` also does it."""

    def __init__(
        self,
        function_for: Callable[[AsyncClaimed], Callable[[Any], Any]],
        on_failure: Callable[[Job, BaseException], None],
        *,
        run: bool,
        messages: Sequence[tuple[str, Any]],
        previous: Mapping[str, Callable[[Any], Any]],
    ) -> None:
        self._set_up(Settings((), AccessToken(""), TrustStore.of(None), 30.0, 3.0), None)
        self._function_for, self._on_failure, self._runs = function_for, on_failure, run
        #: The functions from before a deploy, by type.
        self._previous = previous
        self._jobs: dict[str, Job] = {}
        self._saves: dict[str, InlineSaves] = defaultdict(lambda: InlineSaves(messages))
        #: What a repeated add must match, by id.
        self._contents: dict[str, dict[str, Any]] = {}
        #: The jobs that wait for their dependencies, each with its depth.
        self._blocked: dict[str, tuple[Job, int]] = {}
        #: The running jobs, each with its chain and its thread.
        self._running: dict[str, tuple[_Chain, int]] = {}
        #: Whether the running jobs are being stopped, because they have too many threads.
        self._is_aborting = False
        #: The jobs as they were added.
        self.added: list[Job] = []

    async def _add(self, payload: Any, options: JobOptions) -> AsyncAdded:
        """Do a job, without pauses between its attempts. The outermost add raises the error of a last attempt."""
        new = self._record([raw := _as_job(as_sent(payload, options))])
        if new and self._runs:
            await self._start(new[0])
        return AsyncAdded(self, raw["work_id"], is_duplicate=not new)

    def _record(self, jobs: list[dict[str, Any]]) -> list[Job]:
        """Store all jobs or none, and return the new jobs. They may depend on each other."""
        contents: dict[str, dict[str, Any]] = {}
        for raw in jobs:
            name, content = raw["work_id"], _content(raw)
            if self._contents.get(name, contents.setdefault(name, content)) != content:
                raise IdConflict(
                    409, {"error": f"job {name} already exists with different content; use another `id`", "code": "id_conflict"}
                )
            for other in raw.get("depends_on", ()):
                if other not in self._jobs and not any(it["work_id"] == other != name for it in jobs):
                    raise invalid("depends_on", f"names the job {other}, which is unknown within `inline()`")
        new = {it["work_id"]: Job.of(it) for it in jobs if it["work_id"] not in self._jobs}
        self._contents |= contents
        self._jobs |= new
        self.added += new.values()
        return list(new.values())

    async def _send_children(self, method: str, path: str, body: bytes) -> dict[str, Any]:
        """Read a set or add a page. After the last page, run the children in their order."""
        if method == "GET":
            parent, _, query = path.removeprefix("/work/children/").partition("?")
            if (found := self._saves_of(unquote(parent)).sets.get(parse_qs(query).get("name", ["items"])[0])) is None:
                raise NotFound(404, {"error": f"job {unquote(parent)} has no children", "code": "not_found"})
            return found.read(self._jobs)
        page = json.loads(body)
        parent, name, is_batch = page["work_id"], page.get("name", "items"), "token" not in page
        if is_batch:
            batch = {"work_id": parent, "work_type": BATCH_TYPE, "queue": page.get("queue", "default"), "payload": None}
            self._record([_as_job(batch) | {"state": "scheduled"}])
        saves = self._saves[parent]
        is_new = name not in saves.sets
        children = saves.sets.setdefault(name, InlineSet(page["total"], page.get("digest")))
        jobs = [_as_child(it, self._jobs[parent]) for it in children.new_items(page)]
        children.ids += [it.id for it in self._record(jobs)]
        if self._runs and len(children.ids) == children.total and (jobs or is_new):
            if is_batch:
                await self._start(self._jobs[parent])
            else:
                saves.end_set(name, await self._run_children(children, *_chain_of_caller()) | {"digest": children.digest})
        return {"total": children.total, "added": len(children.ids)}

    async def _run_children(self, children: InlineSet, chain: _Chain, depth: int) -> dict[str, int]:
        """Run a set's children, and return its counts."""
        for child in children.ids:
            await self._run(self._jobs[child], chain, depth, is_child=True)
        return dict(children.read(self._jobs)["counts"])

    async def _run_batch(self, raw: Mapping[str, Any], chain: _Chain, depth: int) -> Job:
        counts = await self._run_children(self._saves[raw["work_id"]].sets["items"], chain, depth + 1)
        if failed := counts["total"] - counts["completed"]:
            return Job.of({**raw, "state": "failed", "error": f"{failed} of {counts['total']} children were unsuccessful"})
        return Job.of({**raw, "state": "completed", "result": counts})

    async def _start(self, job: Job) -> None:
        """Run a new job, and the jobs that its end unblocks."""
        chain, depth = _chain_of_caller()
        if self._is_ready(job):
            await self._run(job, chain, depth)
        else:
            self._blocked[job.id] = job, depth
        while ready := next((it for it, _ in list(self._blocked.values()) if self._is_ready(it)), None):
            if entry := self._blocked.pop(ready.id, None):  # Another thread may have taken it.
                await self._run(ready, chain, entry[1])
        if chain.error is not None and not depth:
            raise chain.error

    def _is_ready(self, job: Job) -> bool:
        before = [self._jobs[it] for it in job.raw.get("depends_on", ())]
        return all(it.has_ended for it in before) or sum(it.state == "completed" for it in before) >= job.raw.get(
            "depends_min", inf
        )

    async def _run(self, job: Job, chain: _Chain, depth: int, *, is_child: bool = False) -> None:
        """Run a job. The failure of a child is left to its parent."""
        before = [self._jobs[it] for it in job.raw.get("depends_on", ())]
        raw = {**job.raw, "token": 0}
        raw["dependencies"] = [as_dependency(it) for it in before]
        completed = sum(it.state == "completed" for it in before)
        if completed < raw.get("depends_min", len(before)) and raw.get("on_dependency_failure") != "run":
            self._jobs[job.id] = Job.of(raw | {"state": "failed", "error": "a job that it depends on didn't complete"})
            return
        endless = f"{job.type} seems to be in an endless chain, {depth} jobs deep"
        if not depth and self._has_too_many_threads():
            endless = f"{job.type} seems to be in an endless chain, through {_THREADS_MAX} threads"
            for other in [chain, *(it for it, _ in list(self._running.values()))]:
                other.abort(endless)
        if chain.is_endless or depth >= _DEPTH_MAX:
            self._blocked.clear()
            raise chain.abort(endless)
        self._running[job.id] = chain, threading.get_ident()
        _change_recursion_limit(_FRAMES_PER_JOB)
        try:
            with _time_stopped():
                if job.type in self._previous:
                    await self._run_previous(raw, chain, depth)
                self._jobs[job.id] = await (self._run_batch if job.type == BATCH_TYPE else self._try)(raw, chain, depth)
        except Exception as error:
            if isinstance(error, RecursionError) and depth > _DEPTH_MAX // 10:
                chain.abort(endless)  # The stack's size limits calls through C.
            # An endless chain's traceback grows with each job, and formatting all of them would take seconds.
            text = f"{type(error).__name__}: {error}" if chain.is_endless else failure(error, str)["error"]
            self._jobs[job.id] = Job.of(raw | {"state": "failed", "error": text})
            if is_child and not isinstance(error, ReplayError):
                return
            chain.failures += 1
            # The outermost job's own error wins, unless it only results from a child's.
            if chain.error is None or not (depth or chain.is_endless or isinstance(error, JobEnded | ChildFailed)):
                chain.error = error
        finally:
            self._running.pop(job.id, None)
            _change_recursion_limit(-_FRAMES_PER_JOB)

    def _has_too_many_threads(self) -> bool:
        if not self._running:
            self._is_aborting = False
        elif not self._is_aborting and threading.active_count() >= _THREADS_MAX:
            self._is_aborting = len({thread for _, thread in list(self._running.values())}) >= _THREADS_MAX
        return self._is_aborting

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

    async def wake(self, id: str, name: str) -> None:
        """Raise `WrongState`, because sleeps pass at once."""
        self._saves_of(id)
        raise WrongState(409, {"error": f"job {id} isn't in the sleep {name!r}", "code": "wrong_state"})

    async def send(self, id: str, topic: str, value: Any = None, *, key: str | None = None) -> bool:
        """Store a message for a job's later `receive`."""
        saves = self._saves_of(id)
        if self._jobs[id].state == "completed" and key not in saves.keys:
            raise WrongState(409, {"error": f"job {id} is completed", "code": "wrong_state"})
        return saves.send(topic, value, key)

    async def saved(self, id: str) -> Saved:
        """Return what a job has saved. A test also gets the values of a completed job."""
        return Saved.of(self._saves_of(id).read())

    def _saves_of(self, id: str) -> InlineSaves:
        if id not in self._jobs:
            raise NotFound(404, {"error": f"job {id} is unknown within `inline()`", "code": "not_found"})
        return self._saves[id]

    async def wait(self, id: str, timeout: Seconds | None = None) -> Job:
        """Return a job that was done. Another thread or asyncio task may still be running it."""
        until = inf if timeout is None else monotonic() + milliseconds("timeout", timeout) / 1000
        while self._running and running_job() is None and not self._jobs[id].has_ended:
            if monotonic() >= until:
                raise TimeoutError(f"job {id} is still running")
            await self._io.sleep(0.01)
        if not (job := self._jobs[id]).has_ended:
            raise QuorateError(f"job {id} can't end: it waits for the caller, or `inline(run=False)` has only recorded it")
        return job

    async def _run_previous(self, raw: Mapping[str, Any], chain: _Chain, depth: int) -> None:
        """Give a job the history of its function from before a deploy. That function may end with a saved failure."""
        try:
            await self._try(raw, chain, depth, self._previous[raw["work_type"]])
        except Exception as error:
            if not (isinstance(error, WaitTimedOut) or any(failed_steps(error))):
                raise

    async def _try(
        self, raw: Mapping[str, Any], chain: _Chain, depth: int, previous: Callable[[Any], Any] | None = None
    ) -> Job:
        on_failure = self._on_failure if previous is None else lambda _job, _error: None
        attempt, snoozes, limit = 1, 0, raw.get("run_max_ms", inf) / 1000
        replay = ReplayCheck(raw["work_type"])
        while snoozes < _SNOOZES_MAX:
            job = InlineJob(self, {**json.loads(encoded(raw)), "state": "claimed", "attempt": attempt})
            job._progress = job._raw.get("progress")
            job.ends_at, job.chain, job.depth = monotonic() + limit, chain, depth
            job.failures_before = chain.failures
            is_check = replay.result is not None
            job._is_replay_check = is_check or previous is not None
            try:
                result = stored(await self._call_until_suspended(job, previous or self._function_for(job)))
                if job.is_late:
                    raise TimeoutError(f"{job.type}: the time limit of {limit:g} s (`run_max`) was reached")
                if job._workflow is not None and job._failure is None:
                    replay.compare(job._workflow, None if job.is_settled else _replay_text(result))
                    if job._workflow.calls.end == WAITS or not (job.is_settled or is_check):
                        raw, attempt = {**raw, "progress": job._progress}, job._attempts_used
                        continue
                if not job.is_snoozed and (job._failure is None or job._is_final(job._failure)):
                    if job._failure is not None:
                        on_failure(job.job, job._failure)
                    if not job.is_settled:
                        job.ends_at = inf  # The function has returned in time.
                        await job._store(result, [])
                    return Job.of({**raw, **job.end, "attempt": attempt, "progress": job._progress})
            except ReplayError:
                raise
            except Exception as error:
                if is_check:
                    raise replay.changed_result(f"raised {error!r:.200}") from error
                if chain.is_endless or (job._is_final(error) and not job.is_snoozed):
                    on_failure(job.job, error)
                    raise
            raw = {**raw, "progress": job._progress}
            snoozes += job.is_snoozed
            attempt = job._attempts_used + (not job.is_snoozed)
        raise chain.abort(f"{raw['work_type']} seems to be in an endless loop, after {snoozes} snoozes or restarts")

    async def _call_until_suspended(self, job: InlineJob, function: Callable[[Any], Any]) -> Any:
        try:
            return await self._call(job, function)
        except BaseException as error:
            if not is_suspension(error):
                raise
        if job._failure is not None:
            raise job._failure
        return None

    async def _call(self, job: InlineJob, function: Callable[[Any], Any]) -> Any:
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


def _as_job(body: Mapping[str, Any]) -> dict[str, Any]:
    """Return a new job as a server stores it."""
    defaults = {
        "work_id": new_id(),
        "queue": "default",
        "work_type": "default",
        "priority": 50,
        "max_attempts": _DEFAULT_ATTEMPTS,
    }
    raw: dict[str, Any] = defaults | validated(body)
    if "cost" in raw:
        raw["tags"] = raw.get("tags", {}) | {COST_TAG: str(int(raw["cost"]))}
    state = "blocked" if raw.get("depends_on") else "scheduled" if raw.get("delay_ms") or "run_at_ms" in raw else "pending"
    return raw | {"state": state}


def _as_child(item: dict[str, Any], parent: Job) -> dict[str, Any]:
    """Return a new child, with its parent's share and tags unless it has its own."""
    share = {} if parent.share is None else {"share": parent.share}
    child = _as_job(share | item | {"tags": item.get("tags", {}) | {PARENT_TAG: parent.id}})
    for name, value in sorted(inherited_tags(parent.tags).items()):
        if len(child["tags"]) < TAGS_MAX:
            child["tags"].setdefault(name, value)
    return child


def _replay_text(result: StoredResult) -> bytes:
    """Return what a workflow's replay must return, too."""
    return encoded(result.value) if result.omitted_reason is None else b"an omitted result"


def _chain_of_caller() -> tuple[_Chain, int]:
    """Return the chain and the depth of a job that is added now."""
    parent = running_job()
    return (parent.chain, parent.depth + 1) if isinstance(parent, InlineJob) else (_Chain(), 0)


def _content(raw: dict[str, Any]) -> dict[str, Any]:
    return raw | {"tags": {name: it for name, it in raw.get("tags", {}).items() if name not in TRACE_TAGS}}


def _change_recursion_limit(frames: int) -> None:
    with _recursion_lock:
        sys.setrecursionlimit(sys.getrecursionlimit() + frames)


@contextmanager
def _time_stopped() -> Iterator[None]:
    """Keep a block from using up the time limit of the job that runs: with a server, it wouldn't wait for jobs that it adds."""
    job = running_job()
    if not isinstance(job, InlineJob):
        yield
        return
    begun = monotonic()
    job.stops += 1
    try:
        yield
    finally:
        job.ends_at += monotonic() - begun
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
    #: How it has ended, if it has.
    end: Mapping[str, Any] = {}
    #: When its time limit is reached, by the monotonic clock, and how many jobs that it has added are running.
    ends_at, stops = inf, 0
    chain: _Chain
    #: How many jobs are above it in its chain, and whether its function has released it.
    depth, is_snoozed = 0, False
    #: The failures of its chain before this run.
    failures_before = 0
    _has_function, _defers_saves = True, False

    @property
    def _skips_retries(self) -> bool:
        """Whether a job below this run has failed for good, so that the outermost add raises in any case.

        A retry would repeat all attempts of that job, and so would each retry at every level above.
        """
        return self.chain.failures > self.failures_before

    @property
    def is_late(self) -> bool:
        """Whether it has reached its time limit before its end."""
        return not (self.is_settled or self.stops) and monotonic() > self.ends_at

    async def _store(self, result: StoredResult, then: list[dict[str, Any]]) -> None:
        """End the job, and run those that follow from it."""
        self._follow_ups: list[Job] = []
        await super()._store(result, then)
        for job in self._follow_ups:
            await cast(InlineClient, self._client)._start(job)

    async def _send_completion(self, result: StoredResult, then: list[dict[str, Any]]) -> None:
        check_depth("result", result.value)
        if self.is_late:
            return
        self._follow_ups = cast(InlineClient, self._client)._record([_as_job(it) for it in then])
        self.end = {"state": "completed"} | json.loads(encoded(result.fields()))
        self.is_settled = True

    def progress(self, progress: Any) -> None:
        """Keep a progress for the next attempt."""
        check_progress(progress)
        self._progress = progress

    def _write(self, text: str) -> None:
        """Drop the output, because no server could show it."""

    async def _send(self, method: str, path: str, body: bytes, _on_retry: object, /) -> dict[str, Any]:
        if self.is_late:
            raise TimeoutError(f"{self.type}: the time limit (`run_max`) was reached")
        if path.startswith("/work/children"):
            return await self._client._send_children(method, path, body)
        saves = cast(InlineClient, self._client)._saves[self.id]
        step_attempts = self._max_attempts or _DEFAULT_ATTEMPTS
        if method == "GET":
            return saves.read() | {"step_attempts": step_attempts}
        if path == "/work/proceed":
            return saves.proceed(json.loads(body), step_attempts)
        if path == "/work/restart":
            saves.restart(json.loads(body)["value"])
        if path in ("/work/fail", "/work/release", "/work/restart"):
            await self._end(path, json.loads(body))
            return {}
        return (saves.save if path == "/work/save" else saves.wait)(json.loads(body))

    def _announce_save(self) -> None:
        pass  # It has no lease.

    def _settle(self, response: Mapping[str, Any] | None = None) -> None:  # noqa: ARG002
        self.is_settled = True

    def _leave(self, why: str | None = None) -> None:
        self.end, self.is_settled = {"state": "failed", "error": why}, True

    async def _end(self, path: str, body: dict[str, Any]) -> None:
        self.is_snoozed = path != "/work/fail"
        self.end, self.is_settled = {"state": "failed", "error": body.get("error")}, True
