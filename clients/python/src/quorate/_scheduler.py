"""Decides when a workflow's steps may start, and releases the job while it only has waits and backoffs."""

import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from math import inf
from typing import Any, NoReturn

from ._clock import monotonic
from ._fenced_calls import SHORTAGE_DELAY, FencedCalls, HeldJob
from ._replay import Call, History, Sequencer
from ._saves import Saves
from ._steps import enclosing, milliseconds_until, wait_fields
from .errors import Refuse

#: How long a drain holds new steps back while others run, s. A running step may depend on a new step.
DRAIN_TIMEOUT = 10.0
#: How long a release lets the function's first other thread make a call, s.
_START_DELAY = 0.001
#: How long a release lets the function's other threads reach their next steps, s.
_THREAD_DELAY = 0.02
#: How a job is released while there is no space for its children.
_NO_SPACE_RELEASE: dict[str, Any] = {"delay_ms": 5000, "reason": "its children's queue or the cluster is full"}


class Scheduler:
    """The unfinished calls of one run. `check` raises `Suspended` once nothing new may start."""

    def __init__(self, job: HeldJob, calls: FencedCalls, saves: Saves, history: History, check: Callable[[], None]) -> None:
        self._job, self._calls, self._saves, self._history, self._check = job, calls, saves, history, check
        self._lock = threading.Lock()
        #: Only an `async` function has one. Threads replay by name.
        self.sequencer: Sequencer | None = None
        self.threads = {threading.get_ident()}
        #: The calls without an outcome.
        self.open: dict[Call, None] = {}
        #: Whether the run is ending, so that retries and waits are dropped.
        self.is_ending = False
        #: The pauses of a step's `Retry`, as fields of the next release or failure.
        self.pauses: dict[str, int] = {}
        #: Whether a request is on its way that may release the job.
        self._is_releasing = False
        #: The program's own releases that wait for steps. No other release may overtake them.
        self._snoozes: set[object] = set()
        self._drain_deadline = inf

    async def await_turn(self, call: Call) -> None:
        """Wait out a step's backoff or a drain. If nothing else runs, release the job, or leave that to its wait."""

        def start() -> bool:
            self._check()
            with self._lock:
                # An outcome that is being delivered may cancel a retry.
                is_held_back = self._is_releasing
                if not is_held_back and self._is_due(call) and (not call.error or self.is_caught_up()):
                    call.is_running = True
            return call.is_running

        while not start():
            await self._calls.until(lambda: start() or (self._is_idle() and not self._waits()))
            if call.is_running:
                return
            await self._let_threads_run()
            async with self._saves.lock:
                if await self._saves.flush() and not self._waits() and self._begin_release():
                    await self.release(self._next_retry())
            if self._saves.is_behind:
                await self._calls.until(start, monotonic() + SHORTAGE_DELAY)

    def is_dropped(self, call: Call) -> bool:
        """Return whether a wait or a step's retry is no longer wanted."""
        return self.is_ending or call.is_cancelled

    def _is_due(self, step: Call) -> bool:
        if step.error and self.is_dropped(step):
            return True
        needs_release = self._is_drain_holding() or (step.error and self.pauses and not step.is_unsaved)
        return step.retry_at <= monotonic() and (self._saves.is_behind or not needs_release)

    def _is_drain_holding(self) -> bool:
        if not self._job._is_draining:
            return False
        self._drain_deadline = min(self._drain_deadline, monotonic() + DRAIN_TIMEOUT)
        return monotonic() < self._drain_deadline or not self.has_running_step()

    def has_running_step(self) -> bool:
        """Return whether a step runs, asks whether it may, or saves its outcome."""
        return any(it.is_running for it in list(self.open))

    def is_caught_up(self) -> bool:
        """Return whether the function has reacted to all outcomes."""
        return self.sequencer is None or not self.sequencer.is_busy

    def _is_idle(self) -> bool:
        """Return whether a release would interrupt nothing."""
        steps, is_draining = (it for it in list(self.open) if it.kind == "step"), self._job._is_draining
        busy = (it.is_running or self._is_due(it) or (it.is_unsaved and not is_draining) for it in steps)
        return self.is_caught_up() and not (any(busy) or self._snoozes)

    def _waits(self) -> list[Call]:
        return [it for it in list(self.open) if it.kind == "wait" and not self.is_dropped(it)]

    def _next_retry(self) -> Call | None:
        return min((it for it in list(self.open) if it.kind == "step"), key=lambda it: it.retry_at, default=None)

    async def _let_threads_run(self) -> None:
        """Pause until the function's threads have stopped making calls, or one of them runs a step."""
        calls = -1
        while self.sequencer is None and calls != (calls := len(self._history.calls)) and self._is_idle():
            await self._job._pause(_THREAD_DELAY if len(self.threads) > 1 else _START_DELAY)

    def _begin_release(self) -> bool:
        """Hold new steps back, unless something still runs."""
        self._check()
        with self._lock:
            self._is_releasing = self._is_idle()
            return self._is_releasing

    async def release(self, step: Call | None, *, at_once: bool = False, **fields: Any) -> NoReturn:
        """Release the job until a step's retry, or as `fields` say, or else for a drain."""
        fields |= self.pauses
        if step is not None and step.error:
            fields["reason"] = f"step {step.name} failed: {step.error['type']}: {step.error['message']}"
            fields["delay_ms"] = 0 if at_once else milliseconds_until(step.retry_at)
        with self._job._pausing(fields):
            await self._calls.release(**fields)

    async def wait(self, deadline: float, fields: dict[str, Any], call: Call) -> None:
        """Give a wait its outcome, unless it is dropped. While steps run, poll for it."""
        request = partial(wait_fields, call.name, deadline, workflow=True, **fields)
        while True:
            await self._calls.until(self.is_caught_up)
            was_idle = self._is_idle()
            await self._let_threads_run()
            async with self._saves.lock:
                is_saved = await self._saves.flush()
                # An outcome that was saved meanwhile may cancel this wait, which must then not take a message.
                if not self.is_caught_up():
                    continue
                if not self._is_wanted(call):
                    return
                may_release = is_saved and was_idle and self._begin_release()
                call.value = (may_release and await self._release_to_wait(request)) or await self._saves.poll(request())
                if call.value:
                    self._calls.has_advanced = True
                    self._history.append(call)
                    return
            # Steps are running, or the cluster is short of space.
            is_short, now = may_release or not is_saved, monotonic()
            poll_at = min(now + SHORTAGE_DELAY, deadline if deadline > now else inf)
            await self._calls.until(partial(self._ends_pause, call, is_short), poll_at)

    async def add_children(self, call: Call, total: int, send: Callable[[int, bool], Awaitable[int | None]]) -> bool:
        """Add a set's children. Returns `False` if its call is dropped.

        `send` takes an offset and whether to omit the items. It returns the next offset, or `None` if there is no space.
        """
        offset = 0
        while True:
            await self._calls.until(self.is_caught_up)
            async with self._saves.lock:
                if not self.is_caught_up():
                    continue
                if not self._is_wanted(call):
                    return False
                await self._saves.save_pending()
                # The servers accept the unsaved outcomes of a job that has a set, so that it can free its slot.
                if self._saves.is_behind and await send(offset, True) is not None:
                    await self._saves.flush(at_once=True)
                added = None if self._saves.is_behind else await send(offset, False)
            if added == total:
                return True
            if added is None or self._job._is_draining:
                await self._let_threads_run()
                async with self._saves.lock:
                    if not (self._saves.has_unsaved or self.is_dropped(call)) and self._begin_release():
                        await self.release(None, **(_NO_SPACE_RELEASE if added is None else {}))
            if added is None:
                await self._calls.until(partial(self._ends_pause, call, self._saves.is_behind), monotonic() + SHORTAGE_DELAY)
            else:
                offset = added

    def _is_wanted(self, wait: Call) -> bool:
        """Return whether a wait isn't dropped. Raises `Refuse` if another wait is open, too."""
        self._check()
        if self.is_dropped(wait):
            return False
        if len(waits := self._waits()) > 1:
            advice = "cancel the first wait, or use one `receive` with several topics and a `timeout`"
            if any(it.is_set for it in waits):
                advice = "run children in parallel with one `job.gather`, which also takes a `timeout`"
            raise Refuse(f"a job can't wait for {waits[0].name!r} and {waits[1].name!r} at once: {advice}")
        return True

    def _ends_pause(self, wait: Call, is_short: bool) -> bool:
        return self.is_dropped(wait) or (not is_short and self._is_idle())

    async def _release_to_wait(self, request: Callable[..., bytes]) -> dict[str, Any] | None:
        """Release the job until its wait ends or a retry is due. Returns a wait that is over, or `None` in a shortage."""
        if (step := self._next_retry()) and self.pauses:
            await self.release(step, at_once=True)  # A wait can't pause a share or a queue.
        over = await self._calls.write(
            "/work/wait", request(wake_in_ms=milliseconds_until(step.retry_at)) if step else request()
        )
        if over is None and self._job._is_draining:
            await self.release(None)
        self._is_releasing = False
        return over

    @asynccontextmanager
    async def snoozing(self) -> AsyncIterator[None]:
        """Let the other steps save, and hold new ones back within the block, in which the program releases the job."""
        self._snoozes.add(this := object())
        try:
            self.leave_step()
            while await self._calls.until(lambda: not self.has_running_step()):
                async with self._saves.lock:
                    is_saved = await self._saves.flush()
                    with self.alone() as is_alone:
                        if is_saved and is_alone:
                            self._check()
                            yield
                            return
                await self._job._pause(0 if is_saved else SHORTAGE_DELAY)
        finally:
            self._snoozes.discard(this)

    @contextmanager
    def alone(self) -> Iterator[bool]:
        """Provide whether no step runs, and if so, hold new steps back within the block. The caller holds the saves' lock."""
        with self._lock:
            self._is_releasing = not self.has_running_step()
        try:
            yield self._is_releasing
        finally:
            self._is_releasing = False

    def leave_step(self) -> None:
        """Keep a step that ends the attempt itself from waiting for its own end."""
        for call in enclosing.get():
            self.open.pop(call, None)
