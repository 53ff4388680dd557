"""The steps, checkpoints and waits of one attempt. The job's threads or asyncio tasks may use them in parallel."""

from __future__ import annotations

import inspect
import json
import re
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar
from math import ceil, inf
from typing import Any

from ._clock import monotonic
from ._fenced_calls import FencedCalls, HeldJob
from ._json import encoded
from ._logs import log_for
from ._results import text_of
from ._saved_values import dumped, loaded, result_codec
from ._saves import SHORTAGE_DELAY, Saves
from ._tags import fits
from ._values import ValueCodec
from ._wait_guard import WaitGuard
from .errors import Suspended, WrongState

_NAME = re.compile(r"[^\x00-\x1f\x7f-\x9f]+")
#: How long a drain holds new steps back while others run, s. A running step may depend on a new step.
_DRAIN_TIMEOUT = 10.0
#: How long a release lets the steps start that were launched with it, as by `asyncio.gather`, s.
_START_DELAY = 0.001
#: The steps within which the current code runs.
_enclosing: ContextVar[tuple[object, ...]] = ContextVar("quorate_steps", default=())


def is_suspension(error: BaseException | None) -> bool:
    """Return whether an exception is `Suspended`, or a group with nothing else."""
    return isinstance(error, Suspended) or (isinstance(error, BaseExceptionGroup) and error.split(Suspended)[1] is None)


class Steps:
    """Skips what is saved, and releases the job only while no step runs."""

    def __init__(self, job: HeldJob) -> None:
        self._job, self.calls = job, FencedCalls(job)
        self.saves, self.waits = Saves(job, self.calls), WaitGuard()
        self._lock = threading.Lock()
        self._names: set[tuple[str, str]] = set()
        #: The running steps and checkpoints, and the steps that enclose a wait, and so can't finish before it.
        self._running: set[object] = set()
        self._blocked: list[tuple[object, ...]] = []
        #: Whether a call is on its way that may release the job.
        self._is_releasing = False
        self._drain_deadline = inf

    async def step(self, name: str, function: Callable[[], Any], *, is_async: bool) -> Any:
        """Return a step's stored value, and run its function first if there is none."""
        codec, is_nested = result_codec(function), not self._running.isdisjoint(_enclosing.get())
        with self._as_running():
            saved = await self.saves.load()
            self._use("step", name)
            if name in saved["steps"]:
                value = saved["steps"][name]
            elif saved.get("read_only"):
                why = f"job {self._job.id} is a dead letter, so it can't save step {name!r}: move it back first"
                raise WrongState(409, {"error": why, "code": "wrong_state"})
            else:
                if not is_nested:  # A release would repeat the part of the outer step that has run.
                    await self._release_if_draining()
                await self.calls.until(self._may_run)
                self.waits.check()
                value = await self._run(name, function, codec, is_async)
        try:
            return codec.load(value)
        except ValueError as error:
            raise TypeError(f"step {name!r} has saved another type than its function declares; rename it: {error}") from None

    async def _run(self, name: str, function: Callable[[], Any], codec: ValueCodec, is_async: bool) -> Any:
        try:
            if inspect.isawaitable(value := function()):
                if not is_async:
                    getattr(value, "close", lambda: None)()
                    raise TypeError(f"step {name!r} is `async`, so the job's function must be `async`, too")
                value = await value
        except BaseException:
            self._names.discard(("step", name))  # Nothing is saved, so the caller may try again.
            raise
        try:
            text = dumped(value, codec)
        except Exception as error:  # The work is done, and a model's own code may raise anything.
            log_for(self._job).warning("%s: step %r is saved as text, because it isn't JSON: %s", self._job.id, name, error)
            text = encoded(text_of(value))
        return await self.saves.save("step", name, text)

    async def checkpoint(self, value: Any) -> None:
        """Save a checkpoint."""
        text = dumped(value)
        with self._as_running():
            await self.saves.load()
            await self.calls.until(self._may_run)
            self.waits.check()
            await self.saves.save("checkpoint", "", text)
        await self._release_if_draining()

    async def last_checkpoint(self, kind: Any) -> Any:
        """Return a copy of the last checkpoint, or `None`."""
        await self.saves.load()
        value = json.loads(self.saves.checkpoint or b"null")
        return None if value is None else loaded(value, kind)

    async def wait(self, name: str, timeout_ms: int | None, *, is_sleep: bool) -> dict[str, Any]:
        """Return the `status` and `value` of a wait that is over. Otherwise release the job."""
        known: dict[str, Any] | None = (await self.saves.load())["waits"].get(name)
        self._use("wait", name)
        if known and known["read"]:
            return known
        deadline = inf if timeout_ms is None else monotonic() + timeout_ms / 1000
        while True:
            async with self._alone():
                is_saved = await self.saves.flush()
                self.waits.check()  # A release would hide the error.
                if is_saved and (over := await self.calls.write("/work/wait", _wait(name, deadline, is_sleep))):
                    return over
                # The cluster is short of space. A release would lose the unsaved values, so the job waits in this process.
                # Only the servers decide between a signal and the timeout.
                polled = await self.calls.write("/work/wait", _wait(name, deadline, is_sleep), keep_lease=True)
                if polled and polled["status"] != "waiting":
                    return polled
            await self._release_if_draining()
            left = deadline - monotonic()
            await self._job._pause(left if 0 < left < SHORTAGE_DELAY else SHORTAGE_DELAY)

    def _use(self, kind: str, name: str) -> None:
        if not (fits(name) and _NAME.fullmatch(name)):
            raise ValueError(f"the name of a {kind} must have 1 to 256 bytes without control characters, got {name!r:.100}")
        with self._lock:
            if (kind, name) in self._names:
                raise ValueError(f"the job already has a {kind} {name!r}: in a loop, add the item's key to the name")
            self._names.add((kind, name))

    def _may_run(self) -> bool:
        with self._lock:
            return not self._is_releasing

    @contextmanager
    def _as_running(self) -> Iterator[None]:
        """Count the block as a running step. A release may be under way already, so the block must wait for `_may_run`."""
        with self._lock:
            self._running.add(this := object())
        outer = _enclosing.set((*_enclosing.get(), this))
        try:
            yield
        finally:
            self._running.discard(this)
            _enclosing.reset(outer)

    @asynccontextmanager
    async def _alone(self, deadline: float = inf) -> AsyncIterator[bool]:
        """Wait for the running steps, and hold new steps back within the block. Provides `False` after the deadline."""

        def enter() -> bool:
            with self._lock:
                if is_idle := not (self._is_releasing or self._running.difference(*self._blocked)):
                    self._is_releasing = True
                return is_idle

        await self._job._pause(_START_DELAY)
        self._blocked.append(enclosing := _enclosing.get())
        is_alone = False
        try:
            yield (is_alone := await self.calls.until(enter, deadline))
        finally:
            self._blocked.remove(enclosing)
            if is_alone:
                self._is_releasing = False

    async def _release_if_draining(self) -> None:
        if self._job._is_draining:
            self._drain_deadline = min(self._drain_deadline, monotonic() + _DRAIN_TIMEOUT)
            async with self._alone(self._drain_deadline) as is_alone:
                if is_alone and await self.saves.flush():
                    await self.calls.release()


def _wait(name: str, deadline: float, is_sleep: bool) -> bytes:
    """Return the fields of `POST /work/wait`."""
    timeout = {} if deadline == inf else {"timeout_ms": max(ceil((deadline - monotonic()) * 1000), 0)}
    return encoded({"name": name, "sleep": is_sleep, **timeout})[1:-1]
