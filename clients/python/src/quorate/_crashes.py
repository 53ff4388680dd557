"""Lets a supervisor report the jobs that a dead worker process was running, and a worker those that timed out."""

import marshal
import time
from contextlib import suppress
from contextvars import Context
from typing import Any

from ._clock import monotonic
from ._context import _current
from ._failure_hooks import HookThread
from ._handles import AsyncClaimed
from ._hooks import surround
from ._io import run
from ._logs import log_failure, log_for
from ._timeouts import with_timeout
from .client import Claimed
from .errors import QuorateError

#: The fields of a claim that are recorded, and the size of a record. A payload that doesn't fit is left out.
_FIELDS, _RECORD_BYTES = ("work_id", "token", "work_type", "queue", "attempt", "max_attempts", "payload"), 16 << 10
#: How long a report waits for the servers to end the attempts, and how often it asks them, s.
_OUTCOME_TIMEOUT, _POLL_INTERVAL = 5.0, 0.2


class WorkerCrashed(QuorateError):
    """A worker process exited unexpectedly, as when it is killed for lack of memory."""


class RunningJobs:
    """The running jobs of a worker process, in memory that its parent shares. Writing needs no system call."""

    def __init__(self, size: int) -> None:
        import multiprocessing  # It takes a while, and only supervisors need it.

        self._memory: Any
        try:
            self._memory = multiprocessing.RawArray("c", size * _RECORD_BYTES)
        except OSError, ImportError:  # Without a writable folder or `ctypes`, a crash is reported without its jobs.
            self._memory = b""
        self._free = list(range(0, len(self._memory), _RECORD_BYTES))
        self._offsets: dict[int, int] = {}

    def add(self, job: AsyncClaimed) -> None:
        """Record that a job starts."""
        if self._free:
            values = [*map(job._raw.get, _FIELDS)]
            try:
                record = marshal.dumps(values)
            except ValueError:  # The payload is nested too deeply.
                record = b""
            if not 0 < len(record) <= _RECORD_BYTES:
                record = marshal.dumps(values[:-1])
            self._offsets[job.token] = at = self._free.pop()
            self._memory[at : at + len(record)] = record

    def remove(self, token: int) -> None:
        """Forget a job, whose outcome the process reports itself."""
        if (at := self._offsets.pop(token, None)) is not None:
            self._memory[at] = b"\0"
            self._free.append(at)

    def read(self) -> list[dict[str, Any]]:
        """Return the jobs, after the process has exited."""
        found = []
        for at in range(0, len(self._memory), _RECORD_BYTES):
            with suppress(EOFError, TypeError, ValueError):  # The record is free, or half written.
                found.append(dict(zip(_FIELDS, marshal.loads(self._memory[at : at + _RECORD_BYTES]), strict=False)))
        return found


def report_crash(app: Any, claims: list[dict[str, Any]], how: str, *, is_expected: bool) -> None:
    """Report one error for each interrupted job, or else one for the process, unless its exit was expected."""
    deadline, message = monotonic() + _OUTCOME_TIMEOUT, f"the worker process {how}"
    jobs = [job for it in claims if (job := _interrupted(app.client._client, it, deadline))]
    hooks = HookThread()
    for job in jobs:
        job._hook_thread = hooks
        Context().run(_report, app, job, WorkerCrashed(message))
    if not (jobs or is_expected):
        error = WorkerCrashed(message)
        for tracer in app._tracers.values():
            tracer.capture(error)
        log_for(None).error("%s while no job was running", message, exc_info=error)
    for tracer in app._tracers.values():
        tracer.flush()
    hooks.end()
    hooks.flush()


def report_if_moved(client: Any, job: AsyncClaimed, lost_at: float) -> None:
    """Log a timeout as final if the queue's settings have made it so. Call this in the job's log thread."""
    error, deadline = TimeoutError(f"{job.type}: the time limit (`run_max`) was reached"), lost_at + _OUTCOME_TIMEOUT
    found = _interrupted(client, dict(job._raw), deadline) if monotonic() < deadline else None
    if found and found._was_last_attempt:
        job._was_last_attempt, job._log_thread = True, None
        log_failure(job, "exceeded its run_max", error)


def _interrupted(client: Any, claim: dict[str, Any], deadline: float) -> AsyncClaimed | None:
    """Return a job with what the servers know of it, or `None` if its attempt didn't fail."""
    job = AsyncClaimed(client, claim)
    with suppress(QuorateError):
        while found := run(with_timeout(client, max(deadline - monotonic(), _POLL_INTERVAL)).get(job.id)):
            job, attempts = AsyncClaimed(client, {**found.raw, **claim}), found.raw.get("attempts", ())
            end = next((it.get("end") for it in attempts if it["token"] == job.token), None)
            if end in ("completed", "released"):
                return None
            if end:
                # Only the servers know whether the attempt has counted, or has moved the job to a dead-letter queue.
                is_over = found.has_ended or found.queue != job.queue
                job._max_attempts, job._was_last_attempt = 0, is_over and attempts[-1]["token"] == job.token
            if end or monotonic() > deadline:
                break
            time.sleep(_POLL_INTERVAL)
        else:
            job._was_last_attempt = True  # It has moved to a queue that the access token can't read.
    return job


def _report(app: Any, job: AsyncClaimed, error: WorkerCrashed) -> None:
    _current.set(claimed := Claimed(job))
    with suppress(WorkerCrashed), surround([it.process for it in app._tracers.values()], claimed):
        raise error
    error.__traceback__ = None
    if job._is_final(error):
        if on_crash := getattr(app, "_on_crash", None):
            job._failure_hooks += (lambda _: on_crash(claimed),)
        job._failure_hooks += (lambda _: app._report_failure(job.job, error),)
        log_failure(job, "crashed", error)
    else:
        context = job._log_context or Context()
        outlook = "has attempts left" if job._max_attempts else "will be retried"  # The servers may not have told.
        context.run(log_for(job).error, "job %s (%s) crashed, and %s: %s", job.id, job.type, outlook, error)
