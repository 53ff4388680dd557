"""A function that works on the jobs of a queue."""

import asyncio
import atexit
import functools
import inspect
import logging
import math
import os
import sys
import threading
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from contextvars import Context, copy_context
from pathlib import Path
from types import FunctionType, MethodType
from typing import Any, Unpack

from ._background import POLL_INTERVAL
from ._clock import monotonic
from ._context import _current
from ._crashes import report_if_moved
from ._dependencies import read_omitted
from ._django_caches import Caches, restore_caches, save_caches
from ._failure_hooks import HookThread
from ._failures import failure
from ._gevent import isolate_event_loops
from ._handles import AsyncClaimed
from ._heartbeat import BUSY
from ._io import has_loop, in_a_loop, with_real_clock
from ._io import run as run_blocking
from ._json import encoded
from ._lifecycle import WorkerHook, run_hook, run_stop_hooks
from ._logs import enable_logger, log, log_failure, log_for, log_started, log_startup
from ._path import changed_names
from ._pauses import Pause
from ._presence import Announcer, check_queues, keep_touching
from ._results import StoredResult, stored
from ._shared_memory import PendingClaim
from ._signals import SignalHandler
from ._threads import SerialThread, ThreadPool
from ._token import Secret
from .aio import AsyncClient
from .client import Added, Claimed, Client
from .errors import ApiError, NotPermitted, QuorateError, Retry, StaleToken
from .jobs import Ability, JobOptions, Seconds, check_ability, milliseconds

#: The most types, and the most queues, that one claim names.
TYPES_MAX = QUEUES_MAX = 100
#: How long one claim waits for jobs, s.
_CLAIM_WAIT = 20.0
#: The same for a `burst` worker while it has jobs, and before it exits, s.
_BURST_WAIT, _BURST_LAST_WAIT = 0.2, 1.5
#: After this many jobs without a task, a burst claims only known types. Until then, Django may find tasks by importing them.
_BURST_UNKNOWN_MAX = 20
#: How long a worker, or a burst, waits for its first job before it checks the names of its queues, s.
_QUEUE_CHECK_AFTER, _BURST_QUEUE_CHECK_AFTER = 5.0, 1.0
#: How long the first claim waits for the heartbeat process, and how long unsaved outcomes may delay the end of a drain, s.
_HEARTBEAT_TIMEOUT, _FLUSH_TIMEOUT = 2.0, 1.0
#: The most queues, and the most tasks, in the startup line.
_NAMES_MAX = 20
#: A worker prefetches this much work, s, and at most that many jobs.
_PREFETCH_WINDOW, _PREFETCH_MAX = 0.02, 256
#: A job that hasn't begun this long after its claim is requeued, s, so that other workers get it.
_START_TIMEOUT = 0.4
#: A shorter lease may be a time limit, s, which a job would use up while it waits.
_SHORT_LEASE = 2.0
#: After a job that must not wait, a worker prefetches nothing until that many others have come in a row.
_PREFETCH_COOLDOWN_JOBS = 1000
#: How many more functions than it has slots may go on beyond their time limits before a worker ends.
_OVERDUE_MAX = 8
#: How many ends of jobs may be on their way to the queue.
_REPORTS_MAX = 512
#: How long a completion waits for those of further short jobs, s. A request costs more than such a job.
_GATHER_WINDOW = 0.005
#: The pause after a claim or a report that failed, s.
_RETRY_DELAY = 1.0
#: When claims have failed for this long, s, an error is logged once, or a burst ends.
_OUTAGE_AFTER = 30.0
#: How long a worker whose token is refused waits for another in its file, s. A token's name is free only once it is revoked.
_TOKEN_ROTATION_TIMEOUT = 3.0
#: How long each stop hook may take when a worker has to abandon running functions, s.
_CLEANUP_TIMEOUT = 5.0

_STOPPING = "the worker was stopping"
_LOSSES = {"cancel_requested": "cancelled", "expired": "lease expired, because no heartbeat reached a server"}


def current_job() -> Claimed | AsyncClaimed | None:
    """Return the job that the running code works on, or `None` outside a worker's function."""
    job: Claimed | AsyncClaimed | None = _current.get()
    return job


class Worker:
    """A function and the queues whose jobs it gets. `run` works until SIGTERM or Ctrl-C.

    The function gets a `Claimed`, or an `AsyncClaimed` if it is `async`. What it returns is the job's result, any JSON. If it
    raises, the job is tried again after its backoff; `Retry` and `Refuse` say otherwise. `concurrency` is how many jobs it
    has at a time: threads, or tasks. `drain` is how many seconds jobs that are under way may go on once it is told to end;
    then they are requeued without using an attempt, but a job with `max_attempts=1` fails.
    With `workflow`, the function follows the rules of workflows,
    and `changed` names the steps that a deploy has added or removed. `strict=False` means that every name has changed.
    With `burst`, it stops once no job is ready and none runs. It touches `liveness_file` every second, unless it is stuck.
    Calling the worker calls the function.
    """

    #: Whether its process does nothing else, and may be ended to end a function; and whether another then replaces it.
    _owns_process = _is_replaced = False
    #: The time limit of each type of job, s, for jobs that have none.
    _limits: Mapping[str, float] = {}
    #: Whether its queues take turns at being the first.
    _takes_turns = False
    #: Whether its process was forked, so that the `atexit` handlers are those of the parent.
    _is_forked = False
    #: The hooks for its start and end.
    _on_start: Sequence[WorkerHook] = ()
    _on_stop: Sequence[WorkerHook] = ()
    #: The queues that its tasks use.
    _task_queues: Sequence[str] = ()
    #: Whether it has ever run, and whether `stop` was called before that.
    _has_run = _stops_at_once = False

    def __init__(
        self,
        function: Callable[[Any], Any],
        *queues: str,
        types: Sequence[str] = (),
        concurrency: int = 1,
        lease: Seconds | None = None,
        drain: Seconds | None = None,
        client: AsyncClient | None = None,
        workflow: bool = False,
        changed: Sequence[str] = (),
        strict: bool = True,
        burst: bool = False,
        liveness_file: str | os.PathLike[str] | None = None,
        **ability: Unpack[Ability],
    ) -> None:
        own = ("types", "concurrency", "drain", "client", "workflow", "changed", "strict", "burst", "liveness_file")
        check_ability(ability, "a worker", *own)
        self._changed = changed_names(workflow=workflow, strict=strict, changed=changed)
        if not isinstance(concurrency, int | float) or concurrency < 1:
            raise ValueError(f"concurrency must be at least 1, got {concurrency!r}")
        refuse_generator(function)
        self._function, self._concurrency, self._is_workflow = function, concurrency, workflow
        self._drain = None if drain is None else milliseconds("drain", drain) / 1000
        self._client = client or AsyncClient()
        self._adder = Client._of(self._client)
        self._queues = queues
        self._burst, self._liveness_file = burst, Path(liveness_file).absolute() if liveness_file else None
        if (file := self._liveness_file) and not os.access(file if file.exists() else file.parent, os.W_OK):
            raise QuorateError(f"can't write the liveness file {file}; choose a path in an existing, writable folder")
        #: The types of jobs that it has functions for. Empty means all.
        self._types = [types] if isinstance(types, str) else list(types or ())
        self._claims: dict[str, Any] = {"types": types, "lease": lease, **ability}
        self._runs: set[_WorkerRun] = set()
        functools.update_wrapper(self, function, updated=())

    def __call__(self, job: Any) -> Any:
        """Call the function itself, as a test does."""
        return self._function(job)

    def __reduce__(self) -> Any:
        """Let `run` be the target of a process that is spawned: it finds the worker by its name."""
        module, name = getattr(self, "__module__", None), getattr(self, "__qualname__", None)
        if module in sys.modules and getattr(sys.modules[module], str(name), None) is self:
            return name
        made = functools.partial(Worker, concurrency=self._concurrency, drain=self._drain, client=self._client, **self._claims)
        made = functools.partial(made, burst=self._burst, liveness_file=self._liveness_file)
        return functools.partial(made, workflow=self._is_workflow, changed=self._changed), (self._function, *self._queues)

    def _function_for(self, job: AsyncClaimed) -> Callable[[Any], Any]:  # noqa: ARG002
        """Return the function that does a job."""
        if self._is_workflow:
            return self._run_workflow_async if _is_async(self._function) else self._run_workflow
        return self._function

    def _run_workflow(self, job: Claimed) -> Any:
        return job._claimed._begin_workflow(self._changed).run(lambda: self._function(job))

    async def _run_workflow_async(self, job: AsyncClaimed) -> Any:
        return await job._begin_workflow(self._changed).run_async(lambda: self._function(job))

    def _flushes(self) -> list[WorkerHook]:
        """Return the functions that send buffered traces."""
        return []

    def _log_error(self, message: str, error: BaseException) -> None:
        """Report an error of the worker itself."""
        enable_logger()
        # A refused token is no bug, so a traceback would only hide the advice.
        log.error("%s: %s", message, error, exc_info=None if isinstance(error, NotPermitted) else error)

    def _startup_line(self) -> str:
        def listed(names: Sequence[str]) -> str:
            more = f" and {len(names) - _NAMES_MAX} more" if len(names) > _NAMES_MAX else ""
            return ", ".join(map(str, names[:_NAMES_MAX])) + more or "(all)"

        return (
            f"worker {self._client.node_id} started; servers: {listed(self._client._servers.in_force().shown_urls)}; "
            f"queues: {listed(self._queues)}; tasks: {listed(self._types)}; concurrency: {self._concurrency}"
        )

    def _rotated(self, steps: int, start: str = "") -> tuple[str, ...]:
        """Return its queues, beginning `steps` after the queue `start` or the first one, if they take turns."""
        queues = self._queues
        first = (steps + (queues.index(start) if start in queues else 0)) % len(queues) if self._takes_turns else 0
        return (*queues[first:], *queues[:first])

    def add(self, payload: Any = None, **options: Unpack[JobOptions]) -> Added:
        """Add a job for it, to the first of its queues."""
        if self._queues:
            options.setdefault("queue", self._queues[0])
        return self._adder.add(payload, **options)

    def run(self) -> None:
        """Work until the process is told to end, then finish the jobs that are under way.

        When it is told a second time, or after `drain` seconds, the jobs are requeued without using an attempt.
        A running job with `max_attempts=1` fails instead.
        Raises `NotPermitted` when the servers refuse the access token, and its file has no other. Raises `RuntimeError` when
        too many functions go on beyond the time limits of their jobs.
        """
        run = _WorkerRun(self)
        with SignalHandler(run.stop, run.give_up):
            # In a notebook this thread has an event loop that runs.
            in_a_loop(run.work) if has_loop() else asyncio.run(with_real_clock(run.work()))

    async def work(self) -> None:
        """Do what `run` does, as a coroutine, until it is stopped."""
        await _WorkerRun(self).work()

    def stop(self) -> None:
        """Claim nothing more. `run` and `work` return when the jobs that are under way have ended.

        If the worker hasn't run yet, its first run returns without claiming a job.
        """
        self._stops_at_once = not self._has_run
        for run in list(self._runs):
            run.stop()


class _WorkerRun:
    """One run of a worker, on one event loop. With `jobs_max` it ends by itself after that many jobs."""

    def __init__(self, worker: Worker, jobs_max: int | None = None) -> None:
        self._worker, self._client = worker, worker._client
        #: How many more jobs it may begin.
        self.jobs_left = jobs_max or sys.maxsize
        self._process = os.getpid()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._wake = asyncio.Event()
        self._is_stopping = self._has_given_up = False
        #: The access token that was last refused, and since when.
        self._refused: tuple[Secret, float] | None = None
        #: Why the run ends, if that is its token, or an outage during a burst.
        self._refusal: QuorateError | None = None
        #: Whether it ends because of functions that outlast their time limits.
        self._is_stuck = False
        self._leases = self._client._leases.get()
        self._pending_claim: PendingClaim
        #: Each `async` function gets a copy.
        self._context = copy_context()
        #: Whether a claim is on its way, alone or with the end of a job.
        self._is_claiming = False
        #: When the first of the failing claims began; infinite once the outage is logged.
        self._failing_since: float | None = None
        self._threads = ThreadPool()
        #: Logs errors. Their handlers may send mail or use Django's database, which must not happen on the event loop.
        self._log_thread: SerialThread
        self._hook_thread: HookThread
        #: Django's cache connections: those of each thread, and the idle connections of `async` functions.
        self._thread_caches: dict[int, Caches] = {}
        self._idle_caches: list[Caches] = []
        #: How long the function takes, s, smoothed.
        self._mean_duration = float("inf")
        #: How long jobs may wait for their beginning, s, and whether one has begun, or was too late, since the last claim.
        self._start_timeout, self._has_begun, self._was_late = _START_TIMEOUT, False, False
        #: For how many more jobs nothing is prefetched.
        self._prefetch_cooldown = 0
        self._renew_timer: asyncio.TimerHandle | None = None
        self._ready: deque[AsyncClaimed] = deque()
        self._under_way: dict[asyncio.Task[None], AsyncClaimed] = {}
        #: The calls that pause jobs, while the worker may hold jobs from before them. The threads of functions add to it.
        self._pauses: dict[Future[None], Pause] = {}
        #: Jobs whose end or release is being reported.
        self._reports: dict[asyncio.Task[None], AsyncClaimed] = {}
        #: While completions wait for each other: the event that sends them.
        self._gathered: asyncio.Event | None = None
        #: Functions that go on beyond the time limits of their jobs. They have no slots.
        self._overdue: set[asyncio.Task[None]] = set()
        #: The types that the next claims ask for, so that no number of jobs without a task can starve the others.
        self._preferred_types: list[str] = []
        #: The queue of the last job without a task. It keeps its turn for those claims.
        self._preferred_queue = ""
        #: How many jobs had no task, how many claims got no job, and how many of those in a row while a burst was idle.
        self._unknown_jobs = self._empty_claims = self._idle_claims = 0
        self._has_had_job = False
        self._announcer = Announcer(self._client)
        #: Tasks that are cancelled when the run ends.
        self._background: list[asyncio.Task[None]] = []

    def stop(self) -> None:
        """Claim nothing more. Any thread may call it, and a signal's handler."""
        if self._process != os.getpid():
            return  # A child has a copy of this, and its parent goes on.
        self._start_drain()
        log.info("stopping: claiming no more jobs, and finishing the running jobs (Ctrl-C or SIGTERM again requeues them)")
        self._is_stopping = True
        if self._loop is not None:
            self._loop.call_soon_threadsafe(self._wake.set)
            if self._worker._drain is not None:
                self._loop.call_soon_threadsafe(self._loop.call_later, self._worker._drain, self._on_drain_timeout)

    def give_up(self) -> None:
        """Requeue all jobs without a counted attempt, but fail the running jobs that must run only once."""
        self._end_drain()
        self._leave_all()

    def _start_drain(self) -> None:
        """Have the running jobs release themselves at their next step or checkpoint, unless they must run only once."""
        for job in list(self._under_way.values()):
            job._is_draining = job._max_attempts != 1

    def _on_drain_timeout(self) -> None:
        """End the drain, after one more try to save the outcomes of workflows: a release with unsaved outcomes fails a job."""

        async def flush(job: Any) -> None:
            flushing = job._workflow.saves.flush_now()
            await (flushing if job._is_async else self._threads.call(lambda: run_blocking(flushing)))

        if behind := [it for it in self._under_way.values() if it._workflow and it._workflow.saves.has_unsaved]:
            tries = (asyncio.wait_for(flush(it), _FLUSH_TIMEOUT) for it in behind)
            asyncio.gather(*tries, return_exceptions=True).add_done_callback(lambda _: self._end_drain())
        else:
            self._end_drain()

    def _end_drain(self) -> None:
        """Requeue the unfinished jobs. Finished jobs are still reported."""
        self._has_given_up = True
        log.warning("requeuing %d running jobs", len(self._under_way))
        for job in [*self._ready, *self._under_way.values()]:
            job._release_later(_STOPPING)
        if self._loop is not None:
            for task in list(self._under_way):
                self._loop.call_soon_threadsafe(task.cancel)

    def _forward_refusal(self, refusal: ApiError) -> None:
        """Pass on what the heartbeat process says, from its thread."""
        assert self._loop is not None
        with suppress(RuntimeError):  # The loop has just ended.
            self._loop.call_soon_threadsafe(self._on_refusal, refusal)

    def _forward_overdue(self, token: int) -> None:
        """Pass on what the heartbeat process says, from its thread."""
        assert self._loop is not None
        with suppress(RuntimeError):  # The loop has just ended.
            self._loop.call_soon_threadsafe(self._on_overdue, token)
        # If the function blocks the event loop, the process is about to be killed.
        for flush in self._worker._flushes():
            self._log_thread.submit(threading.Thread(target=flush, name="quorate-flush", daemon=True).start)

    def _on_lost(self, job: AsyncClaimed, why: str, at_limit: bool) -> None:
        job._lose(why, at_limit)
        if at_limit and job._final_log is None:
            self._log_thread.submit(functools.partial(report_if_moved, self._worker._adder._client, job, monotonic()))

    def _on_overdue(self, token: int) -> None:
        """Free the slot of a function that outlasts its time limit. Only the end of the process can end the function."""
        for task, job in [it for it in self._under_way.items() if it[1].token == token]:
            if job.lost in ("lost", "expired") and not job._has_timed_out:
                self._on_lost(job, job.lost, at_limit=True)  # The limit wasn't known yet when the lease ended.
            job._return()
            self._overdue.add(task)
            self._free(task)
            if self._worker._is_replaced or len(self._overdue) > self._worker._concurrency + _OVERDUE_MAX:
                self._is_stopping = self._is_stuck = True
            message = "job %s exceeded its run_max and is still running; "
            message += "exiting" if self._is_stuck else "freeing its slot"
            self._log_thread.submit(functools.partial(log_for(job).error, message, job.id))

    def _on_refusal(self, refusal: ApiError) -> None:
        """End the run unless another token may come: without one it can neither keep a job nor report it."""
        token = self._client._servers.token
        token.renew(token.current, is_refused=True)
        if self._refused is None or self._refused[0] != token.current:
            self._refused = token.current, monotonic()
            if token.file:
                log.warning("the access token was rejected: %s", refusal)
        if self._refusal is None and not (token.file and monotonic() - self._refused[1] < _TOKEN_ROTATION_TIMEOUT):
            self._refusal, self._is_stopping, self._has_given_up = refusal, True, True
            self._leave_all()
            self._wake.set()
            for task in [*self._under_way, *self._reports]:
                task.cancel()

    def _leave_all(self) -> None:
        for job in [*self._ready, *self._under_way.values(), *self._reports.values()]:
            job._release_later(_STOPPING)

    async def work(self) -> None:
        """Claim jobs and have them done, until told to stop."""
        self._loop = asyncio.get_running_loop()
        isolate_event_loops()
        self._log_thread, self._hook_thread = SerialThread("quorate-log"), HookThread()
        self._worker._runs.add(self)
        self._is_stopping |= self._worker._stops_at_once and not self._worker._has_run
        self._worker._has_run = True
        try:
            if (file := self._worker._liveness_file) is not None:
                file.touch()
                self._background.append(asyncio.create_task(keep_touching(file)))
            for hook in self._worker._on_start:
                await run_hook(hook, self._threads)
            enable_logger()
            try:
                log_startup(self._worker._startup_line())
                with self._leases.claims() as self._pending_claim:
                    await self._work()
                if not self._leases._workers:  # The workers of one client share a name.
                    await self._announcer.stop()
            finally:
                await self._clean_up()
        except Exception as error:
            if self._worker._is_replaced:  # `multiprocessing` only prints the error, and bypasses `sys.excepthook`.
                report = functools.partial(self._worker._log_error, "the worker process is exiting", error)
                await run_stop_hooks(
                    [report, *self._worker._flushes()], self._threads, _CLEANUP_TIMEOUT, self._worker._log_error
                )
            raise
        finally:
            for task in self._background:
                task.cancel()
            self._worker._runs.discard(self)
            self._threads.end()
            self._log_thread.end()
            self._hook_thread.end()

    async def _clean_up(self, *more: WorkerHook) -> None:
        timeout = _CLEANUP_TIMEOUT if self._overdue or self._has_given_up else None
        await asyncio.wait([asyncio.wrap_future(self._log_thread.submit(lambda: None))], timeout=timeout)
        await self._threads.call(lambda: self._hook_thread.flush(timeout))
        output = [self._leases.flush_output] if self._leases.has_output else []
        await run_stop_hooks(
            [*self._worker._on_stop, *self._worker._flushes(), *output, *more], self._threads, timeout, self._worker._log_error
        )

    async def _work(self) -> None:
        is_watched = self._leases.start_worker(may_kill=self._worker._owns_process)
        self._leases.on_refusal.add(self._forward_refusal)
        self._leases.on_overdue.add(self._forward_overdue)
        claiming: asyncio.Task[None] | None = None
        try:
            self._background += [
                asyncio.create_task(self._announcer.run(self._worker._concurrency)),
                asyncio.create_task(self._check_queues()),
            ]
            deadline = monotonic() + _HEARTBEAT_TIMEOUT
            while not (is_watched.is_set() or self._is_stopping) and monotonic() < deadline:  # noqa: ASYNC110
                await asyncio.sleep(POLL_INTERVAL)
            while not self._is_stopping and (self.jobs_left or self._under_way):
                self._begin()
                # A claim waits until half of the prefetched jobs have begun, so that it gets many jobs.
                if not self._is_claiming and (most := self._free_capacity()) >= (len(self._ready) or 1):
                    self._is_claiming = True
                    claiming = asyncio.create_task(self._claim(most))
                    claiming.add_done_callback(lambda _: self._wake.set())
                await self._wake.wait()
                self._wake.clear()
                if claiming is not None and claiming.done():
                    claiming.result()
                    claiming, self._is_claiming = None, False
            self._start_drain()
            self._send_gathered()
            if claiming is not None:
                claiming.cancel()
                await asyncio.wait([claiming])
                if not claiming.cancelled():
                    claiming.result()
                claiming = None
            await self._release_ready()
            await self._finish()
        finally:
            # The timer of the last drops ends with this event loop.
            self._leases.stop_worker(may_kill=self._worker._owns_process)
            self._leases.on_refusal.discard(self._forward_refusal)
            self._leases.on_overdue.discard(self._forward_overdue)
            # Ends of jobs may still be on their way, and a job that comes with one must be requeued.
            self._is_stopping = True
            self._leave_all()
            for task in [*self._under_way, *self._overdue, *([claiming] if claiming else [])]:
                task.cancel()

    async def _check_queues(self) -> None:
        await asyncio.sleep(_BURST_QUEUE_CHECK_AFTER if self._worker._burst else _QUEUE_CHECK_AFTER)
        if not self._has_had_job:  # Without the scope `read`, the check leaves a refusal in the audit log.
            await check_queues(self._client, self._worker._queues, self._worker._task_queues)

    async def _finish(self) -> None:
        """Wait for the jobs that are under way, and raise the reason for the end of the run, if there is one."""
        # A worker that is stuck waits only for the jobs that can't begin again elsewhere.
        while self._reports or any(not self._is_stuck or job._max_attempts == 1 for job in self._under_way.values()):
            await self._wake.wait()
            self._wake.clear()
        if self._refusal is not None:
            raise self._refusal
        if self._overdue and self._worker._owns_process:
            # Python's own end would wait for such functions.
            await self._clean_up(*([] if self._worker._is_forked else [atexit._run_exitfuncs]))
            self._leave_all()
            logging.shutdown()
            with suppress(AttributeError, OSError, ValueError):
                sys.stdout.flush()
            os._exit(int(self._is_stuck))
        if self._is_stuck:
            raise RuntimeError("too many jobs are still running after their run_max; restart this process to stop them")

    def _free_capacity(self) -> int:
        """Return how many more jobs the worker may claim."""
        # Short jobs are prefetched. Longer jobs could run elsewhere meanwhile.
        concurrency = self._worker._concurrency
        prefetch = (
            0
            if self._prefetch_cooldown
            else min(int(concurrency * _PREFETCH_WINDOW / max(self._mean_duration, 1e-6)), _PREFETCH_MAX)
        )
        return min(concurrency + prefetch - len(self._under_way), self.jobs_left) - len(self._ready)

    async def _release_ready(self) -> None:
        """Requeue the jobs that have not begun."""
        ready = list(self._ready)
        self._ready.clear()
        await _release(ready, _STOPPING)

    def _release_paused(self) -> None:
        """Requeue the prefetched jobs of paused shares and queues."""
        for call, pause in self._pauses.copy().items():
            if call.done() and not (self._is_claiming and pause.is_active):
                del self._pauses[call]
            for job in list(self._ready):
                if reason := pause.reason_for(job.queue, job.share):
                    task = asyncio.create_task(_release_after(call, job, reason))
                    self._reports[task] = job
                    self._ready.remove(job)
                    task.add_done_callback(self._end)

    def _begin(self) -> None:
        """Start as many jobs as there are free slots."""
        if self._pauses:
            self._release_paused()
        while self._ready and len(self._under_way) < self._worker._concurrency:
            if (job := self._ready.popleft()).lost is None:
                task = asyncio.create_task(self._do(job), context=self._context.copy())
                self._under_way[task] = job
                self.jobs_left -= 1
                task.add_done_callback(self._end)
        if self._renew_timer is not None:
            # The claim may have been made while no job was under way, and have no deadline yet.
            self._pending_claim.renew(self._claim_deadline())
        elif self._under_way:
            self._renew_claim()

    def _renew_claim(self) -> None:
        """Show the heartbeat process that the event loop runs, for as long as there are jobs that could block it."""
        self._pending_claim.renew(self._claim_deadline())
        self._renew_timer = (
            asyncio.get_running_loop().call_later(_START_TIMEOUT / 4, self._renew_claim) if self._under_way else None
        )

    def _claim_deadline(self) -> float:
        return monotonic() + _START_TIMEOUT if self._under_way else float("inf")

    async def _take(self, claim: dict[str, Any], send_claim: Callable[[], Awaitable[list[dict[str, Any]]]]) -> int:
        """Make a claim that the heartbeat process knows of, and count its jobs. Those that can wait for a slot become ready."""
        self._pending_claim.open(encoded(claim), self._claim_deadline())
        try:
            jobs = self._hold(claim, await send_claim())
        finally:
            is_in_time = self._pending_claim.close()
        free = self._worker._concurrency - len(self._under_way) - len(self._ready)
        kept: list[AsyncClaimed] = []
        unwanted: list[AsyncClaimed] = []
        for job in jobs:
            cannot_wait = _cannot_wait(job)
            self._prefetch_cooldown = (
                _PREFETCH_COOLDOWN_JOBS if cannot_wait else self._prefetch_cooldown and self._prefetch_cooldown - 1
            )
            (unwanted if not is_in_time or (cannot_wait and len(kept) >= free) else kept).append(job)
        try:
            if unwanted:
                await _release(unwanted, BUSY)
        finally:
            self._ready.extend(kept)
        return len(jobs)

    def _hold(self, claim: dict[str, Any], items: list[dict[str, Any]]) -> list[AsyncClaimed]:
        """Return the jobs of a claim, and have the heartbeat process watch them."""
        if not (jobs := self._client._handles(claim, items, self._leases)):
            return jobs
        self._has_had_job = True
        # If something else than jobs keeps the event loop busy, no job would ever begin in time.
        is_starved = self._was_late and not self._has_begun
        self._start_timeout = self._start_timeout * 2 if is_starved else _START_TIMEOUT
        self._has_begun = self._was_late = False
        now, limits = monotonic(), self._worker._limits
        begins_by, held = now + self._start_timeout, []
        for job, slot in zip(jobs, self._leases.enter([job.token for job in jobs]), strict=True):
            job._slot, job._begins_by, job._loop, job._pauses = slot, begins_by, self._loop, self._pauses
            job._log_thread, job._hook_thread = self._log_thread, self._hook_thread
            job._thread_client = self._worker._adder._client
            lease, runs_once = job._raw["lease_expires_in_ms"] / 1000, job._max_attempts == 1
            limit = limits.get(job.type, 0)
            on_lost = functools.partial(self._on_lost, job)
            limit_at = [now + job._raw["run_max_ms"] / 1000] if "run_max_ms" in job._raw else []
            job._limit_at = min([now + (limit or math.inf), *limit_at])
            held.append(((job.id, job.token, lease, now, slot, begins_by, limit, runs_once, *limit_at), on_lost))
        self._leases.hold(held)
        return jobs

    def _free(self, task: asyncio.Task[None]) -> None:
        self._under_way.pop(task, None)
        self._wake.set()

    def _end(self, task: asyncio.Task[None]) -> None:
        self._reports.pop(task, None)
        self._overdue.discard(task)
        self._free(task)

    async def _claim(self, most: int) -> None:
        """Wait for jobs, through whatever happens to the servers."""
        claim = self._client._as_claim(self._worker._queues, **self._worker._claims) | {"max": most}
        since = self._failing_since = self._failing_since or monotonic()
        is_last = self._worker._burst and not (self._under_way or self._ready or self._reports)
        waits, lists = _BURST_LAST_WAIT if is_last else _BURST_WAIT if self._worker._burst else _CLAIM_WAIT, 1
        if self._worker._burst and self._unknown_jobs >= _BURST_UNKNOWN_MAX:
            if lists := math.ceil(len(self._worker._types) / TYPES_MAX):
                claim["work_types"] = self._worker._types[self._empty_claims % lists :: lists]
        elif types := self._preferred_types:
            claim["work_types"], self._preferred_types, waits, is_last = types[:TYPES_MAX], types[TYPES_MAX:], 0, False
            if self._worker._takes_turns:
                claim["queues"] = self._worker._rotated(0, self._preferred_queue)
        try:
            is_empty = not await self._take(claim, lambda: self._client._claim(claim, waits))
            self._empty_claims += is_empty
            self._idle_claims = self._idle_claims + 1 if is_empty and is_last else 0
            if self._idle_claims >= lists:
                log.info("no job is ready; exiting (burst)")
                self._is_stopping = True
            self._failing_since = None
        except QuorateError as error:
            if isinstance(error, ApiError) and error.status == 401:
                self._on_refusal(error)
            elif isinstance(error, ApiError) and not error.retryable:
                raise
            elif self._worker._burst and monotonic() - since >= _OUTAGE_AFTER:
                self._refusal, self._is_stopping = error, True
            else:
                log.warning("can't claim jobs, retrying: %s", error)
                if monotonic() - since >= _OUTAGE_AFTER:
                    self._failing_since = float("inf")
                    self._log_thread.submit(functools.partial(self._worker._log_error, "the worker can't claim jobs", error))
            await asyncio.sleep(_RETRY_DELAY)

    async def _do(self, job: AsyncClaimed) -> None:
        """Have the function do a job, free its slot for another, and report what came of it."""
        begun = monotonic()
        if (outcome := await self._call(job)) is None:
            # It waited for a job that took long, and has been requeued.
            self._mean_duration, self._was_late = max(self._mean_duration, _START_TIMEOUT), True
            self.jobs_left += 1
            return
        result, error = outcome
        lasted = monotonic() - begun
        # One slow job among many short ones says little.
        self._mean_duration = (
            lasted
            if self._mean_duration == float("inf")
            else self._mean_duration * 0.9 + min(lasted, self._mean_duration * 4 + 1e-4) * 0.1
        )
        if job.lost is not None:
            why = "timed out" if job._has_timed_out else _LOSSES.get(job.lost, "lease lost")
            log_for(job).warning("job %s (%s): %s; its result is discarded", job.id, job.type, why)
            if job.attempt == job._max_attempts and not (
                job._has_timed_out or job.is_settled or job._resumes or job.lost == "cancel_requested"
            ):
                log_failure(job, "lost its lease", TimeoutError(f"{job.type}: the lease expired while the task was running"))
        elif (failed := job._failure if job.is_settled else error) is not None:
            log_failure(job, f"failed after {lasted:.3f} s", failed)
        elif job._is_quiet:
            self._preferred_types, self._preferred_queue = self._preferred_types or self._worker._types, job.queue
            self._unknown_jobs += 1
            self.jobs_left += 1
        elif log.isEnabledFor(logging.INFO):
            end = (job._calls and job._calls.end) or ("was requeued" if job._was_released else "completed")
            log_for(job).info("job %s (%s) %s after %.3f s", job.id, job.type, end, lasted)
        if not job.is_settled and job.lost is None:
            await self._settle(job, stored(result), error)
            if job._was_last_attempt and (failed := error or job._failure) is not None:
                log_failure(job, f"failed after {lasted:.3f} s", failed)
        if job._final_log is not None:
            await asyncio.wrap_future(job._final_log)  # Backpressure for slow log handlers.

    async def _settle(self, job: AsyncClaimed, result: StoredResult, error: BaseException | None) -> None:
        """Free a job's slot, and report its end."""
        if isinstance(error, Retry) and (error.pause_share or error.pause_queue):
            # The slot stays taken until the servers know the pause.
            await self._report(job, result, error)
            return
        # The next job begins while this one's end is on its way. One task does all of it: a second costs as much as the rest.
        this = asyncio.current_task()
        if this is not None and len(self._reports) < _REPORTS_MAX:
            self._reports[this] = job
            self._free(this)
            if error is None and self._may_gather(job):
                await self._gather()
            else:
                self._send_gathered()
                can_claim = not (self._is_claiming or self._is_stopping) and self._free_capacity() <= 1
                if can_claim and result.omitted_reason is None and await self._end_and_claim(job, result, error):
                    return
        await self._report(job, result, error)

    def _may_gather(self, job: AsyncClaimed) -> bool:
        """Return whether a completion may wait for those of the next jobs."""
        # Without prefetched jobs, the next job may depend on this completion, by its group or a concurrency limit.
        has_more = bool(self._ready) and not self._is_stopping and self._mean_duration < _GATHER_WINDOW / 2
        return has_more and not _cannot_wait(job)

    async def _gather(self) -> None:
        """Wait for the end of the window that the first waiting completion has opened."""
        if self._gathered is None or self._gathered.is_set():
            self._gathered = asyncio.Event()
            asyncio.get_running_loop().call_later(_GATHER_WINDOW, self._gathered.set)
        await self._gathered.wait()

    def _send_gathered(self) -> None:
        if self._gathered is not None:
            self._gathered.set()

    async def _end_and_claim(self, job: AsyncClaimed, result: StoredResult, error: BaseException | None) -> bool:
        """End a job and claim the next one in the same request. Returns `False` if the end must still be reported."""
        self._is_claiming = True
        try:
            # A job that was prefetched begins first.
            self._begin()
            await asyncio.sleep(0)
            if self._free_capacity() != 1:
                return False  # Others ended at the same time. One claim gets the next jobs for all of them.
            claim = self._client._as_claim(self._worker._queues, **self._worker._claims)
            await self._take(claim | {"max": 1}, lambda: self._client._end_and_claim(job, result, error, claim))
        except QuorateError, TypeError, ValueError, RecursionError:
            return False
        finally:
            self._is_claiming = False
            self._wake.set()
        if self._is_stopping:
            await self._release_ready()
        return True

    async def _call(self, job: AsyncClaimed) -> tuple[Any, BaseException | None] | None:
        """Return what the function returns, or what it raises: whatever that is, the worker lives. `None`: it was too late."""
        function = self._worker._function_for(job)
        if _is_async(function):
            if not self._may_begin(job):
                return None
        else:
            # The job's own calls come from that thread.
            job._client = self._worker._adder._client
            outcome = await self._threads.call(lambda: Context().run(self._call_here, function, job))
            job._client = self._client
            if outcome is None or not inspect.isawaitable(outcome[0]):
                return outcome
            function = _returning(outcome[0])
        this = asyncio.current_task()
        assert this is not None
        assert self._loop is not None
        job._on_lose = functools.partial(self._loop.call_soon_threadsafe, this.cancel)
        _current.set(job)
        if self._idle_caches:
            restore_caches(self._idle_caches.pop())
        try:
            await read_omitted(job)
            return await function(job), None
        except BaseException as error:  # A function may raise anything, `SystemExit` and a `CancelledError` of its own as well.
            if self._has_given_up or (isinstance(error, asyncio.CancelledError) and this.cancelling() and job.lost is None):
                raise
            while this.cancelling():
                this.uncancel()
            return None, error
        finally:
            job._on_lose = None
            job._return()
            job._mark_done()
            if caches := save_caches():
                self._idle_caches.append(caches)

    def _call_here(self, function: Callable[[Claimed], Any], job: AsyncClaimed) -> tuple[Any, BaseException | None] | None:
        """Do the same for a function that blocks, in its thread."""
        if not self._may_begin(job):
            return None
        _current.set(claimed := Claimed(job))
        if self._thread_caches:
            restore_caches(self._thread_caches.get(threading.get_ident()))
        result = None
        try:
            return (result := function(claimed)), None
        except BaseException as error:  # A function may raise anything, `SystemExit` and `StopIteration` as well.
            return None, error
        finally:
            if caches := save_caches():
                self._thread_caches[threading.get_ident()] = caches
            if not inspect.isawaitable(result):
                job._return()
                job._mark_done()

    def _may_begin(self, job: AsyncClaimed) -> bool:
        # A job that was lost, or requeued at the end of the run, must not begin either.
        if not job._begin() or job.is_settled or job.lost is not None:
            job._return()
            job._mark_done()
            return False
        self._has_begun = True
        if not job._is_quiet:
            log_started(job)
        return True

    async def _report(self, job: AsyncClaimed, result: StoredResult, error: BaseException | None) -> None:
        """Say what became of a job until a server has acknowledged it, or the job is lost."""
        while job.lost is None:
            try:
                if error is None:
                    return await job.complete(result)
                return await job.fail(**failure(error, job._masked))
            except StaleToken as stale:
                log_for(job).warning("job %s: lease lost; its result is discarded: %s", job.id, stale)
                return None
            except ApiError as refusal:
                if refusal.status == 401:
                    self._on_refusal(refusal)
                elif not refusal.retryable:
                    log_for(job).warning("job %s: the server rejected its outcome: %s", job.id, refusal)
                    error = refusal if error is None else QuorateError(str(refusal))
            except QuorateError as problem:
                log_for(job).warning("job %s: can't report its outcome, retrying: %s", job.id, problem)
            await asyncio.sleep(_RETRY_DELAY)
        return None


def _cannot_wait(job: AsyncClaimed) -> bool:
    """Return whether waiting in the worker could fail a job: by a crash on its last attempt, or by its time limit."""
    return bool(job.attempt == job._max_attempts or job._raw["lease_expires_in_ms"] < _SHORT_LEASE * 1000)


async def _release_after(pause: Future[None], job: AsyncClaimed, reason: str) -> None:
    """Requeue a job once its share or queue is paused. Before that, another worker could start it."""
    await asyncio.wrap_future(pause)
    await _release([job], reason)


async def _release(jobs: list[AsyncClaimed], reason: str) -> None:
    """Requeue jobs that haven't begun. If that fails or is interrupted, the heartbeat process does it."""
    try:
        await asyncio.gather(
            *(job.release(reason=reason, unstarted=True) for job in jobs if job.lost is None), return_exceptions=True
        )
    finally:
        for job in jobs:
            job._release_later(reason)


def _called(function: Callable[..., Any]) -> list[Any]:
    """Return what may run when something is called: itself, or its method `__call__`."""
    while isinstance(function, functools.partial):
        function = function.func
    return [function, getattr(type(function), "__call__", None)]  # noqa: B004


def refuse_generator(function: Callable[..., Any]) -> None:
    """Raise `TypeError` if a call of the function doesn't run it."""
    if any(inspect.isgeneratorfunction(it) or inspect.isasyncgenfunction(it) for it in _called(function)):
        raise TypeError(f"{function} has a `yield`, so calling it does no work; remove the `yield`")


def is_coroutine_function(function: Callable[..., Any]) -> bool:
    """Return whether a function, a partial or another callable is `async`."""
    return any(map(inspect.iscoroutinefunction, _called(function)))


def _is_async(function: Callable[..., Any]) -> bool:
    """Do the same for each job, quickly where that is possible."""
    plain = function.__func__ if isinstance(function, MethodType) else function
    return _is_async_function(plain) if isinstance(plain, FunctionType) else is_coroutine_function(function)


# Other callables may have no hash.
_is_async_function = functools.lru_cache(is_coroutine_function)


def _returning(begun: Awaitable[Any]) -> Callable[[Any], Awaitable[Any]]:
    async def go_on(_: Any) -> Any:
        return await begun

    return go_on


def worker(
    *queues: str,
    types: Sequence[str] = (),
    concurrency: int = 1,
    lease: Seconds | None = None,
    drain: Seconds | None = None,
    client: AsyncClient | None = None,
    workflow: bool = False,
    changed: Sequence[str] = (),
    strict: bool = True,
    burst: bool = False,
    liveness_file: str | os.PathLike[str] | None = None,
    **ability: Unpack[Ability],
) -> Callable[[Callable[[Any], Any]], Worker]:
    """Make a `Worker` of the function below: `@worker("mail")`."""
    return lambda function: Worker(
        function,
        *queues,
        types=types,
        concurrency=concurrency,
        lease=lease,
        drain=drain,
        client=client,
        workflow=workflow,
        changed=changed,
        strict=strict,
        burst=burst,
        liveness_file=liveness_file,
        **ability,
    )
