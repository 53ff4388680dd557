"""A function that works on the jobs of a queue."""

from __future__ import annotations

import asyncio
import functools
import inspect
import json
import logging
import os
import queue
import sys
import threading
import time
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from contextvars import ContextVar
from typing import Any, Unpack

from ._failures import as_text, described, failure
from ._handles import AsyncClaimed
from ._io import has_loop, in_a_loop
from ._json import encoded
from ._signals import Signals
from ._token import Secret
from .aio import AsyncClient
from .client import Added, Claimed, Client
from .errors import ApiError, QuorateError, StaleToken, TooLarge
from .jobs import Ability, JobOptions, Seconds, milliseconds

log = logging.getLogger("quorate")

#: How long one claim waits for jobs, s.
_CLAIM_WAITS = 20.0
#: A worker claims ahead what it does in this time, s, and at most that many jobs.
_AHEAD, _AHEAD_MAX = 0.02, 256
#: When no job has begun for this time, s, those that were claimed ahead go back, so that other workers get them.
_AHEAD_WAITS = 0.2
#: How many ends of jobs may be on their way to the queue.
_REPORTS_MAX = 512
#: The pause after a claim or a report that failed, s.
_PAUSE = 1.0
#: How long a worker whose token is refused waits for another in its file, s. A token's name is free only once it is revoked.
_REPLACED_WITHIN = 3.0
#: How much is kept of a result that is too large, bytes.
_RESULT_MAX = 200 << 10

_current: ContextVar[Claimed | AsyncClaimed | None] = ContextVar("quorate_job", default=None)


def current_job() -> Claimed | AsyncClaimed | None:
    """Return the job that the running code works on, or `None` outside a worker's function."""
    return _current.get()


class Worker:
    """A function and the queues whose jobs it gets. `run` works until SIGTERM or Ctrl-C.

    The function gets a `Claimed`, or an `AsyncClaimed` if it is `async`. What it returns is the job's result, any JSON. If it
    raises, the job is tried again after its backoff; `Retry` and `Refuse` say otherwise. `concurrency` is how many jobs it
    has at a time: threads, or tasks. `drain` is how many seconds jobs that are under way may go on once it is told to end;
    then they go back, and the attempt doesn't count. Calling the worker calls the function.
    """

    def __init__(
        self,
        function: Callable[[Any], Any],
        *queues: str,
        types: Sequence[str] = (),
        concurrency: int = 1,
        lease: Seconds | None = None,
        drain: Seconds | None = None,
        client: AsyncClient | None = None,
        **ability: Unpack[Ability],
    ) -> None:
        if concurrency < 1:
            raise ValueError("concurrency must be at least 1")
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError(f"{function} has a `yield`: calling it does no work")
        self._function, self._concurrency = function, concurrency
        self._drain = None if drain is None else milliseconds("drain", drain) / 1000
        self._client = client or AsyncClient()
        self._adder = Client._of(self._client)
        self._queues = queues
        self._claims: dict[str, Any] = {"types": types, "lease": lease, **ability}
        self._runs: set[_Run] = set()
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
        return made, (self._function, *self._queues)

    def _function_for(self, job: AsyncClaimed) -> Callable[[Any], Any]:  # noqa: ARG002
        """Return the function that does a job."""
        return self._function

    def add(self, payload: Any = None, **options: Unpack[JobOptions]) -> Added:
        """Add a job for it, to the first of its queues."""
        if self._queues:
            options.setdefault("queue", self._queues[0])
        return self._adder.add(payload, **options)

    def run(self) -> None:
        """Work until the process is told to end, then finish the jobs that are under way.

        When it is told a second time, or after `drain` seconds, the jobs go back without that the attempt counts.
        Raises `NotPermitted` when the servers refuse the access token, and its file has no other.
        """
        run = _Run(self)
        with Signals(run.stop, run.give_up):
            # In a notebook this thread has an event loop that runs.
            in_a_loop(run.work) if has_loop() else asyncio.run(run.work())

    async def work(self) -> None:
        """Do what `run` does, as a coroutine, until it is stopped."""
        await _Run(self).work()

    def stop(self) -> None:
        """Claim nothing more. `run` and `work` return when the jobs that are under way have ended."""
        for run in list(self._runs):
            run.stop()


class _Run:
    """One run of a worker, on one event loop."""

    def __init__(self, worker: Worker) -> None:
        self._worker, self._client = worker, worker._client
        self._process = os.getpid()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._wake = asyncio.Event()
        self._is_stopping = self._has_given_up = False
        #: The access token that was last refused, and since when.
        self._refused: tuple[Secret, float] | None = None
        #: Why the run ends, if that is its token.
        self._refusal: ApiError | None = None
        #: Whether a claim is on its way, alone or with the end of a job.
        self._is_claiming = False
        self._threads = _Threads()
        #: How long the function takes, s, smoothed.
        self._lasts = float("inf")
        self._began_at = 0.0
        self._look: asyncio.TimerHandle | None = None
        self._ready: deque[AsyncClaimed] = deque()
        self._under_way: dict[asyncio.Task[None], AsyncClaimed] = {}
        #: Jobs that have been done, while that is reported.
        self._reports: dict[asyncio.Task[None], AsyncClaimed] = {}

    def stop(self) -> None:
        """Claim nothing more. Any thread may call it, and a signal's handler."""
        if self._process != os.getpid():
            return  # A child has a copy of this, and its parent goes on.
        log.info("claiming no more jobs, finishing those under way (Ctrl-C or SIGTERM again: give them back)")
        self._is_stopping = True
        if self._loop is not None:
            self._loop.call_soon_threadsafe(self._wake.set)
            if self._worker._drain is not None:
                self._loop.call_soon_threadsafe(self._loop.call_later, self._worker._drain, self.give_up)

    def give_up(self) -> None:
        """Give back all jobs, none of them with a counted attempt."""
        self._has_given_up = True
        log.warning("giving back %d jobs that were under way", len(self._under_way))
        self._leave_all()
        if self._loop is not None:
            for task in list(self._under_way):
                self._loop.call_soon_threadsafe(task.cancel)

    def _hear_refusal(self, refusal: ApiError) -> None:
        """Pass on what the keeper says, from its thread."""
        assert self._loop is not None
        with suppress(RuntimeError):  # The loop has just ended.
            self._loop.call_soon_threadsafe(self._on_refusal, refusal)

    def _on_refusal(self, refusal: ApiError) -> None:
        """End the run unless another token may come: without one it can neither keep a job nor report it."""
        token = self._client._servers.token
        token.renew(token.current)
        if self._refused is None or self._refused[0] != token.current:
            self._refused = token.current, time.monotonic()
            if token.file:
                log.warning("the access token is refused: %s", refusal)
        if self._refusal is None and not (token.file and time.monotonic() - self._refused[1] < _REPLACED_WITHIN):
            self._refusal, self._is_stopping, self._has_given_up = refusal, True, True
            self._leave_all()
            self._wake.set()
            for task in [*self._under_way, *self._reports]:
                task.cancel()

    def _leave_all(self) -> None:
        for job in [*self._ready, *self._under_way.values(), *self._reports.values()]:
            job._leave(None)

    async def work(self) -> None:
        """Claim jobs and have them done, until told to stop."""
        self._loop = asyncio.get_running_loop()
        self._worker._runs.add(self)
        leases = self._client._leases.get()
        leases.prepare()
        leases.on_refusal.add(self._hear_refusal)
        claiming: asyncio.Task[list[AsyncClaimed]] | None = None
        try:
            while not self._is_stopping:
                self._begin()
                if not self._is_claiming and (most := self._room()) > 0:
                    self._is_claiming = True
                    claiming = asyncio.create_task(self._claim(most))
                    claiming.add_done_callback(lambda _: self._wake.set())
                await self._wake.wait()
                self._wake.clear()
                if claiming is not None and claiming.done():
                    self._ready.extend(claiming.result())
                    claiming, self._is_claiming = None, False
            if claiming is not None:
                claiming.cancel()
                await asyncio.wait([claiming])
                if not claiming.cancelled():
                    self._ready.extend(claiming.result())
                claiming = None
            await self._release_ready()
            while self._under_way or self._reports:
                await asyncio.wait([*self._under_way, *self._reports])
            if self._refusal is not None:
                raise self._refusal
        finally:
            leases.on_refusal.discard(self._hear_refusal)
            self._worker._runs.discard(self)
            # Ends of jobs may still be on their way, and a job that comes with one must go back.
            self._is_stopping = True
            self._leave_all()
            for task in [*self._under_way, *([claiming] if claiming else [])]:
                task.cancel()
            self._threads.end()

    def _room(self) -> int:
        """Return for how many more jobs there is room."""
        # What is done in a moment is claimed ahead. Longer jobs could run elsewhere meanwhile.
        concurrency = self._worker._concurrency
        ahead = min(int(concurrency * _AHEAD / max(self._lasts, 1e-6)), _AHEAD_MAX)
        return concurrency + ahead - len(self._under_way) - len(self._ready)

    async def _release_ready(self) -> None:
        """Give back the jobs that have not begun."""
        ready = [job for job in self._ready if job.lost is None]
        self._ready.clear()
        await asyncio.gather(*(job.release() for job in ready), return_exceptions=True)

    def _begin(self) -> None:
        """Start as many jobs as there is room for."""
        while self._ready and len(self._under_way) < self._worker._concurrency:
            if (job := self._ready.popleft()).lost is None:
                self._began_at = time.monotonic()
                task = asyncio.create_task(self._do(job))
                self._under_way[task] = job
                task.add_done_callback(self._end)
        if self._ready and self._look is None:
            self._look = asyncio.get_running_loop().call_later(_AHEAD_WAITS, self._look_at_ready)

    def _look_at_ready(self) -> None:
        """Give back what was claimed ahead, when it waits for a job that takes long."""
        self._look = None
        if self._ready and time.monotonic() - self._began_at >= _AHEAD_WAITS:
            self._lasts = max(self._lasts, _AHEAD_WAITS)
            while self._ready:
                self._ready.popleft()._leave(None)
        elif self._ready:
            self._look = asyncio.get_running_loop().call_later(_AHEAD_WAITS, self._look_at_ready)

    def _free(self, task: asyncio.Task[None]) -> None:
        self._under_way.pop(task, None)
        self._wake.set()

    def _end(self, task: asyncio.Task[None]) -> None:
        self._reports.pop(task, None)
        self._free(task)

    async def _claim(self, most: int) -> list[AsyncClaimed]:
        """Wait for jobs, through whatever happens to the servers."""
        worker = self._worker
        try:
            return await self._client.claim(*worker._queues, most=most, wait=_CLAIM_WAITS, **worker._claims)
        except ApiError as error:
            if error.status == 401:
                self._on_refusal(error)
            elif error.retryable:
                log.warning("no jobs for now: %s", error)
            else:
                raise
        except QuorateError as error:
            log.warning("no jobs for now: %s", error)
        await asyncio.sleep(_PAUSE)
        return []

    async def _do(self, job: AsyncClaimed) -> None:
        """Have the function do a job, free its place for another, and report what came of it."""
        begun = time.monotonic()
        log.info("%s begins: %s, attempt %d", job.id, job.type, job.attempt)
        result, error = await self._call(job)
        lasted = time.monotonic() - begun
        # One slow job among many short ones says little.
        self._lasts = lasted if self._lasts == float("inf") else self._lasts * 0.9 + min(lasted, self._lasts * 4 + 1e-4) * 0.1
        if job.lost is not None:
            log.warning("%s isn't this worker's any more: %s", job.id, job.lost)
        elif error is not None and not job.is_settled:
            log.warning("%s failed after %.3f s: %s", job.id, lasted, described(error, job._masked))
        else:
            log.info("%s ended after %.3f s", job.id, lasted)
        if job.is_settled or job.lost is not None:
            return
        # The next job begins while this one's end is on its way. One task does all of it: a second costs as much as the rest.
        this = asyncio.current_task()
        if this is not None and len(self._reports) < _REPORTS_MAX:
            self._reports[this] = job
            self._free(this)
            can_claim = self._client._knows_next and not (self._is_claiming or self._is_stopping)
            if can_claim and await self._end_and_claim(job, result, error):
                return
        await self._report(job, result, error)

    async def _end_and_claim(self, job: AsyncClaimed, result: Any, error: BaseException | None) -> bool:
        """End a job and claim the next one in the same request. Returns `False` if the end must still be reported."""
        self._is_claiming = True
        try:
            # A job that was claimed ahead begins first.
            self._begin()
            await asyncio.sleep(0)
            if self._room() != 1:
                return False  # Others ended at the same time. One claim gets the next jobs for all of them.
            claimed = await job._end_and_claim(result, error, *self._worker._queues, **self._worker._claims)
        except (QuorateError, TypeError, ValueError, RecursionError):
            return False
        finally:
            self._is_claiming = False
            self._wake.set()
        self._ready.extend(claimed)
        if self._is_stopping:
            await self._release_ready()
        return True

    async def _call(self, job: AsyncClaimed) -> tuple[Any, BaseException | None]:
        """Return what the function returns, or what it raises: whatever that is, the worker lives."""
        function = self._worker._function_for(job)
        if not _is_async(function):
            # The job's own calls come from that thread.
            job._client = self._worker._adder._client
            result, error = await self._threads.call(function, Claimed(job))
            job._client = self._client
            if not inspect.isawaitable(result):
                return result, error
            function = _returning(result)
        this = asyncio.current_task()
        assert this is not None
        assert self._loop is not None
        job._on_lose = functools.partial(self._loop.call_soon_threadsafe, this.cancel)
        _current.set(job)
        try:
            return await function(job), None
        except BaseException as error:  # A function may raise anything, `SystemExit` and a `CancelledError` of its own as well.
            if self._has_given_up or (isinstance(error, asyncio.CancelledError) and this.cancelling() and job.lost is None):
                raise
            while this.cancelling():
                this.uncancel()
            return None, error
        finally:
            job._on_lose = None

    async def _report(self, job: AsyncClaimed, result: Any, error: BaseException | None) -> None:
        """Say what became of a job until a server has heard it, or the job is lost."""
        while job.lost is None:
            try:
                if error is None:
                    return await job.complete(result)
                return await job.fail(**failure(error, job._masked))
            except StaleToken as stale:
                log.warning("%s was given to another worker: %s", job.id, stale)
                return None
            except (TypeError, ValueError, RecursionError) as trouble:
                # The work is done all the same.
                log.warning("%s: its result is kept as text, for it isn't JSON: %s", job.id, trouble)
                result = _text_of(result)
                continue
            except TooLarge:
                log.warning("%s: its result is too large, and only its beginning is kept", job.id)
                result = encoded(result)[:_RESULT_MAX].decode(errors="ignore") + "… (the rest was too large for a result)"
                continue
            except ApiError as refusal:
                if refusal.status == 401:
                    self._on_refusal(refusal)
                elif not refusal.retryable:
                    log.warning("%s: what became of it is refused: %s", job.id, refusal)
                    error, result = (refusal, None) if error is None else (QuorateError(str(refusal)), None)
            except QuorateError as trouble:
                log.warning("%s: the queue doesn't know yet what became of it: %s", job.id, trouble)
            await asyncio.sleep(_PAUSE)
        return None


class _Threads:
    """Threads for functions that block. They don't keep a program from ending, as those of an executor do."""

    def __init__(self) -> None:
        self._calls: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._started = self._busy = 0

    async def call(self, function: Callable[[Claimed], Any], job: Claimed) -> tuple[Any, BaseException | None]:
        """Return what a function returns, or what it raises."""
        loop = asyncio.get_running_loop()
        ended: asyncio.Future[tuple[Any, BaseException | None]] = loop.create_future()

        def settle(outcome: tuple[Any, BaseException | None]) -> None:
            if not ended.done():
                ended.set_result(outcome)

        def call() -> None:
            _current.set(job)
            outcome: tuple[Any, BaseException | None]
            try:
                outcome = function(job), None
            except BaseException as error:  # A function may raise anything, `SystemExit` and `StopIteration` as well.
                outcome = None, error
            if not loop.is_closed():
                loop.call_soon_threadsafe(settle, outcome)

        self._busy += 1
        if self._busy > self._started:
            self._started += 1
            threading.Thread(target=self._work, name=f"quorate-job-{self._started}", daemon=True).start()
        self._calls.put(call)
        try:
            return await ended
        finally:
            self._busy -= 1

    def end(self) -> None:
        """Let the threads end once they have nothing to do."""
        for _ in range(self._started):
            self._calls.put(None)

    def _work(self) -> None:
        while (call := self._calls.get()) is not None:
            call()


@functools.lru_cache
def _is_async(function: Callable[[Any], Any]) -> bool:
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(getattr(type(function), "__call__", None))  # noqa: B004


def _returning(begun: Awaitable[Any]) -> Callable[[Any], Awaitable[Any]]:
    async def go_on(_: Any) -> Any:
        return await begun

    return go_on


def _text_of(result: Any) -> str:
    """Return what can be kept of a result that isn't JSON."""
    try:
        return as_text(json.dumps(result, default=str) if isinstance(result, dict | list | tuple) else str(result))
    except (TypeError, ValueError, RecursionError):
        return as_text(repr(result))


def worker(
    *queues: str,
    types: Sequence[str] = (),
    concurrency: int = 1,
    lease: Seconds | None = None,
    drain: Seconds | None = None,
    client: AsyncClient | None = None,
    **ability: Unpack[Ability],
) -> Callable[[Callable[[Any], Any]], Worker]:
    """Make a `Worker` of the function below: `@worker("mail")`."""
    return lambda function: Worker(
        function, *queues, types=types, concurrency=concurrency, lease=lease, drain=drain, client=client, **ability
    )
