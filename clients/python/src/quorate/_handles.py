"""Jobs in the hands of a program for asyncio: those that it added, and those that it claimed."""

import builtins
import json
import time
from asyncio import AbstractEventLoop
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import contextmanager, nullcontext
from contextvars import Context
from datetime import datetime
from functools import cached_property, lru_cache, partial
from math import inf
from types import TracebackType
from typing import Any, NoReturn, Protocol, Self, overload

from . import _child_calls
from ._base_errors import result_omitted
from ._checkpoints import Checkpoints
from ._child_items import ChildItems
from ._child_outcomes import AsyncChildren
from ._clock import monotonic
from ._context import running_job
from ._failure_hooks import HookThread
from ._failures import as_text, described, failure, is_refusal
from ._fenced_calls import FencedCalls, must_block, run_here
from ._heartbeat import BUSY, CANCELLED
from ._ids import new_id
from ._io import IOBackend
from ._json import encoded
from ._leases import Leases
from ._logs import log, log_failure, log_for
from ._options import checks_options, points_to, warn_ignored
from ._pauses import Pause
from ._results import StoredResult, rejected, stored, unstorable
from ._saved_values import dumped, loaded, loaded_message
from ._servers import Settings
from ._step_options import AsyncStepOptions
from ._steps import check_name, is_suspension
from ._threads import SerialThread
from ._tracing import Tracer
from ._values import ValueCodec
from ._workflow import Workflow
from .children import DescribesJobs, JobDescription
from .errors import ApiError, JobEnded, QuorateError, Refuse, Retry, StaleToken, WaitTimedOut
from .jobs import (
    REMOVAL,
    Dependency,
    Job,
    OmittedDependency,
    Seconds,
    as_pause,
    as_sent,
    has_lost_result,
    has_succeeded,
    milliseconds,
    since_epoch,
)
from .saved import Message

#: The most topics of one `receive`.
_TOPICS_MAX = 16
#: The most bytes of a progress.
_PROGRESS_MAX = 256 << 10
#: The statuses with which a server rejects the content of a request.
_REJECTIONS = (400, 413)


class ClientProtocol(Protocol):
    """What a job needs of its `AsyncClient`."""

    _servers: Settings
    _io: IOBackend
    _tracers: dict[str, Tracer]

    async def call(self, method: str, path: str, body: Mapping[str, Any] | None = None) -> dict[str, Any]:
        """Make any call of the HTTP API."""

    async def get(self, id: str) -> Job | None:
        """Return a job as it stands."""

    async def wait(self, id: str, timeout: Seconds | None = None) -> Job:
        """Return a job once it has ended."""

    def _send_fenced(
        self, method: str, path: str, body: bytes, on_retry: Callable[[object], None]
    ) -> Awaitable[dict[str, Any]]: ...

    def _send_children(self, method: str, path: str, body: bytes) -> Awaitable[dict[str, Any]]: ...

    def _complete(self, end: bytes) -> Awaitable[None]: ...

    def _blocking(self) -> ClientProtocol: ...


def check_progress(progress: Any) -> None:
    """Raise `ValueError` or `TypeError` for what no server takes as progress."""
    if len(encoded(progress)) > _PROGRESS_MAX:
        raise ValueError("progress must be at most 256 KiB of JSON")


@lru_cache(1000)
def _warn_of_blocking(type: str) -> None:
    advice = "use `job.call` or `job.gather` in a workflow, which frees the slot"
    log.warning("`result()` in a job of type %s holds its slot, so workers can deadlock: %s", type, advice)


points_to_handle = points_to(
    {
        "get return_value": "`job.result(timeout=10)`",
        "state status get_status ready successful failed": "`app.client.get(job.id).state`",
        "revoke cancel": "`app.client.cancel(job.id)`",
        "task_id": "`job.id`",
    }
)


@points_to_handle
class AsyncAdded:
    """A job that was added."""

    #: Whether its function declares `-> None`, so that no removal can lose its result.
    _returns_none = False

    def __init__(self, client: ClientProtocol, id: str, *, is_duplicate: bool = False) -> None:
        self._client = client
        #: The job's id. After a merged add (`unique`), it is the id of the job that was there.
        self.id = id
        #: Whether it was there before.
        self.is_duplicate = is_duplicate

    async def wait(self, timeout: Seconds | None = None) -> Job:
        """Return the job once it has ended. Raises `TimeoutError` when it has not by then."""
        return await self._client.wait(self.id, timeout)

    async def result(self, timeout: Seconds | None = None) -> Any:
        """Return what the job produced. Raises `JobEnded` unless it completed, and `LookupError` if the result is missing."""
        if (caller := running_job()) is not None and not caller.is_settled:
            _warn_of_blocking(caller.type)
        job = await self.wait(timeout)
        if not has_succeeded(job):
            raise JobEnded(job)
        if job.result_omitted is not None:
            raise result_omitted(self.id, job.result_omitted)
        if has_lost_result(job) and not self._returns_none:
            raise LookupError(f"job {self.id} completed, but its result is no longer stored: {REMOVAL}")
        return job.result

    def __repr__(self) -> str:
        return f"<job {self.id}>"


class AsyncClaimed:
    """A job that this client holds, until it ends it or loses it."""

    #: For the job of a worker: its slot in the shared memory, until when it may begin, and the worker's event loop.
    _slot, _begins_by = 0, 0.0
    _loop: AbstractEventLoop | None = None
    _leases: Leases
    _progress: Any = None
    #: For the job of a worker: the worker's calls that pause a share or a queue.
    _pauses: dict[Future[None], Pause] | None = None
    #: For the job of a task: the codec of its return annotation.
    _result_codec: ValueCodec | None = None
    #: The failure that was reported through `fail`, and whether the job has reached its time limit.
    _failure: Exception | None = None
    _has_timed_out = False
    #: Whether the response to its failure said that the queue won't run it again.
    _was_last_attempt = False
    #: For the job of a worker: the thread that logs a final failure, and the end of that call.
    _log_thread: SerialThread | None = None
    _final_log: Future[None] | None = None
    #: Set by integrations: the context in which a final failure is logged, its listeners, and the text to store as the error.
    _log_context: Context | None = None
    _on_final_failure: tuple[Callable[[BaseException], object], ...] = ()
    _error_text: str | None = None
    #: The program's own listeners, which may be slow, and the thread that runs them after the log line.
    _failure_hooks: tuple[Callable[[BaseException], object], ...] = ()
    _hook_thread: HookThread | None = None
    #: Also set by integrations: the listeners for the errors of a workflow's steps.
    _on_step_error: tuple[Callable[[str, BaseException], object], ...] = ()
    #: Made by a workflow, or by the first use of a checkpoint.
    _calls: FencedCalls | None = None
    _checkpoints: Checkpoints | None = None
    _workflow: Workflow | None = None
    #: Whether a step's value may be saved later, and the earliest time at which the job may reach its time limit.
    _defers_saves, _limit_at = True, inf
    #: For the job of a worker: the worker's client for threads.
    _thread_client: ClientProtocol | None = None
    #: Whether `inline()` only runs the function as a check, so that the run has no listeners.
    _is_replay_check = False
    #: Whether its next step or checkpoint releases it, because its worker is stopping.
    _is_draining = False
    #: Whether the log omits its start and end, because the worker has no task for it.
    _is_quiet = False
    _was_released = False
    #: Whether a call that ends it is in flight, and whether a heartbeat has called it lost.
    _is_ending = _is_reported_lost = False
    #: Whether a `with` block or a loop will tell when the program is done with it, and whether the program is done.
    _is_scoped = _is_done = False
    #: Whether it is cancelled but not yet released, and whether its lease is left to expire.
    _owes_release = _is_abandoned = False
    #: Whether its `print` and its log records go into its output, and how many bytes that has.
    _captures, _output_bytes = False, 0

    def __init__(self, client: ClientProtocol, raw: Mapping[str, Any]) -> None:
        self._client = client
        self._raw = raw
        self.id: str = raw["work_id"]
        self.queue: str = raw.get("queue", "")
        self.type: str = raw.get("work_type", "")
        #: Its share (tenant key). `None` if it has none.
        self.share: str | None = raw.get("share")
        #: What it was added with.
        self.payload: Any = raw.get("payload")
        #: Which attempt this is, from 1.
        self.attempt: int = raw.get("attempt", 0)
        self._max_attempts: int = raw.get("max_attempts", 0)
        #: The fencing token: a store that takes only the greatest is safe from late writes.
        self.token = int(raw["token"])
        self._lost: str | None = None
        #: Has an item for each running step. Threads can't share a counter without a lock.
        self._running_steps: list[None] = []
        #: Whether this client has ended it.
        self.is_settled = False
        self._on_lose: Callable[[], object] | None = None

    @property
    def lost(self) -> str | None:
        """Why the job is no longer this client's: `lost`, `cancel_requested` or `expired`; `None` while it is."""
        if self._lost == CANCELLED and not (self._has_function or self._is_scoped or self._is_abandoned):
            # A program that knows of the cancel may never end the job, which must not block its group for ever.
            self._is_abandoned = True
            self._leases.abandon_cancelled(self.token)
        return self._lost

    @lost.setter
    def lost(self, why: str | None) -> None:
        self._lost = why

    @cached_property
    def job(self) -> Job:
        """The job as it was claimed."""
        return Job.of({"state": "claimed", **self._raw})

    @property
    def dependencies(self) -> list[Dependency]:
        """What has become of the jobs that it depends on. Only a claim with `dependencies=True` asks for it."""
        if "dependencies" not in self._raw:
            raise AttributeError("`job.dependencies` requires dependencies=True on the worker or the claim")
        return [
            OmittedDependency(it["work_id"], it["state"], omitted_reason=it.get("omitted_reason"))
            if it.get("omitted")
            else Dependency(it["work_id"], it["state"], it.get("result"))
            for it in self._raw["dependencies"]
        ]

    async def complete(self, result: Any = None, *, then: Iterable[Mapping[str, Any]] = ()) -> None:
        """End the job as completed, and add the jobs that follow from it in the same step.

        Each of `then` has a `payload` and the options of `add`. Raises `StaleToken` when the job was lost.
        A result that can't be stored is omitted.
        """
        if self._workflow is not None:
            await self._workflow.before_end(is_failure=False)
        follow_ups = [{"work_id": new_id()} | as_sent(it.get("payload"), _without_payload(it)) for it in then or ()]
        await self._store(stored(result, self._result_codec), follow_ups)
        if self._workflow is not None:
            self._workflow.after_end()

    async def _store(self, result: StoredResult, then: list[dict[str, Any]]) -> None:
        """Complete the job. If that is rejected, omit the result: a second rejection is caused by `then`."""
        try:
            await self._send_completion(result, then)
        except ApiError as refusal:
            if refusal.retryable or refusal.status not in _REJECTIONS or result.value is None:
                raise
            result = rejected(refusal)
            await self._send_completion(result, then)
        except TypeError, ValueError, RecursionError:  # The request nests the result deeper, or a thread has changed it.
            if result.value is None:
                raise
            result = unstorable(result.value)
            await self._send_completion(result, then)

        if result.omitted_reason is not None:
            log_for(self).warning("job %s completed, but its result is omitted: %s", self.id, result.omitted_reason)

    async def _send_completion(self, result: StoredResult, then: list[dict[str, Any]]) -> None:
        body = {"work_id": self.id, "token": self.token} | result.fields()
        if then:
            body["then"] = then
        await self._end_by(self._client._complete(encoded(body)))

    async def fail(
        self,
        error: str,
        *,
        retry: bool = True,
        retry_in: Seconds | None = None,
        pause_share: Seconds | None = None,
        pause_queue: Seconds | None = None,
    ) -> None:
        """End the attempt. The job is tried again after its backoff or `retry_in`, unless `retry` is false.

        `pause_share` and `pause_queue` are as for `release`.
        """
        if self._workflow is not None:
            await self._workflow.before_end(is_failure=True)
        await self._end(
            "/work/fail",
            self._as_failure(error, retry=retry, retry_in=retry_in, pause_share=pause_share, pause_queue=pause_queue),
        )
        self._failure = Retry(error) if retry else Refuse(error)
        if self._workflow is not None:
            self._workflow.after_end()

    def _is_final(self, error: BaseException) -> bool:
        """Return whether no attempt follows this error."""
        if self._resumes:
            return False
        is_last = self._was_last_attempt or 0 < self._max_attempts <= self._attempts_used
        return is_last or is_refusal(error) or self._skips_retries

    @property
    def _skips_retries(self) -> bool:
        """Whether the next failure of the job or of a step is final. Only `inline()` decides that by itself."""
        return False

    @property
    def _attempts_used(self) -> int:
        """A workflow's attempts count from its last new outcome."""
        return 1 if self._workflow is not None and self._workflow.calls.has_advanced else self.attempt

    async def release(
        self,
        delay: Seconds = 0,
        *,
        pause_share: Seconds | None = None,
        pause_queue: Seconds | None = None,
        reason: str | None = None,
        unstarted: bool = False,
    ) -> None:
        """Requeue the job, to run again after `delay`. The attempt does not count.

        With `pause_share`, no job of this job's share and queue starts for that long, up to 24 hours. `pause_queue` does
        the same for the whole queue. The job's history shows `reason`. Set `unstarted` only if no work on the job has begun:
        the claim then doesn't count against rate limits.
        """
        body: dict[str, Any] = {"delay_ms": milliseconds("delay", delay), **as_pause(pause_share, pause_queue)}
        if reason:
            body["reason"] = as_text(self._masked(str(reason)))
        if unstarted:
            body["unstarted"] = True
        async with nullcontext() if self._workflow is None else self._workflow.releasing():
            await self._end("/work/release", body)
        self._was_released = True

    def progress(self, progress: Any) -> None:
        """Report how far the job is: any JSON of up to 256 KiB."""
        check_progress(progress)
        self._progress = progress
        self._leases.progress(self.token, progress)

    def log(self, text: object) -> None:
        """Add a line to the job's output, which `queue logs` shows. It is sent in the background."""
        self._write(f"{text}".removesuffix("\n") + "\n")

    def _write(self, text: str) -> None:
        self._leases.output(self.id, self.token, text, self._count_output)

    def _count_output(self, size: int) -> int:
        self._output_bytes += size
        return self._output_bytes - size

    @overload
    async def step[**P, T](self, name: str, function: Callable[P, Awaitable[T]], /, *args: P.args, **kwargs: P.kwargs) -> T: ...
    @overload
    async def step[**P, T](self, name: str, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T: ...
    async def step(self, name: str, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """In a workflow, call a function and save its result. Later runs get that result without the call.

        The return annotation converts the result, as for a task. If the worker dies before the save, the function runs again.
        A step that raises is retried, and then raises `StepFailed`.
        """
        return await self._use_workflow("step").step(name, partial(function, *args, **kwargs), is_async=True)

    async def checkpoint(self, value: Any) -> None:
        """Save how far the job is, in place of its last checkpoint: JSON, a dataclass or a model, of up to 256 KiB."""
        if self._workflow is not None:  # The next run would start from another state.
            self._refuse("a workflow can't save a checkpoint: use `job.restart(state)`, or a task without `workflow=True`")
        await self._use_checkpoints().save(dumped(value))

    @overload
    async def last_checkpoint(self) -> Any: ...
    @overload
    async def last_checkpoint[T](self, *, type: builtins.type[T]) -> T | None: ...
    async def last_checkpoint(self, *, type: Any = None) -> Any:
        """Return the last checkpoint, as JSON or converted to `type`; `None` if there is none."""
        text = await self._use_checkpoints().last() if self._workflow is None else self._workflow.last_checkpoint()
        value = json.loads(text)
        return None if value is None else loaded(value, type)

    def sleep(self, name: str, duration: Seconds | datetime) -> Coroutine[Any, Any, None]:
        """Release a workflow for this long, or until this time. Its function then starts again, and passes this call."""
        return self._use_workflow("sleep").track(name, partial(self._sleep, name, duration))

    async def _sleep(self, name: str, duration: Seconds | datetime) -> None:
        if isinstance(duration, datetime):
            duration = since_epoch("duration", duration) / 1000 - time.time()
        await self._use_workflow("sleep").wait(name, milliseconds("duration", duration), sleep=True)

    def wait_for(self, name: str, *_args: object, **_options: object) -> NoReturn:
        """Fail the job, because `receive` has replaced this method. An `AttributeError` could be caught."""
        replacement = f"job.receive({name!r}, [{name!r}], timeout=…).value"
        self._refuse(f"`job.wait_for` was removed: use `{replacement}`, with the same timeout and `workflow=True`")

    @checks_options
    def options(self, *, max_attempts: int | None = None, result: bool = True) -> AsyncStepOptions:
        """Set options for a workflow's step: `job.options(max_attempts=5).step(…)`. With `result=False`, it returns `None`."""
        return AsyncStepOptions(self._use_workflow("options"), max_attempts, result)

    @overload
    def receive(
        self, name: str, topics: str | Sequence[str], timeout: Seconds | None = None, *, close: bool = False
    ) -> Coroutine[Any, Any, Message[Any]]: ...
    @overload
    def receive[T](
        self,
        name: str,
        topics: str | Sequence[str],
        timeout: Seconds | None = None,
        *,
        close: bool = False,
        type: builtins.type[T],
    ) -> Coroutine[Any, Any, Message[T]]: ...
    def receive(
        self, name: str, topics: str | Sequence[str], timeout: Seconds | None = None, *, close: bool = False, type: Any = None
    ) -> Coroutine[Any, Any, Message[Any]]:
        """Return a workflow's oldest message of these topics. Raises `WaitTimedOut`.

        Until a message comes, the job is released. Its function then starts again.
        With `close`, a timeout makes the job reject further messages, so it can end without losing any.
        """
        workflow = self._use_workflow("receive")
        topics = [topics] if isinstance(topics, str) else list(topics)
        if not 1 <= len(topics) <= _TOPICS_MAX:
            raise ValueError(f"topics must have 1 to {_TOPICS_MAX} names, got {len(topics)}")
        for topic in topics:
            check_name("topic", topic)

        async def receive() -> Message[Any]:
            timeout_ms = None if timeout is None else milliseconds("timeout", timeout)
            over = await workflow.wait(name, timeout_ms, topics=topics, close=close)
            if over["status"] == "timed_out":
                raise WaitTimedOut(f"timed out waiting for the message for {name!r}")
            return Message(over["value"]["topic"], loaded_message(name, over["value"], type))

        return workflow.track(name, receive)

    @overload
    def call[**P, T](
        self, name: str, task: DescribesJobs[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> Coroutine[Any, Any, T]: ...
    @overload
    def call[T](self, name: str, job: JobDescription[T], /) -> Coroutine[Any, Any, T]: ...
    @overload
    def call(self, name: str, job: Mapping[str, Any], /) -> Coroutine[Any, Any, Any]: ...
    def call(self, name: str, task: Any, /, *args: Any, **kwargs: Any) -> Coroutine[Any, Any, Any]:
        """Run a task or a job's description as a workflow's child, and return its result. Raises `ChildFailed`.

        Until the child ends, the job is released. Later runs get the same outcome, whatever their arguments.
        """
        workflow = self._use_workflow("call")
        if hasattr(task, "job"):
            task = task.job(*args, **kwargs)
        elif args or kwargs or not isinstance(task, Mapping):
            raise TypeError(f"`job.call` takes a task with its arguments, or one job's description, got {task!r:.100}")
        item = ChildItems([task], self._client._tracers.values(), has_digest=False)
        return workflow.track(name, partial(_child_calls.call, workflow, name, item))

    @overload
    def gather[T](
        self, name: str, jobs: Iterable[JobDescription[T]], timeout: Seconds | None = None, *, allow_failures: bool = False
    ) -> Coroutine[Any, Any, AsyncChildren[T]]: ...
    @overload
    def gather(
        self, name: str, jobs: Iterable[Mapping[str, Any]], timeout: Seconds | None = None, *, allow_failures: bool = False
    ) -> Coroutine[Any, Any, AsyncChildren[Any]]: ...
    def gather(
        self, name: str, jobs: Iterable[Mapping[str, Any]], timeout: Seconds | None = None, *, allow_failures: bool = False
    ) -> Coroutine[Any, Any, AsyncChildren[Any]]:
        """Run `task.job(…)` descriptions as a workflow's children, and release the job until all of them have ended.

        Raises `ChildFailed` unless `allow_failures` is set. After `timeout`, it cancels them and raises `WaitTimedOut`.
        """
        workflow, timeout_ms = self._use_workflow("gather"), None if timeout is None else milliseconds("timeout", timeout)
        items = ChildItems(jobs, self._client._tracers.values())
        return workflow.track(name, partial(_child_calls.gather, workflow, name, items, timeout_ms, allow_failures))

    def restart(self, state: Any = None) -> Coroutine[Any, Any, NoReturn]:
        """Start a workflow again without its steps and waits. `last_checkpoint` then returns `state`. Unread messages stay."""
        workflow = self._use_workflow("restart")
        return workflow.track("restart", partial(workflow.restart, state))

    @property
    def restarts(self) -> int:
        """How often this workflow has restarted. An idempotency key must include it."""
        return 0 if self._workflow is None else self._workflow.restarts

    def _begin_workflow(self, changed: tuple[str, ...]) -> Workflow:
        """Apply the rules of workflows to this attempt."""
        self._workflow = Workflow(self, self._use_calls(), changed)
        # Only a plain function notices a call without `await`. The method stays `async` for programs that inspect or mock it.
        vars(self)["step"] = self.options().step
        return self._workflow

    def _use_workflow(self, method: str) -> Workflow:
        if self._workflow is None:
            self._refuse(f"`job.{method}` requires a workflow: set `workflow=True` on the task or the worker")
        return self._workflow

    def _refuse(self, mistake: str) -> NoReturn:
        """Fail the job, and unwind its function. A catchable error could lead to another branch."""
        if self._workflow is not None:
            self._workflow._abort(Refuse(mistake))
        if not self._has_function:  # No worker logs the failure, and a `with` block absorbs the suspension.
            log_for(self).error("job %s fails: %s", self.id, mistake)
        run_here(self._use_calls().fail(Refuse(mistake)))

    def _use_calls(self) -> FencedCalls:
        # `setdefault` is atomic, and several threads may make their first calls at once.
        calls: FencedCalls = self._calls or vars(self).setdefault("_calls", FencedCalls(self))
        return calls

    def _use_checkpoints(self) -> Checkpoints:
        checkpoints: Checkpoints = self._checkpoints or vars(self).setdefault(
            "_checkpoints", Checkpoints(self, self._use_calls())
        )
        return checkpoints

    def _fenced_client(self) -> ClientProtocol:
        return (self._thread_client or self._client._blocking()) if must_block.get() else self._client

    def _send(self, method: str, path: str, body: bytes, on_retry: Callable[[object], None], /) -> Awaitable[dict[str, Any]]:
        return self._fenced_client()._send_fenced(method, path, body, on_retry)

    @property
    def _is_async(self) -> bool:
        return self._client._io.by_loop

    @property
    def _has_function(self) -> bool:
        """Whether a worker runs it, so that `current_job` returns it."""
        return self._loop is not None

    def _pause(self, seconds: float) -> Awaitable[None]:
        return self._fenced_client()._io.sleep(seconds)

    def _announce_save(self) -> None:
        if self._max_attempts != 1:
            self._leases.announce_save(self.token)

    @property
    def _resumes(self) -> bool:
        """Whether the attempt is over, but doesn't count: it was released for a wait or a drain, or lost after a new save."""
        if self._calls is None or self._failure is not None or self._has_timed_out:
            return False
        is_lost = self.lost in ("lost", "expired") and self._max_attempts != 1
        return self._calls.end is not None or (is_lost and self._calls.has_advanced)

    async def _end(self, path: str, body: dict[str, Any]) -> None:
        with self._pausing(body):
            await self._end_by(self._client.call("POST", path, {"work_id": self.id, "token": self.token} | body))

    async def _end_by(self, call: Awaitable[Mapping[str, Any] | None]) -> None:
        """Make a call that ends the job. A heartbeat can overtake its response, so a loss counts only if the call fails."""
        self._is_ending = True
        try:
            self._settle(await call)
        except StaleToken:
            self._mark_done()
            raise
        finally:
            self._is_ending = False
            if self._is_reported_lost and self.lost is None:
                self._lose("lost", False)

    @contextmanager
    def _pausing(self, end: dict[str, Any]) -> Iterator[None]:
        """Tell the worker if the block's request pauses a share or a queue."""
        pause: Future[None] | None = None
        if ("pause_share_ms" in end or "pause_queue_ms" in end) and self._pauses is not None:
            pause = Future()
            pause.set_running_or_notify_cancel()  # A task that waits for it must not cancel it.
            self._pauses[pause] = Pause(self.queue, self.share, end)
        try:
            yield
        finally:
            if pause is not None:
                pause.set_result(None)

    def _as_end(self, result: StoredResult, error: BaseException | None) -> tuple[str, dict[str, Any]]:
        """Return the path and the body of the call that ends the job with what its function returned or raised."""
        body = {"work_id": self.id, "token": self.token}
        if error is not None:
            return "/work/fail", body | self._as_failure(**failure(error, self._masked))
        return "/work/complete", body | result.fields()

    def _begin(self) -> bool:
        """Mark the job as begun. If it is too late, requeue it and return `False`: the heartbeat process may have done so."""
        self._leases.shared.run_states[self._slot] = -self.token
        if monotonic() <= self._begins_by:
            return True
        self._leases.shared.run_states[self._slot] = self.token
        self._release_later(BUSY)
        return False

    def _return(self) -> None:
        """Tell the heartbeat process to stop watching the job's function."""
        if (run_states := self._leases.shared.run_states)[self._slot] == -self.token:
            run_states[self._slot] = 0

    def _mark_done(self) -> None:
        """Note that the job's function, block or turn of a loop has ended, or will never begin."""
        self._is_done = True
        self._release_if_stopped()

    def _end_step(self) -> None:
        self._running_steps.pop()
        self._release_if_stopped()

    def _release_if_stopped(self) -> None:
        """Release a cancelled job once nothing of it runs. Each thread writes its part before it calls this."""
        if self._owes_release and self._is_done and not self._running_steps:
            self._owes_release = False
            self._leases.release_cancelled(self.id, self.token)

    def _is_unstarted(self) -> bool:
        """Return whether a worker's job still waits for its start."""
        return self._leases.shared.run_states[self._slot] == self.token

    def _as_failure(
        self,
        error: str,
        *,
        retry: bool = True,
        retry_in: Seconds | None = None,
        pause_share: Seconds | None = None,
        pause_queue: Seconds | None = None,
    ) -> dict[str, Any]:
        """Return the end of an attempt as `POST /work/fail` takes it."""
        error = self._error_text or error
        if self._captures:
            self._captures = False
            self.log(error)
        body: dict[str, Any] = {"error": self._masked(error) if isinstance(error, str) else error, "retry": retry}
        if retry and retry_in is not None:
            body["retry_in_ms"] = milliseconds("retry_in", retry_in)
        elif retry_in is not None:
            warn_ignored("retry_in", "with `retry=False`, no attempt follows")
        return (body if self._workflow is None else self._workflow.as_failure(body)) | as_pause(pause_share, pause_queue)

    def _masked(self, text: str) -> str:
        """Return a text without access tokens: everyone who may read jobs sees their errors."""
        return self._client._servers.token.masked(text)

    def _settle(self, response: Mapping[str, Any] | None = None) -> None:
        self.is_settled, self._was_last_attempt = True, bool(response and response.get("last_attempt"))
        self._return()  # The time limit ends with the job, even if a heartbeat has called it lost.
        self._leases.drop(self.token)

    def _lose(self, why: str, at_limit: bool) -> None:
        if why == "lost" and not at_limit:
            self._is_reported_lost = True
            if self._is_ending or self.is_settled or (self._calls is not None and self._calls.defers_loss()):
                return
        self._has_timed_out, self.lost = at_limit, why
        if why == CANCELLED:
            self._owes_release = True
            # A thread marks the job as begun before it checks `lost`. So a job that still waits now never begins.
            if self._has_function and self._is_unstarted():
                self._is_done = True
            self._release_if_stopped()
        if at_limit:
            log_failure(self, "exceeded its run_max", TimeoutError(f"{self.type}: the time limit (`run_max`) was reached"))
        if self._on_lose is not None:
            self._on_lose()

    def _leave(self, why: str = "the program left the job before it had ended") -> None:
        """Requeue the job without waiting, as a lost attempt, so that it backs off if this happens again."""
        if not self._has_function:
            self._mark_done()
        if not self.is_settled and self.lost is None:
            self.is_settled = True
            self._leases.requeue(self.token, {"error": why, "interrupted": True})

    def _release_later(self, reason: str) -> None:
        """Have the heartbeat process release a worker's job. If it has begun and must run only once, it fails instead."""
        if not self.is_settled and self.lost is None:
            # A thread marks the job as begun before it checks `is_settled`. So a job that still waits after this never begins.
            self.is_settled = True
            is_unstarted = self._is_unstarted()
            if is_unstarted or self._max_attempts != 1:
                self._was_released = True
                self._leases.requeue(self.token, {"reason": reason, "unstarted": is_unstarted})
            else:
                self._failure = QuorateError(f"the job's only attempt was interrupted, because {reason}")
                self._leases.requeue(self.token, {"error": str(self._failure)})
                log_failure(self, "was interrupted", self._failure)

    async def _end_with(self, error: BaseException | None) -> bool:
        """End the job as its block ended, unless that has done so itself. Returns whether the block absorbs the error."""
        if not self._has_function:
            self._mark_done()
        if self.is_settled or self.lost is not None:
            # A worker's function must unwind to its end.
            return self._calls is not None and is_suspension(error) and running_job() is not self
        if error is None:
            await self.complete()
        elif isinstance(error, Exception):
            await self.fail(**failure(error, self._masked))
        else:
            # Ctrl-C, or the end of the program or the task: no time to wait.
            self._leave(described(error, self._masked))
        return False

    async def __aenter__(self) -> Self:
        self._is_scoped = True
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> bool | None:
        """End the job: completed, or failed with the error of the block, which goes on. A suspension only leaves the block."""
        return await self._end_with(error)

    def __repr__(self) -> str:
        return f"<claimed job {self.id}, token {self.token}>"


def _without_payload(options: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in options.items() if name != "payload"}
