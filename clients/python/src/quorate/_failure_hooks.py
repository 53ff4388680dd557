"""Runs the program's hooks for final failures, so that they delay neither jobs nor log lines."""

import threading
from collections.abc import Callable
from concurrent.futures import Future, wait
from typing import Any

from ._background import POLL_INTERVAL
from ._clock import monotonic
from ._logs import log, log_for
from ._threads import SerialThread

#: When a hook counts as stuck, and how long an exit waits for hooks that aren't, s.
_STUCK_AFTER, _EXIT_TIMEOUT = 10.0, 30.0
#: How many failures may wait for their hooks.
_BACKLOG_MAX = 1000


class HookThread(SerialThread):
    """Runs the hooks of one failure at a time."""

    def __init__(self) -> None:
        super().__init__("quorate-hooks")
        self._backlog: set[Future[None]] = set()
        self._stuck_at = float("inf")

    def add(self, job: Any, hooks: Callable[[], object]) -> None:
        """Queue a job's hooks, unless the backlog is full."""
        warn = log_for(job).warning

        def call() -> None:
            message = "job %s: a failure hook is still running after %g s, and delays later hooks; give its calls a timeout"
            timer = threading.Timer(_STUCK_AFTER, warn, (message, job.id, _STUCK_AFTER))
            self._stuck_at = monotonic() + _STUCK_AFTER
            timer.start()
            try:
                hooks()
            finally:
                timer.cancel()
                self._stuck_at = float("inf")

        if len(self._backlog) >= _BACKLOG_MAX:
            warn("job %s: skipping its failure hooks, because those of %d jobs are waiting", job.id, _BACKLOG_MAX)
        else:
            self._backlog.add(ended := self.submit(call))
            ended.add_done_callback(self._backlog.discard)

    def flush(self, timeout: float | None = None) -> None:
        """Wait for the backlog, unless a hook is stuck."""
        deadline = monotonic() + (timeout or _EXIT_TIMEOUT)
        while left := wait(self._backlog.copy(), POLL_INTERVAL).not_done:
            if monotonic() > min(deadline, self._stuck_at):
                log.warning("no longer waiting for the failure hooks of %d jobs", len(left))
                return
