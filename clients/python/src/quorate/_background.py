"""Calls that may hang outside the process, such as a DNS look-up or the read of a file on a network mount.

The heartbeat process runs this file, too: it imports nothing of the package but `_clock`.
"""

import _thread
import os
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from types import ModuleType
from typing import Any

from ._clock import monotonic

#: How often a caller checks whether the function has ended, s. Polling works alike in threads, greenlets and event loops.
POLL_INTERVAL = 0.002


class BackgroundCall:
    """Runs a function in a thread of its own, one call at a time. The thread doesn't delay the program's exit."""

    def __init__(self, function: Callable[[], object]) -> None:
        self._function = function
        #: When the running call began, by process: a forked child doesn't have its parent's threads.
        self._begun: dict[int, float] = {}

    def start(self, *, is_awaited: bool = False) -> None:
        """Call the function unless it is running. While the interpreter ends, only an awaited call is made, in this thread."""
        process, now = os.getpid(), monotonic()
        if not sys.is_finalizing():
            if self._begun.setdefault(process, now) is not now:
                return
            with suppress(RuntimeError):
                unpatched(_thread, "start_new_thread")(self._run, ())
                return
        self._begun.pop(process, None)
        if is_awaited:
            self._function()

    def is_running(self, younger_than: float = float("inf")) -> bool:
        """Return whether a call is running that began less than that many seconds ago."""
        begun = self._begun.get(os.getpid())
        return begun is not None and monotonic() - begun < younger_than

    def wait(self, timeout: float) -> None:
        """Block until the call has ended or is that many seconds old. So a call that hangs delays callers only once."""
        while self.is_running(timeout):
            time.sleep(POLL_INTERVAL)

    def _run(self) -> None:
        try:
            self._function()
        finally:
            self._begun.pop(os.getpid(), None)


def unpatched(module: ModuleType, name: str) -> Any:
    """Return a function without gevent's patch, because a greenlet that hangs in a system call stops all others."""
    monkey = sys.modules.get("gevent.monkey")
    return getattr(module, name) if monkey is None else monkey.get_original(module.__name__, name)
