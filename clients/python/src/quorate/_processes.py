"""Processes that do the jobs of an `App`, and the one that watches over them."""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import pickle
import signal
import sys
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from multiprocessing import connection
from types import FrameType
from typing import Any, Protocol

from ._clock import monotonic
from ._io import with_real_clock
from ._logs import log, log_to_terminal
from ._resolver import KnownAddresses, adopt_addresses, known_addresses
from ._signals import SignalHandler
from .errors import NotPermitted
from .jobs import milliseconds
from .worker import Worker, _WorkerRun

#: How often the processes are looked at, s.
_POLL_INTERVAL = 0.5
#: How long a process has to requeue its jobs, or to end after its last one, s.
_EXIT_TIMEOUT = 5.0
#: A process that lived that long didn't fail at once, s.
_STABLE_AFTER = 10.0
#: The pauses before others start in the place of those that failed at once, s: the first, and the longest.
_BACKOFF_MIN, _BACKOFF_MAX = 0.5, 30.0


class App(Protocol):
    """What the processes need of a `quorate.App`."""

    def worker(self) -> Worker:
        """Return a worker for all tasks."""

    def _outline(self) -> list[str]: ...


class Supervisor:
    """Keeps that many processes at work.

    Each is a new interpreter that imports the app, so that it has its own connections. If that fails, they are forked.
    """

    def __init__(self, app: App, count: int, options: Mapping[str, Any], jobs_max: int | None = None) -> None:
        if count < 1:
            raise ValueError("processes must be at least 1")
        if jobs_max is not None and (not isinstance(jobs_max, int) or jobs_max < 1):
            raise ValueError(f"jobs_per_process is {jobs_max!r}: it must be an integer of at least 1")
        self._app, self._count, self._options, self._jobs_max = app, count, options, jobs_max
        #: How many processes were started.
        self._started = 0
        self._children: list[_WorkerProcess] = []
        self._backoff = self._next_at = 0.0
        self._ends_at: float | None = None
        self._refusal: NotPermitted | None = None
        #: The tasks and hooks that a process must find, until one has: later ones may find newer code.
        self._outline: list[str] | None = app._outline()
        #: How a new interpreter finds the app; `None` once processes are forked.
        self._pickled: bytes | None = None
        try:
            self._pickled = pickle.dumps(app)
        except TypeError as error:
            self._fork(str(error))
        if self._pickled is not None and multiprocessing.get_start_method() == "fork" and _lacks_a_guard():
            self._fork('each would run the whole program again: put what must happen once below `if __name__ == "__main__":`')

    def run(self) -> None:
        """Watch over them until this process is told to end, and they have ended.

        Raises `NotPermitted` when a process ends with it: another would have the same access token.
        """
        with SignalHandler(self._stop, self._give_up):
            try:
                while self._children or self._ends_at is None:
                    self._poll()
            finally:
                for child in self._children:
                    child.kill(_EXIT_TIMEOUT)
        if self._refusal is not None:
            raise self._refusal

    def _stop(self) -> None:
        drain = self._options["drain"]
        self._ends_at = float("inf") if drain is None else monotonic() + milliseconds("drain", drain) / 1000 + _EXIT_TIMEOUT
        for child in self._children:
            child.stop()

    def _give_up(self) -> None:
        for child in self._children:
            child.give_up()

    def _poll(self) -> None:
        """Start what is missing, and wait a moment for something to happen."""
        now = monotonic()
        if self._ends_at is None and len(self._children) < self._count and now >= self._next_at:
            self._start()
            return
        connection.wait([child.process.sentinel for child in self._children], _POLL_INTERVAL)
        for child in list(self._children):
            if now > min(self._ends_at or now, child.ends_by or now):
                child.kill(0)
            code = child.process.exitcode
            child.listen()
            adopt_addresses(child.addresses)
            if child.has_app and child.is_spawned:
                self._outline = None
            if code is not None:
                self._children.remove(child)
                self._replace(child, code)

    def _start(self) -> None:
        child = _WorkerProcess(self._pickled or self._app, self._outline, self._options, self._jobs_max, self._started)
        self._children.append(child)
        self._started += 1
        if self._ends_at is not None:
            child.stop()  # The signal came while it started.

    def _fork(self, why: str) -> None:
        """Fork processes from now on, because they can't import the app."""
        if not hasattr(os, "fork"):
            raise RuntimeError(f"worker processes can't import the app: {why}")
        log.warning("processes can't import the app, so they are forked, and share the connections that are open now: %s", why)
        self._pickled = None

    def _replace(self, child: _WorkerProcess, code: int) -> None:
        self._refusal = self._refusal or child.refusal
        if self._refusal is not None and self._ends_at is None:
            self._stop()
        if self._ends_at is not None:
            return
        if child.ends_by is not None:
            self._backoff = 0.0
            self._start()
            return
        if child.is_spawned and not child.has_app and self._outline is not None and code >= 0:
            if self._pickled is not None:
                self._fork(child.problem or f"one has ended with exit code {code} while it read the program")
            return
        lived = monotonic() - child.began_at
        self._backoff = min(max(self._backoff * 2, _BACKOFF_MIN), _BACKOFF_MAX) if lived < _STABLE_AFTER else 0.0
        self._next_at = monotonic() + self._backoff
        how = signal.Signals(-code).name if code < 0 else f"exit code {code}"
        # A process that has loaded the app logs its own errors.
        (log.warning if child.has_app else log.error)(
            "process %d ended (%s), another starts in %.1f s", child.process.pid, how, self._backoff
        )


def _lacks_a_guard() -> bool:
    """Whether a new interpreter would read a main program that never asks if it is `__main__`."""
    main = sys.modules["__main__"]
    name = getattr(getattr(main, "__spec__", None), "name", "")
    if not hasattr(main, "__file__") or name.rpartition(".")[2] == "__main__":
        return False  # `multiprocessing` doesn't read these.
    frame = sys._current_frames().get(threading.main_thread().ident or 0)
    while frame is not None and not (frame.f_globals is vars(main) and frame.f_code.co_name == "<module>"):
        frame = frame.f_back
    return frame is not None and "__main__" not in frame.f_code.co_consts


class _WorkerProcess:
    """A process that works."""

    def __init__(
        self, app: App | bytes, outline: list[str] | None, options: Mapping[str, Any], jobs_max: int | None, number: int
    ) -> None:
        self.is_spawned = isinstance(app, bytes)
        #: What it has said: whether it has found the app, why it hasn't, and the refusal that it has ended with.
        self.has_app, self.problem = False, ""
        self.refusal: NotPermitted | None = None
        #: What it has resolved. Later processes start with that, because DNS may be down by then.
        self.addresses: KnownAddresses = {}
        #: Once it has done all the jobs that it may: when it is killed, because a leaked thread can keep it from ending.
        self.ends_by: float | None = None
        context: Any = multiprocessing.get_context("spawn" if self.is_spawned else "fork")
        self._status_pipe, status_pipe = context.Pipe(duplex=False)
        arguments = app, outline, options, jobs_max, number, status_pipe, multiprocessing.get_start_method(), known_addresses()
        self.process = context.Process(target=_work, args=arguments)
        with status_pipe:
            self.process.start()
        self.began_at = monotonic()

    def listen(self) -> None:
        """Take note of what it has said."""
        with suppress(EOFError, OSError):
            while self._status_pipe.poll():
                setattr(self, *self._status_pipe.recv())

    def stop(self) -> None:
        """Have it claim no more, and end once its jobs have ended."""
        self.process.terminate()

    def give_up(self) -> None:
        """Have it requeue its jobs and end."""
        if self.process.exitcode is None and self.process.pid:
            os.kill(self.process.pid, signal.SIGINT)

    def kill(self, timeout: float) -> None:
        """Wait that long for its end, then force it."""
        self.process.join(timeout)
        if self.process.exitcode is None:
            self.process.kill()
            self.process.join()


class _ChildSignalHandler(SignalHandler):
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


def _work(
    app: App | bytes,
    outline: list[str] | None,
    options: Mapping[str, Any],
    jobs_max: int | None,
    number: int,
    status_pipe: Any,
    start_method: str,
    addresses: KnownAddresses,
) -> None:
    """Work in a process of its own, which `number` others came before."""
    if hasattr(os, "setpgrp"):
        os.setpgrp()
    # The pools of tasks start their processes as they would in the parent.
    multiprocessing.set_start_method(start_method, force=True)
    adopt_addresses(addresses)
    try:
        found: App = pickle.loads(app) if isinstance(app, bytes) else app
        worker = found.worker(**options)
        if missing := set(outline or ()) - set(found._outline()):
            raise LookupError(f"importing the app doesn't define {', '.join(sorted(missing))}")
    except Exception as error:
        if outline is None or not isinstance(app, bytes):
            raise
        status_pipe.send(("problem", f"{type(error).__name__}: {error}"[:1000]))
        sys.exit(1)
    status_pipe.send(("has_app", True))
    log_to_terminal()
    worker._owns_process = worker._is_replaced = True
    worker._is_forked = not isinstance(app, bytes)
    # If all processes began with the same queue, those that do a single job would never get to the others.
    worker._turn(number)

    def report_addresses() -> None:
        nonlocal addresses
        if (known := known_addresses()) != addresses:
            addresses = known
            with suppress(OSError):  # The parent may have died.
                status_pipe.send(("addresses", known))

    def watch() -> None:
        parent, parent_id = multiprocessing.parent_process(), os.getppid()
        while parent is not None and parent.is_alive() and os.getppid() == parent_id:
            time.sleep(1)
            report_addresses()
        os.kill(os.getpid(), signal.SIGTERM)

    threading.Thread(target=watch, name="quorate-watch", daemon=True).start()

    run = _WorkerRun(worker, jobs_max)
    with _ChildSignalHandler(run.stop, run.give_up):
        try:
            asyncio.run(with_real_clock(run.work()))
        except NotPermitted as refusal:
            status_pipe.send(("refusal", refusal))
            sys.exit(1)
    if not run.jobs_left:
        report_addresses()
        with suppress(OSError):  # The parent may have died.
            status_pipe.send(("ends_by", monotonic() + _EXIT_TIMEOUT))
