"""Saves the pending values of workflows whose next request doesn't come in time.

It uses threads, because a function may block its own thread or event loop. A step only adds and removes one entry of a dict.
"""

import functools
import os
import queue
import sys
import threading
import time
from collections.abc import Callable

from ._clock import monotonic

#: How long a value may be pending, s. A busy event loop needs several passes of some 20 ms to reach the next request.
DELAY = 0.1


class SaveTimer:
    """Calls each function `DELAY` after its `start`, unless it is cancelled."""

    def __init__(self) -> None:
        self._deadlines: dict[Callable[[], None], float] = {}
        self._has_started = threading.Event()
        self._due: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
        self._idle_threads = threading.Semaphore(0)
        threading.Thread(target=self._watch, name="quorate-save-timer", daemon=True).start()

    def start(self, save: Callable[[], None]) -> None:
        """Schedule a function, which must not raise."""
        self._deadlines[save] = monotonic() + DELAY
        if not self._has_started.is_set():
            self._has_started.set()

    def cancel(self, save: Callable[[], None]) -> None:
        """Remove a function. It may be running already."""
        self._deadlines.pop(save, None)

    def _watch(self) -> None:
        while self._has_started.wait():
            self._has_started.clear()
            pause = DELAY
            while pause:
                time.sleep(pause)
                pause = self._hand_over_due()

    def _hand_over_due(self) -> float:
        """Start the due functions. Returns the time until the next deadline, or 0 if there is none."""
        for save, deadline in self._deadlines.copy().items():
            if (left := deadline - monotonic()) > 0:
                return left
            if self._deadlines.pop(save, None) is not None:
                self._due.put(save)
                if not self._idle_threads.acquire(blocking=False):
                    threading.Thread(target=self._work, name="quorate-save", daemon=True).start()
        return 0

    def _work(self) -> None:
        while True:
            self._due.get()()
            self._idle_threads.release()


def save_timer() -> SaveTimer | None:
    """Return this process's timer. There is none under gevent, where a function that computes would stop it."""
    monkey = sys.modules.get("gevent.monkey")
    return None if monkey is not None and monkey.is_anything_patched() else _timer_of(os.getpid())


@functools.cache
def _timer_of(_process: int) -> SaveTimer:
    return SaveTimer()
