"""The calls of a job that resumes. Each carries the job's token, is retried while the lease holds, and may end the attempt."""

import threading
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from math import inf
from typing import Any, NoReturn, Protocol
from urllib.parse import quote

from ._clock import monotonic
from ._io import run
from ._json import encoded
from ._logs import log_for
from .errors import ApiError, NotFound, OutcomeUnknown, Refuse, StaleToken, Suspended, TooLarge, Unreachable

#: The codes with which a cluster or a queue refuses to store more.
NO_SPACE = ("memory_full", "disk_full", "queue_full")
#: How a wait ends an attempt.
WAITS = "was released to wait"
#: The pause between two tries during a shortage, s.
SHORTAGE_DELAY = 0.5
#: The pause before a failed call is repeated, s.
_RETRY_DELAY = 0.2
#: A call that still fails after this long causes a warning, s.
_WARNING_DELAY = 3.0
#: How long a refused job waits for the heartbeat process, which knows why the lease ended, s.
_REASON_TIMEOUT = 1.0
#: The first and the longest interval between two checks of a condition, s.
_POLL_MIN, _POLL_MAX = 0.001, 0.05
#: Whether a job's calls block the current thread, even if the job belongs to an event loop.
must_block: ContextVar[bool] = ContextVar("quorate_must_block", default=False)


def run_here[T](call: Coroutine[Any, Any, T]) -> T:
    """Make a job's call without its event loop."""
    outer = must_block.set(True)
    try:
        return run(call)
    finally:
        must_block.reset(outer)


class HeldJob(Protocol):
    """What steps and checkpoints require of an `AsyncClaimed`."""

    id: str
    token: int
    lost: str | None
    is_settled: bool
    _is_draining: bool
    _defers_saves: bool
    _limit_at: float
    _failure: Exception | None
    _captures: bool
    _running_steps: list[None]
    _on_step_error: tuple[Callable[[str, BaseException], object], ...]

    def log(self, text: object) -> None:
        """Add a line to the job's output."""

    async def release(self, delay: float = 0, *, reason: str | None = None, unstarted: bool = False) -> None:
        """Requeue the job."""

    @property
    def _skips_retries(self) -> bool: ...
    def _masked(self, text: str) -> str: ...
    def _pausing(self, end: dict[str, Any]) -> AbstractContextManager[None]: ...
    def _send(
        self, method: str, path: str, body: bytes, on_retry: Callable[[object], None], /
    ) -> Awaitable[dict[str, Any]]: ...
    def _pause(self, seconds: float) -> Awaitable[None]: ...
    def _announce_save(self) -> None: ...
    def _end_step(self) -> None: ...
    def _settle(self) -> None: ...
    def _lose(self, why: str, at_limit: bool) -> None: ...


class FencedCalls:
    """The calls of one attempt. All of them raise `Suspended` once the attempt is over."""

    def __init__(self, job: HeldJob) -> None:
        self._job = job
        self._head = encoded({"work_id": job.id, "token": job.token})[:-1] + b","
        self._lock = threading.Lock()
        self._in_flight, self._is_loss_deferred = 0, False
        self._has_warned = self._is_announced = False
        #: How one of these calls has ended the attempt, in words.
        self.end: str | None = None
        #: Why the servers have stopped the workflow, if they have.
        self.stop_reason: str | None = None
        #: Whether this attempt has saved something new, so that its loss doesn't count.
        self.has_advanced = False
        #: Until when saves aren't tried again after a shortage.
        self.shortage_until = 0.0

    def check(self) -> None:
        """Raise `Suspended` unless the job is still held."""
        if self._job.is_settled or self._job.lost is not None:
            raise Suspended(f"job {self._job.id} {self.end or 'is no longer held: ' + (self._job.lost or 'it has ended')}")

    async def until(self, condition: Callable[[], object], deadline: float = inf) -> bool:
        """Wait for a condition while the job is held. Polling works for both threads and asyncio tasks."""
        interval = _POLL_MIN
        while True:
            self.check()
            if not self._is_loss_deferred and condition():
                return True
            if monotonic() >= deadline:
                return False
            await self._job._pause(interval)
            interval = min(interval * 2, _POLL_MAX)

    def defers_loss(self) -> bool:
        """Take over a lost lease if one of these calls may be its cause: a heartbeat can overtake that call's response."""
        with self._lock:
            self._is_loss_deferred = self._in_flight > 0
            return self._is_loss_deferred or self.end is not None

    async def read(self, query: str, route: str = "saved") -> dict[str, Any]:
        """Return what the job has saved, or its children."""
        return await self._call("GET", f"/work/{route}/{quote(self._job.id, safe='')}?token={self._job.token}{query}", b"")

    async def write(self, path: str, fields: bytes, *, keep_lease: bool = False) -> dict[str, Any] | None:
        """Save, wait or add children. `fields` are members of a JSON object. Returns `None` in a shortage."""
        body = self._head + fields + (b',"keep_lease":true}' if keep_lease else b"}")
        try:
            return await self._call("POST", path, body, keep_lease=keep_lease)
        except TooLarge as refusal:
            await self.cannot_save(str(refusal))
        except ApiError as refusal:
            if refusal.code not in NO_SPACE:
                raise
        return None

    async def save(self, path: str, fields: bytes, *, keep_lease: bool = False) -> dict[str, Any] | None:
        """Do what `write` does, for a request with an outcome or a checkpoint."""
        self.announce()
        response = await self.write(path, fields, keep_lease=keep_lease)
        if response is None:
            if not self.shortage_until:
                message = "job %s continues unsaved while the cluster is short of memory or disk"
                log_for(self._job).warning(message, self._job.id)
            self.shortage_until = monotonic() + SHORTAGE_DELAY
        return response

    def announce(self) -> None:
        """Tell the heartbeat process that this attempt may make progress, so that its loss may be free."""
        if not self._is_announced:
            self._is_announced = True
            self._job._announce_save()

    async def cannot_save(self, why: str) -> NoReturn:
        """Fail the job for good, because each further attempt would stop at the same save."""
        await self.fail(Refuse(f"the job can't save its work: {why}"))

    async def fail(self, error: Refuse) -> NoReturn:
        """Fail the job without a retry."""
        await self._finish("/work/fail", {"error": str(error), "retry": False}, f"has failed: {error}", error)

    async def release(self, **fields: Any) -> NoReturn:
        """Requeue the job without using an attempt."""
        await self._finish("/work/release", {"reason": "the worker was stopping"} | fields, "was requeued")

    async def restart(self, state: bytes) -> None:
        """Restart the job. Returns only in a shortage."""
        with self._deferring_loss():
            if await self.write("/work/restart", b'"value":' + state) is not None:
                self.suspend("has restarted")

    async def _finish(self, path: str, fields: dict[str, Any], end: str, error: Exception | None = None) -> NoReturn:
        with self._deferring_loss():
            await self._call("POST", path, self._head + encoded(fields)[1:])
            self.suspend(end, error)

    def suspend(self, end: str, error: Exception | None = None) -> NoReturn:
        """Record how the attempt has ended, and unwind the function."""
        self.end, self._job._failure = end, error
        self._job._settle()
        raise Suspended(f"job {self._job.id} {end}") from error

    @contextmanager
    def _deferring_loss(self) -> Iterator[None]:
        with self._lock:
            self._in_flight += 1
        try:
            yield
        finally:
            with self._lock:
                self._in_flight -= 1
            if self._is_loss_deferred:
                self._job._lose("lost", False)

    async def _call(self, method: str, path: str, body: bytes, *, keep_lease: bool = False) -> dict[str, Any]:
        try:
            with self._deferring_loss():
                response = await self._send_with_retries(method, path, body)
                if response.get("status") == "waiting" and not keep_lease:
                    self.suspend(WAITS)
                if response.get("status") == "stopped":
                    self.stop_reason = response["reason"]
                    log_for(self._job).warning("job %s has stopped: %s", self._job.id, self.stop_reason)
                    self.suspend("has stopped")
        except (StaleToken, NotFound) as refusal:
            await self.until(lambda: False, monotonic() + _REASON_TIMEOUT)
            if isinstance(refusal, StaleToken) or self._is_loss_deferred:
                self._job.lost = "lost"
            self.check()
            raise
        return response

    async def _send_with_retries(self, method: str, path: str, body: bytes) -> dict[str, Any]:
        warns_at = monotonic() + _WARNING_DELAY

        def on_retry(why: object) -> None:
            if not self._has_warned and monotonic() >= warns_at:
                self._has_warned = True
                log_for(self._job).warning("job %s can't read or save its steps, retrying: %s", self._job.id, why)

        while True:
            self.check()
            is_last_try = self._is_loss_deferred
            try:
                return await self._job._send(method, path, body, on_retry)
            except TooLarge as refusal:
                if refusal.details.get("job_failed"):
                    self.suspend("has failed", Refuse(str(refusal)))
                raise
            except (Unreachable, OutcomeUnknown, ApiError) as error:
                # A refused access token may be replaced in a moment.
                if isinstance(error, ApiError) and (error.code in NO_SPACE or not (error.retryable or error.status == 401)):
                    raise
                if is_last_try:
                    self._job.lost = "lost"
                on_retry(error)
                await self._job._pause(_RETRY_DELAY)
