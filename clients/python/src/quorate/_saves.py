"""Saves a workflow's outcomes one at a time. During a shortage they stay in this process, and the servers know that.

The value of a short step may be *pending*: the function has it already, and it is saved by the run's next request or a timer.
"""

import threading
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, suppress
from typing import Any

from ._clock import monotonic
from ._fenced_calls import SHORTAGE_DELAY, FencedCalls, HeldJob, run_here
from ._json import encoded
from ._save_timer import save_timer
from .errors import QuorateError, Suspended

#: No value becomes pending this close to the job's time limit, s.
_LIMIT_MARGIN = 1.0

_Response = dict[str, Any] | None


class _ThreadLock:
    """Gives a blocking client the interface of `asyncio.Lock`."""

    def __init__(self) -> None:
        self._lock = threading.Lock()

    async def __aenter__(self) -> None:
        self._lock.acquire()

    async def __aexit__(self, *_: object) -> None:
        self._lock.release()


class Saves:
    """The callers hold `lock`, so the servers get the outcomes in the order of their delivery.

    `proceed` and `save_pending` don't need it: while a value is pending, nothing else is sent and the backlog is empty.
    """

    def __init__(self, job: HeldJob, calls: FencedCalls) -> None:
        self._job, self._calls = job, calls
        self.lock: AbstractAsyncContextManager[None] = _ThreadLock()
        #: The paths and fields of the requests to repeat, oldest first.
        self._backlog: deque[tuple[str, bytes]] = deque()
        #: Whether the attempt is marked as unsaved, so that a release would fail the job.
        self.is_behind = False
        #: The step and the value that are pending, as members of a JSON object. Their sender holds the lock.
        self._pending = b""
        self._pending_lock = threading.Lock()
        self._timer = save_timer() if job._defers_saves else None

    @property
    def has_unsaved(self) -> bool:
        """Whether the servers lack an outcome."""
        return self.is_behind or bool(self._pending)

    async def try_save(self, name: str, field: bytes) -> _Response:
        """Save a step's value or error. Returns `None` in a shortage."""
        return await self._save_step(_step(name, field)) if await self.flush() else None

    async def save_outcome(self, name: str, field: bytes) -> None:
        """Save a step's value or final error, or keep it for later."""
        await self._note_outcome(_step(name, field), await self.try_save(name, field))

    def defer(self, name: str, field: bytes) -> bool:
        """Make a step's value pending. Returns `False` if it must be saved at once."""
        may_end_soon = self._job._is_draining or monotonic() > self._job._limit_at - _LIMIT_MARGIN
        if self._timer is None or self.has_unsaved or may_end_soon:
            return False
        self._pending = _step(name, field)
        self._timer.start(self._save_on_timeout)
        return True

    async def proceed(self, fields: bytes, *, keep_lease: bool) -> dict[str, Any]:
        """Send `POST /work/proceed`, with the pending value if there is one."""

        def send_with(step: bytes) -> Awaitable[_Response]:
            return self._calls.save("/work/proceed", b'%b,"save":{%b}' % (fields, step), keep_lease=keep_lease)

        response = await self._send_pending(send_with) if self._pending else None
        while not (response := response or await self._calls.write("/work/proceed", fields, keep_lease=keep_lease)):
            await self._job._pause(SHORTAGE_DELAY)
        return response

    async def save_pending(self) -> None:
        """Save the pending value, if there is one."""
        if self._pending:
            await self._send_pending(self._save_step)

    async def poll(self, fields: bytes) -> _Response:
        """Return a wait if it is over, and keep the job."""
        over = await self._calls.write("/work/wait", fields, keep_lease=True)
        if over is None or over["status"] == "waiting":
            return None
        if self.is_behind:
            self._backlog.append(("/work/wait", fields))  # The repeat moves it behind the unsaved outcomes.
        return over

    async def flush(self, *, at_once: bool = False) -> bool:
        """Try to save the pending value, and what a shortage has left. Returns whether everything is saved."""
        await self.save_pending()
        if self.is_behind and (at_once or monotonic() >= self._calls.shortage_until):
            while self._backlog and await self._repeat(*self._backlog[0]) is not None:
                self._backlog.popleft()
                self._calls.has_advanced = True
            self.is_behind = bool(self._backlog) or await self._calls.save("/work/start", b'"unsaved":false') is None
        return not self.is_behind

    async def flush_now(self) -> None:
        """Take the lock, and try once more to save everything. Errors are ignored."""
        with suppress(QuorateError, Suspended):
            async with self.lock:
                await self.flush(at_once=True)

    def _save_on_timeout(self) -> None:
        # After an error, the value stays pending, so the run's next request gets that error, too.
        with suppress(Exception, Suspended):
            run_here(self.save_pending())

    async def _send_pending(self, send: Callable[[bytes], Awaitable[_Response]]) -> _Response:
        """Return the response, or `None` in a shortage and if another sender was first."""
        if not self._pending_lock.acquire(blocking=False):
            await self._calls.until(lambda: self._pending_lock.acquire(blocking=False))
        try:
            if not self._pending or self._timer is None:
                return None
            self._timer.cancel(self._save_on_timeout)
            response = await send(self._pending)
            await self._note_outcome(self._pending, response)
            self._pending = b""
            return response
        finally:
            self._pending_lock.release()

    async def _note_outcome(self, step: bytes, response: _Response) -> None:
        """Record a step's outcome as saved. Without a response, mark the attempt as unsaved, and keep the outcome."""
        if response is not None:
            self._calls.has_advanced = True
            return

        while not self.is_behind and await self._calls.write("/work/start", b'"unsaved":true') is None:
            await self._job._pause(SHORTAGE_DELAY)
        self.is_behind = True
        self._backlog.append(("/work/save", step + b',"workflow":true'))

    def _save_step(self, step: bytes) -> Awaitable[_Response]:
        return self._calls.save("/work/save", step + b',"workflow":true')

    def _repeat(self, path: str, fields: bytes) -> Awaitable[_Response]:
        return self._calls.save(path, fields, keep_lease=path == "/work/wait")


def _step(name: str, field: bytes) -> bytes:
    return b'"step":%b,%b' % (encoded(name), field)
