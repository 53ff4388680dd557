"""The steps, checkpoints and waits of one attempt. The job's threads or asyncio tasks may use them in parallel."""

from __future__ import annotations

import asyncio
import inspect
import json
import re
import sys
import threading
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from contextvars import ContextVar
from math import ceil, inf
from typing import Any

from ._clock import monotonic
from ._equality import difference
from ._failures import async_step_advice
from ._fenced_calls import WAITS, FencedCalls, HeldJob
from ._json import encoded
from ._logs import log_for
from ._replay import YIELDS
from ._results import text_of
from ._saved_values import dumped, loaded, result_codec
from ._saves import SHORTAGE_DELAY, Saves
from ._tags import fits
from ._values import ValueCodec
from ._wait_guard import WaitGuard
from .errors import Suspended, WrongState

_NAME = re.compile(r"[^\x00-\x1f\x7f-\x9f]+")
#: How long a drain holds new steps back while others run, s. A running step may depend on a new step.
DRAIN_TIMEOUT = 10.0
#: How long a failure waits for running steps, s. The loser of a race may hang.
_FAILURE_TIMEOUT = 10.0
#: It stops waiting this long before the job's time limit, which would replace its error and retry a `Refuse`, s.
_LIMIT_MARGIN = 1.5
#: A step that blocks the event loop for this long causes a warning, s.
_BLOCKING_MAX = 0.25
#: How long a release lets the steps start that were launched with it, as by `asyncio.gather`, s.
START_DELAY = 0.001
#: The steps within which the current code runs.
enclosing: ContextVar[tuple[Any, ...]] = ContextVar("quorate_steps", default=())


def is_suspension(error: BaseException | None) -> bool:
    """Return whether an exception is `Suspended`, or a group with nothing else."""
    return isinstance(error, Suspended) or (isinstance(error, BaseExceptionGroup) and error.split(Suspended)[1] is None)


class Steps:
    """Skips what is saved, and releases the job only while no step runs."""

    _saves_class = Saves

    def __init__(self, job: HeldJob) -> None:
        self._job, self.calls = job, FencedCalls(job)
        self.saves, self.waits = self._saves_class(job, self.calls), WaitGuard()
        self._lock = threading.Lock()
        self._names: set[tuple[str, str]] = set()
        #: The running steps and checkpoints, and the steps that enclose a wait, and so can't finish before it.
        self._running: set[object] = set()
        self._blocked: list[tuple[object, ...]] = []
        #: Whether a call is on its way that may release the job.
        self._is_releasing = False
        #: The calls that a drain holds back.
        self._held_back: set[object] = set()
        self._drain_deadline = inf
        #: Whether the last call was a step, and whether the function has failed.
        self._follows_step = self._has_failed = False
        #: The step that raised last, and the kinds of warnings that were given.
        self._failed_step: str | None = None
        self._warnings: set[str] = set()

    def track(self, name: str, call: Callable[[], Coroutine[Any, Any, Any]]) -> Coroutine[Any, Any, Any]:
        """Return the coroutine of a wait, which the function must await."""
        return self.waits.track(name, call)

    async def step(self, name: str, function: Callable[[], Any], *, is_async: bool) -> Any:
        """Return a step's stored value, and run its function first if there is none."""
        codec, is_nested = result_codec(function), not self._running.isdisjoint(enclosing.get())
        self._report_if_late(name)
        if self._has_failed and not is_nested:
            raise Suspended(f"the function of job {self._job.id} has failed")
        with self._as_running():
            saved = await self.saves.load()
            self._use("step", name)
            self._note_call(name)
            if name in saved["steps"]:
                value = saved["steps"][name]
            else:
                self._check_writable(saved, name)
                if not is_nested:  # A release would repeat the part of the outer step that has run.
                    await self._release_if_draining()
                try:
                    await self.calls.until(self._may_run)
                except Suspended:
                    self._report_if_late(name, was_held=True)
                    raise
                self.waits.check()
                value = await self._run(name, function, codec, is_async)
        self._follows_step = True
        return stored_result(name, codec, value)

    async def _run(self, name: str, function: Callable[[], Any], codec: ValueCodec, is_async: bool) -> Any:
        try:
            if inspect.isawaitable(value := self._call_on_loop(name, function) if is_async else function()):
                if not is_async:
                    getattr(value, "close", lambda: None)()
                    raise TypeError(async_step_advice(name))
                value = await value
        except BaseException as error:
            if isinstance(error, Exception):
                self._failed_step = name
            self._names.discard(("step", name))  # Nothing is saved, so the caller may try again.
            raise
        try:
            form, change = codec.dump(value) if codec.converts else (value, None)
            text = encoded(form)
        except Exception as error:  # The work is done, and a model's own code may raise anything.
            text, change = encoded(text_of(value)), f" is saved as text, because it isn't JSON: {error}"
        stored = await self.saves.save("step", name, text)
        if change := f"result{change}" if change else None if codec.converts else difference(value, stored, "result"):
            self._warn(
                "value", f"step {name!r}: its {change}. With `workflow=True`, such a value is converted or fails the job"
            )
        return stored

    def _call_on_loop(self, name: str, function: Callable[[], Any]) -> Any:
        begun, value = monotonic(), function()
        if monotonic() - begun > _BLOCKING_MAX:
            advice = "use `asyncio.to_thread`. With `workflow=True`, parallel plain functions, except lambdas, run in threads"
            self._warn("blocking", f"step {name!r} blocked the event loop, so no other step ran meanwhile: {advice}")
        return value

    def _check_writable(self, saved: dict[str, Any], name: str) -> None:
        if saved.get("read_only"):
            why = f"job {self._job.id} is a dead letter, so it can't save step {name!r}: move it back first"
            raise WrongState(409, {"error": why, "code": "wrong_state"})

    def _note_call(self, step: str | None = None) -> None:
        failed, self._failed_step, self._follows_step = self._failed_step, None, False
        if failed not in (None, step):
            risk = "the next run repeats that step, and may take another branch. Use `workflow=True` to save errors"
            self._warn("error", f"the job continues after the error of step {failed!r}, which isn't saved: {risk}")

    def _warn(self, kind: str, text: str) -> None:
        """Warn in the worker's log and in the job's log, once per run and kind."""
        if kind not in self._warnings:
            self._warnings.add(kind)
            log_for(self._job).warning("job %s: %s", self._job.id, text := self._job._masked(text))
            self._job.log(f"warning: {text}")

    def _report_if_late(self, name: str, *, was_held: bool = False) -> None:
        """Log an error if a branch reaches a new step after a wait has released the job. A `finally` block is no branch."""
        if self.calls.end == WAITS and not self.saves.had_step(name) and (was_held or not is_suspension(sys.exception())):
            advice = "beside a wait, do all slow work inside steps, as `workflow=True` requires"
            log_for(self._job).error(
                "job %s: step %r can't start until the job's wait has ended: %s", self._job.id, name, advice
            )

    async def before_failure(self, limit_at: float = inf) -> None:
        """Let the running steps finish and save, so that the next attempt doesn't repeat them.

        `limit_at` is the time limit of the job's task, which the servers may not know.
        """

        def is_over() -> bool:
            return self._is_idle() or self._job._is_draining  # The drain's timeout would requeue a refused job.

        self._has_failed, deadline = True, min(monotonic() + _FAILURE_TIMEOUT, limit_at - _LIMIT_MARGIN)
        with suppress(Suspended):
            self.calls.check()
            while not is_over() and monotonic() < deadline and (left := await self._job._lease_left()) > _LIMIT_MARGIN:
                await self.calls.until(is_over, min(deadline, monotonic() + left / 2))

    async def checkpoint(self, value: Any) -> None:
        """Save a checkpoint."""
        text, follows_step = dumped(value), self._follows_step
        self._note_call()
        with self._as_running():
            await self.saves.load()
            await self.calls.until(self._may_run)
            self.waits.check()
            await self.saves.save("checkpoint", "", text)
        if not follows_step:  # In a loop of step, checkpoint and sleep, a release would skip the sleep.
            await self._release_if_draining()

    async def last_checkpoint(self, kind: Any) -> Any:
        """Return a copy of the last checkpoint, or `None`."""
        await self.saves.load()
        value = json.loads(self.saves.checkpoint or b"null")
        return None if value is None else loaded(value, kind)

    async def wait(self, name: str, timeout_ms: int | None, **fields: Any) -> dict[str, Any]:
        """Return the `status` and `value` of a wait that is over. Otherwise release the job."""
        known: dict[str, Any] | None = (await self.saves.load())["waits"].get(name)
        self._use("wait", name)
        self._note_call()
        if known and known["read"]:
            return known
        deadline = inf if timeout_ms is None else monotonic() + timeout_ms / 1000
        while True:
            async with self._alone():
                is_saved = await self.saves.flush()
                self.waits.check()  # A release would hide the error.
                if is_saved and self._held_back:  # The wait would delay those calls, and may depend on them.
                    await self.calls.release()
                if is_saved and (over := await self.calls.write("/work/wait", wait_fields(name, deadline, **fields))):
                    return over
                # The cluster is short of space. A release would lose the unsaved values, so the job waits in this process.
                # Only the servers decide between a signal and the timeout.
                polled = await self.calls.write("/work/wait", wait_fields(name, deadline, **fields), keep_lease=True)
                if polled and polled["status"] != "waiting":
                    return polled
            await self._release_if_draining()
            left = deadline - monotonic()
            await self._job._pause(left if 0 < left < SHORTAGE_DELAY else SHORTAGE_DELAY)

    def _use(self, kind: str, name: str) -> None:
        check_name(kind, name)
        with self._lock:
            if (kind, name) in self._names:
                raise ValueError(f"the job already has a {kind} {name!r}: in a loop, add the item's key to the name")
            self._names.add((kind, name))

    def _is_idle(self) -> bool:
        return not self._running.difference(*self._blocked)

    def _may_run(self) -> bool:
        with self._lock:
            return not self._is_releasing

    @contextmanager
    def _as_running(self) -> Iterator[None]:
        """Count the block as a running step. A release may be under way already, so the block must wait for `_may_run`."""
        with self._lock:
            self._running.add(this := object())
        outer = enclosing.set((*enclosing.get(), this))
        try:
            yield
        finally:
            self._running.discard(this)
            enclosing.reset(outer)

    @asynccontextmanager
    async def _alone(self, deadline: float = inf) -> AsyncIterator[bool]:
        """Wait for the running steps, and hold new steps back within the block. Provides `False` after the deadline."""

        def enter() -> bool:
            with self._lock:
                if is_idle := not (self._is_releasing or self._has_failed) and self._is_idle():
                    self._is_releasing = True
                return is_idle

        self._blocked.append(outer := enclosing.get())
        is_alone = False
        try:
            while not is_alone and await self.calls.until(lambda: self._may_run() and self._is_idle(), deadline):
                # A branch may be between two steps.
                await self._job._pause(START_DELAY)
                for _ in range(YIELDS if self._job._is_async else 0):
                    await asyncio.sleep(0)
                is_alone = enter()
            yield is_alone
        finally:
            self._blocked.remove(outer)
            if is_alone:
                self._is_releasing = False

    async def _release_if_draining(self) -> None:
        if self._job._is_draining:
            self._drain_deadline = min(self._drain_deadline, monotonic() + DRAIN_TIMEOUT)
            self._held_back.add(this := object())
            try:
                async with self._alone(self._drain_deadline) as is_alone:
                    if is_alone and await self.saves.flush():
                        await self.calls.release()
            finally:
                self._held_back.discard(this)


def check_name(kind: str, name: str) -> None:
    """Raise `ValueError` unless the servers accept this name of a step, wait or topic."""
    if not (fits(name) and _NAME.fullmatch(name)):
        raise ValueError(f"the name of a {kind} must have 1 to 256 bytes without control characters, got {name!r:.100}")


def stored_result(name: str, codec: ValueCodec, value: Any) -> Any:
    """Return a step's JSON as the type that its function declares."""
    try:
        return codec.load(value)
    except ValueError as error:
        advice = "let the annotation accept the old value too"
        raise TypeError(f"step {name!r} saved a value that doesn't match its return annotation; {advice}: {error}") from None


def milliseconds_until(deadline: float) -> int:
    """Return the time until a point of the monotonic clock, or 0 if that has passed."""
    return max(ceil((deadline - monotonic()) * 1000), 0)


def wait_fields(name: str, deadline: float, **fields: Any) -> bytes:
    """Return the fields of `POST /work/wait`."""
    timeout = {} if deadline == inf else {"timeout_ms": milliseconds_until(deadline)}
    return encoded({"name": name, **fields, **timeout})[1:-1]
