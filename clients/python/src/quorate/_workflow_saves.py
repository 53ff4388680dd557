"""Saves a workflow's outcomes one at a time. During a shortage they stay in this process, and the servers know that."""

from __future__ import annotations

import threading
from collections import deque
from contextlib import AbstractAsyncContextManager, suppress
from typing import Any

from ._clock import monotonic
from ._fenced_calls import FencedCalls, HeldJob
from ._json import encoded
from ._saves import SHORTAGE_DELAY, Saves
from .errors import QuorateError, Suspended


class _ThreadLock:
    """Gives a blocking client the interface of `asyncio.Lock`."""

    def __init__(self) -> None:
        self._lock = threading.Lock()

    async def __aenter__(self) -> None:
        self._lock.acquire()

    async def __aexit__(self, *_: object) -> None:
        self._lock.release()


class WorkflowSaves(Saves):
    """The callers hold `lock`, so the servers get the outcomes in the order of their delivery."""

    _query = "&workflow=true"

    def __init__(self, job: HeldJob, calls: FencedCalls) -> None:
        super().__init__(job, calls)
        self.lock: AbstractAsyncContextManager[None] = _ThreadLock()
        #: The paths and fields of the requests to repeat, oldest first.
        self._backlog: deque[tuple[str, bytes]] = deque()
        #: Whether the attempt is marked as unsaved, so that a release would fail the job.
        self.is_behind = False

    async def try_save(self, name: str, field: bytes) -> dict[str, Any] | None:
        """Save a step's value or error. Returns `None` in a shortage."""
        return await self._send("/work/save", _step(name, field)) if await self.flush() else None

    async def save_outcome(self, name: str, field: bytes) -> None:
        """Save a step's value or final error, or keep it for later."""
        if await self.try_save(name, field) is not None:
            self.has_advanced = True
            return
        while not self.is_behind and await self._calls.write("/work/start", b'"unsaved":true') is None:
            await self._job._pause(SHORTAGE_DELAY)
        self.is_behind = True
        self._backlog.append(("/work/save", _step(name, field)))

    async def poll(self, fields: bytes) -> dict[str, Any] | None:
        """Return a wait if it is over, and keep the job."""
        over = await self._calls.write("/work/wait", fields, keep_lease=True)
        if over is None or over["status"] == "waiting":
            return None
        if self.is_behind:
            self._backlog.append(("/work/wait", fields))  # The repeat moves it behind the unsaved outcomes.
        return over

    async def flush(self, *, at_once: bool = False) -> bool:
        """Try to save what a shortage has left. Returns whether everything is saved."""
        if self.is_behind and (at_once or monotonic() >= self._retry_at):
            while self._backlog and await self._send(*self._backlog[0]) is not None:
                self._backlog.popleft()
                self.has_advanced = True
            self.is_behind = bool(self._backlog) or await self._send("/work/start", b'"unsaved":false') is None
        return not self.is_behind

    async def flush_now(self) -> None:
        """Take the lock, and try once more to save what a shortage has left. Errors are ignored."""
        with suppress(QuorateError, Suspended):
            async with self.lock:
                await self.flush(at_once=True)

    async def _send(self, path: str, fields: bytes) -> dict[str, Any] | None:
        self.announce()
        if (response := await self._calls.write(path, fields, keep_lease=path == "/work/wait")) is None:
            self._note_shortage()
        return response


def _step(name: str, field: bytes) -> bytes:
    return b'"step":%b,"workflow":true,%b' % (encoded(name), field)
