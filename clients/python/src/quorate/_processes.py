"""Processes that do the jobs of an `App`, and the one that watches over them."""

from __future__ import annotations

import asyncio
import logging
import multiprocessing
import os
import signal
import sys
import threading
import time
from collections import deque
from collections.abc import Iterator, Mapping
from contextlib import suppress
from multiprocessing import connection
from types import FrameType
from typing import TYPE_CHECKING, Any

from ._logs import log_to_terminal
from ._signals import Signals
from .errors import NotPermitted, QuorateError
from .jobs import milliseconds

if TYPE_CHECKING:
    from .app import App

log = logging.getLogger("quorate")

#: How often functions are looked at that may run too long, and how much longer than `run_max` they may take, s.
_LOOKS_EVERY, _GRACE = 0.5, 1.0
#: How long a process has to give back its jobs, s.
_ENDS_WITHIN = 5.0
#: A process that lived that long didn't fail at once, s.
_STANDS_AFTER = 10.0
#: The pauses before others start in the place of those that failed at once, s: the first, and the longest.
_PAUSE, _PAUSE_MAX = 0.5, 30.0


class Processes:
    """Keeps that many processes at work."""

    def __init__(self, app: App, count: int, options: Mapping[str, Any]) -> None:
        if count < 1:
            raise ValueError("processes must be at least 1")
        self._app, self._count, self._options = app, count, options
        self._children: list[_Child] = []
        self._pause = self._next_at = 0.0
        self._ends_at: float | None = None
        self._refusal: NotPermitted | None = None

    def run(self) -> None:
        """Watch over them until this process is told to end, and they have ended.

        Raises `NotPermitted` when a process ends with it: another would have the same access token.
        """
        with Signals(self._stop, self._give_up):
            try:
                while self._children or self._ends_at is None:
                    self._look()
            finally:
                for child in self._children:
                    child.kill(_ENDS_WITHIN)
        if self._refusal is not None:
            raise self._refusal

    def _stop(self) -> None:
        drain = self._options["drain"]
        self._ends_at = float("inf") if drain is None else time.monotonic() + milliseconds("drain", drain) / 1000 + _ENDS_WITHIN
        for child in self._children:
            child.stop()

    def _give_up(self) -> None:
        for child in self._children:
            child.give_up()

    def _look(self) -> None:
        """Start what is missing, and wait a moment for something to happen."""
        now = time.monotonic()
        if self._ends_at is None and len(self._children) < self._count and now >= self._next_at:
            self._children.append(_Child(self._app, self._options))
            if self._ends_at is not None:
                self._children[-1].stop()  # The signal came while it started.
            return
        connection.wait([child.process.sentinel for child in self._children], _LOOKS_EVERY)
        for child in list(self._children):
            if child.is_overdue:
                log.warning("process %d ends with a function that has exceeded its run_max", child.process.pid)
                child.give_up()
                child.kill(_ENDS_WITHIN)
            elif now > (self._ends_at or now):
                child.kill(0)
            if child.process.exitcode is not None:
                self._children.remove(child)
                self._replace(child, child.process.exitcode)

    def _replace(self, child: _Child, code: int) -> None:
        self._refusal = self._refusal or child.refusal()
        if self._refusal is not None and self._ends_at is None:
            self._stop()
        if self._ends_at is not None:
            return
        lived = time.monotonic() - child.began_at
        self._pause = min(max(self._pause * 2, _PAUSE), _PAUSE_MAX) if lived < _STANDS_AFTER else 0.0
        self._next_at = time.monotonic() + self._pause
        how = signal.Signals(-code).name if code < 0 else f"exit code {code}"
        log.warning("process %d ended (%s), another starts in %.1f s", child.process.pid, how, self._pause)


class _Child:
    """A process that works."""

    def __init__(self, app: App, options: Mapping[str, Any]) -> None:
        context = multiprocessing.get_context()
        # For each function that runs, when it must have ended by the monotonic clock; 0 for none.
        self._limits = context.RawArray("d", options["concurrency"])
        self._refusals, refusals = context.Pipe(duplex=False)
        self.process = context.Process(target=_work, args=(app, options, self._limits, refusals))
        with refusals:
            self.process.start()
        self.began_at = time.monotonic()

    def refusal(self) -> NotPermitted | None:
        """Return the refusal that the process has ended with, if any. Call it once."""
        with self._refusals, suppress(EOFError, OSError):
            return self._refusals.recv() if self._refusals.poll() else None
        return None

    @property
    def is_overdue(self) -> bool:
        """Whether a function has exceeded its `run_max`."""
        return any(0 < limit < time.monotonic() for limit in self._limits)

    def stop(self) -> None:
        """Have it claim no more, and end once its jobs have ended."""
        self.process.terminate()

    def give_up(self) -> None:
        """Have it give back its jobs and end."""
        if self.process.exitcode is None and self.process.pid:
            os.kill(self.process.pid, signal.SIGINT)

    def kill(self, within: float) -> None:
        """Wait that long for its end, then force it."""
        self.process.join(within)
        if self.process.exitcode is None:
            self.process.kill()
            self.process.join()


class _Orders(Signals):
    """What a child does when it is told to end.

    SIGTERM may come twice, for a service manager sends it to each process and the parent passes it on. Only the parent sends
    SIGINT: a terminal's Ctrl-C doesn't reach the child's process group.
    """

    def _handle(self, number: int, _: FrameType | None) -> None:
        if number == signal.SIGTERM:
            self._stop()
        else:
            self._give_up()
            raise SystemExit(1)


def _work(app: App, options: Mapping[str, Any], limits: Any, refusals: Any) -> None:
    """Work in a process of its own."""
    if hasattr(os, "setpgrp"):
        os.setpgrp()
    log_to_terminal()
    running: dict[int, tuple[Any, float]] = {}
    free = deque(range(len(limits)))

    @app.around
    def limited(job: Any) -> Iterator[None]:
        place, now = free.popleft(), time.monotonic()
        run_max = milliseconds("run_max", app._tasks[job.type]._options.get("run_max", 0)) / 1000
        limits[place], running[place] = now + run_max + _GRACE if run_max else 0, (job, now)
        try:
            yield
        finally:
            del running[place]
            limits[place] = 0
            free.append(place)

    def watch() -> None:
        parent, parent_id = multiprocessing.parent_process(), os.getppid()
        while parent is not None and parent.is_alive() and os.getppid() == parent_id:
            time.sleep(1)
            for place, (job, began_at) in list(running.items()):
                if job.lost and not limits[place]:
                    # Its own `run_max` may be the reason, which only the servers know.
                    with suppress(QuorateError):
                        known = app.client.get(job.id)
                        run_max = known.raw.get("run_max_ms") if known else None
                        limits[place] = began_at + run_max / 1000 + _GRACE if run_max else float("inf")
        os.kill(os.getpid(), signal.SIGTERM)

    threading.Thread(target=watch, name="quorate-watch", daemon=True).start()
    worker = app.worker(**options)

    def give_up() -> None:
        for run in list(worker._runs):
            run.give_up()

    with _Orders(worker.stop, give_up):
        try:
            asyncio.run(worker.work())
        except NotPermitted as refusal:
            refusals.send(refusal)
            sys.exit(1)
