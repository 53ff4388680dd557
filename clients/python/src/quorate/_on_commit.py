"""Defers adds until Django's transaction commits, and limits how long they block the request."""

import sys
from collections import defaultdict
from collections.abc import Callable
from contextvars import copy_context
from importlib import import_module
from types import FrameType
from typing import Any

from ._clock import monotonic
from ._django_outbox import enqueue, outbox_database
from ._handles import _without_payload
from ._io import run
from ._logs import enable_logger, log
from ._timeouts import with_timeout
from ._validation import validated
from .errors import OutcomeUnknown, Unreachable
from .jobs import as_sent

#: How long a commit waits without an acknowledged add, s. Gunicorn kills a request after 30 s.
_TIMEOUT = 20.0


def add_on_commit(app: Any, job: dict[str, Any], database: str | None, then: Callable[[], object] = lambda: None) -> None:
    """Add a job and call `then`: after the commit if this database is in a transaction, or else at once."""
    if outbox := outbox_database(app):
        enqueue(app, job, outbox, then)
        return
    if database and _in_transaction(database):
        # The caller may change the arguments before the commit.
        job["payload"] = validated(as_sent(None, _without_payload(job)) | {"payload": job["payload"]})["payload"]
        import_module("django.db.transaction").on_commit(_PendingAdd(app, job, then), database)
        return
    # The caller may be a callback itself, as in `on_commit(partial(task.enqueue, …))`.
    frame: FrameType | None = sys._getframe()
    while frame is not None and frame.f_code.co_name != "run_and_clear_commit_hooks":
        frame = frame.f_back
    _PendingAdd(app, job, then).send(_Commit.of(frame))


def _in_transaction(database: str) -> bool:
    """Return whether a database has an atomic block or a manual transaction. Opens no connection."""
    connection = import_module("django.db").connections[database]
    return bool(connection.in_atomic_block or (connection.connection is not None and not connection.autocommit))


class _Commit:
    """What the adds of one commit share. As the commit's last callback, it raises their first error.

    Django drops the remaining callbacks if one raises, and `robust=True` would hide the error from the caller.
    """

    def __init__(self, remaining: list[Any]) -> None:
        self.remaining = remaining
        self.error: Exception | None = None
        #: By a cluster's addresses: the time that adds have taken since the last acknowledged one, s.
        self.waited: dict[tuple[str, ...], float] = defaultdict(float)

    @classmethod
    def of(cls, frame: FrameType | None) -> _Commit | None:
        """Return the commit whose callbacks this frame runs. Only a local variable of Django has them."""
        if frame is None or (remaining := frame.f_locals.get("current_run_on_commit")) is None:
            return None
        if not (remaining and isinstance(commit := remaining[-1][1], _Commit)):
            remaining.append((set(), commit := cls(remaining), False))
        return commit

    def __call__(self) -> None:
        if self.error is not None:
            raise self.error


class _PendingAdd:
    """A job to add in its caller's context. It is also a callback for `on_commit`."""

    def __init__(self, app: Any, job: dict[str, Any], then: Callable[[], object]) -> None:
        self._app, self._job, self._then, self._context = app, job, then, copy_context()
        for tracer in app._tracers.values():
            self._context.run(tracer.prepare, job)

    def __call__(self) -> None:
        commit = _Commit.of(sys._getframe(1))  # `captureOnCommitCallbacks` has none.
        try:
            self.send(commit or _Commit([]))
        except Exception as error:
            if commit is None:
                raise
            commit.error = commit.error or error

    def send(self, commit: _Commit | None) -> None:
        """Add the job now. After a commit, log each job that is lost."""
        try:
            self._context.run(self._add, commit)
        except BaseException as error:
            if commit is not None:
                is_interrupted = not isinstance(error, Exception)  # Gunicorn's timeout raises `SystemExit`.
                self._log(error, is_certain=not (is_interrupted or isinstance(error, OutcomeUnknown)), first=not commit.error)
                for _, later, *_ in commit.remaining if is_interrupted else ():
                    if isinstance(later, _PendingAdd):
                        later._log(error, is_certain=True, first=False)
            raise
        self._context.run(self._then)

    def _add(self, commit: _Commit | None) -> None:
        client = self._app.client._client
        if commit is None:
            run(self._app._add(client, self._job))
            return
        timeout = _TIMEOUT if self._app._timeout is None else client._servers.timeout
        cluster, started = client._servers.urls, monotonic()
        if commit.waited[cluster] >= timeout:
            raise Unreachable(f"no add of this commit was acknowledged for {timeout:g} s (the option `timeout`)")
        try:
            run(self._app._add(with_timeout(client, timeout - commit.waited[cluster]), self._job))
        finally:
            commit.waited[cluster] += monotonic() - started
        commit.waited[cluster] = 0

    def _log(self, error: BaseException, *, is_certain: bool, first: bool) -> None:
        enable_logger()
        name = f"{self._job['type']} {self._job.get('id') or ''}".strip()
        outcome = "wasn't added" if is_certain else "may not have been added"
        cause = f"{type(error).__name__}: {error}"
        log.error("job %s %s after the commit: %s", name, outcome, cause, exc_info=error if first else None)
