"""The worker processes of an `App`, and their supervisor."""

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
from functools import partial
from multiprocessing import connection
from types import FrameType
from typing import Any, Protocol

from ._clock import monotonic
from ._crashes import RunningJobs, report_crash
from ._handles import AsyncClaimed
from ._io import with_real_clock
from ._lifecycle import WorkerHook
from ._logs import log, log_to_terminal
from ._resolver import KnownAddresses, adopt_addresses, known_addresses
from ._signals import SignalHandler
from .errors import NotPermitted, QuorateError
from .jobs import milliseconds
from .worker import Worker, _WorkerRun

#: How often the processes are checked, s.
_POLL_INTERVAL = 0.5
#: How long a process has to requeue its jobs, or to end after its last one, s.
_EXIT_TIMEOUT = 5.0
#: How long an exiting supervisor waits for crash reports, s, and how many reports may run at once.
_REPORT_TIMEOUT, _REPORTS_MAX = 10.0, 64
#: A process that exits after this long is restarted without a backoff, s.
_STABLE_AFTER = 10.0
#: The first and the longest backoff before a restart, s.
_BACKOFF_MIN, _BACKOFF_MAX = 0.5, 30.0


class App(Protocol):
    """What the processes need of a `quorate.App`."""

    def worker(self) -> Worker:
        """Return a worker for all tasks."""

    def _outline(self) -> list[str]: ...


class Supervisor:
    """Keeps `count` worker processes running.

    Each is a new interpreter that imports the app, so that it has its own connections. If that fails, they are forked.
    """

    def __init__(self, app: App, count: int, options: Mapping[str, Any], jobs_max: int | None = None) -> None:
        if count < 1:
            raise ValueError(f"processes must be at least 1, got {count!r}")
        if jobs_max is not None and (not isinstance(jobs_max, int) or jobs_max < 1):
            raise ValueError(f"jobs_per_process must be an integer of at least 1, got {jobs_max!r}")
        self._app, self._count, self._options, self._jobs_max = app, count, options, jobs_max
        #: The position of the queue with which the next process begins.
        self._turn = 0
        self._children: list[_WorkerProcess] = []
        self._reports: list[threading.Thread] = []
        self._backoff = self._next_at = 0.0
        self._ends_at: float | None = None
        self._refusal: QuorateError | None = None
        #: The tasks and hooks that a process must find, until one has: later ones may find newer code.
        self._outline: list[str] | None = app._outline()
        #: How a new interpreter finds the app; `None` once processes are forked.
        self._pickled: bytes | None = None
        try:
            self._pickled = pickle.dumps(app)
        except TypeError as error:
            self._fork(str(error))
        # The default is `spawn` on macOS, where forking is unsafe, and `forkserver` on Linux.
        if self._pickled is not None and multiprocessing.get_start_method() != "spawn" and _lacks_a_guard():
            self._fork('importing the program would run it again; move its startup code under `if __name__ == "__main__":`')

    def run(self) -> None:
        """Supervise the processes until a signal or the end of a burst, and wait for them to exit.

        Raises `NotPermitted` when a process ends with it: another would have the same access token.
        """
        with SignalHandler(self.stop, self._give_up):
            try:
                while self._children or (self._count and self._ends_at is None):
                    self._poll()
            finally:
                for child in self._children:
                    child.kill(_EXIT_TIMEOUT)
            deadline = monotonic() + _REPORT_TIMEOUT
            for report in self._reports:
                report.join(deadline - monotonic())
        if self._refusal is not None:
            raise self._refusal

    def stop(self) -> None:
        """Have the processes finish their jobs and exit. Any thread may call it."""
        drain = self._options["drain"]
        self._ends_at = float("inf") if drain is None else monotonic() + milliseconds("drain", drain) / 1000 + _EXIT_TIMEOUT
        for child in list(self._children):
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
                self._turn = self._turn if child.next_turn is None else child.next_turn
                self._replace(child, code)

    def _start(self) -> None:
        child = _WorkerProcess(self._pickled or self._app, self._outline, self._options, self._jobs_max, self._turn)
        self._children.append(child)
        self._turn += 1
        if self._ends_at is not None:
            child.stop()  # The signal came while it started.

    def _fork(self, why: str) -> None:
        """Fork processes from now on, because they can't import the app."""
        if not hasattr(os, "fork"):
            raise RuntimeError(f"worker processes can't import the app: {why}")
        log.warning("worker processes can't import the app, so they are forked and share open connections: %s", why)
        self._pickled = None

    def _replace(self, child: _WorkerProcess, code: int) -> None:
        self._refusal = self._refusal or child.refusal
        if self._refusal is not None and self._ends_at is None:
            self.stop()
        if child.has_app and not (child.is_exiting and code >= 0):
            self._report(child, code)
        if self._ends_at is not None:
            return
        if child.ends_by is not None:
            self._backoff = 0.0
            self._start()
            return
        if child.is_spawned and not child.has_app and self._outline is not None and code >= 0:
            if self._pickled is not None:
                self._fork(child.problem or f"a process exited with code {code} during the import")
            return
        if self._options.get("burst") and child.is_exiting and code == 0:
            self._count -= 1
            return
        lived = monotonic() - child.began_at
        if child.has_finished_job:  # One job killed it, so the other jobs shouldn't wait long.
            self._backoff = 0.0
        self._backoff = min(max(self._backoff * 2, _BACKOFF_MIN), _BACKOFF_MAX) if lived < _STABLE_AFTER else 0.0
        self._next_at = monotonic() + self._backoff
        log.warning("worker process %d %s; restarting in %.1f s", child.process.pid, _described(child, code), self._backoff)
        if not child.has_app:
            self._report(child, code)

    def _report(self, child: _WorkerProcess, code: int) -> None:
        """Report a crash from a thread, so that slow servers or log handlers don't delay restarts."""
        self._reports = [it for it in self._reports if it.is_alive()]
        if len(self._reports) < _REPORTS_MAX:
            is_expected = child.is_exiting or self._ends_at is not None
            report = partial(report_crash, self._app, child.jobs.read(), _described(child, code), is_expected=is_expected)
            self._reports.append(threading.Thread(target=report, name="quorate-crash", daemon=True))
            self._reports[-1].start()


def _described(child: _WorkerProcess, code: int) -> str:
    """Say how a process has exited."""
    if code >= 0:
        return f"exited with code {code}"
    name = next((it.name for it in signal.Signals if it == -code), f"signal {-code}")
    if child.is_overdue and name == "SIGKILL":
        return "was killed, because a job blocked it beyond its run_max"
    return f"was killed by {name}" + (" (out of memory?)" if name == "SIGKILL" else "")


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
    """The supervisor's handle of a worker process."""

    def __init__(
        self, app: App | bytes, outline: list[str] | None, options: Mapping[str, Any], jobs_max: int | None, turn: int
    ) -> None:
        self.is_spawned = isinstance(app, bytes)
        #: Its messages: whether it has loaded the app, why it hasn't, and an error that ends the whole worker.
        self.has_app, self.problem = False, ""
        self.refusal: QuorateError | None = None
        #: Whether it has announced its exit, and so has reported the cause itself.
        self.is_exiting = False
        #: Whether one of its functions has outlasted its time limit.
        self.is_overdue = False
        #: Whether one of its functions has returned or raised.
        self.has_finished_job = False
        self.jobs = RunningJobs(options["concurrency"])
        #: What it has resolved. Later processes start with that, because DNS may be down by then.
        self.addresses: KnownAddresses = {}
        #: Once it has done all the jobs that it may: when it is killed, because a leaked thread can keep it from ending.
        self.ends_by: float | None = None
        #: The position of the queue that it would have served next, once it has done all the jobs that it may.
        self.next_turn: int | None = None
        context: Any = multiprocessing.get_context("spawn" if self.is_spawned else "fork")
        self._status_pipe, status_pipe = context.Pipe(duplex=False)
        arguments = app, outline, options, jobs_max, turn, status_pipe, multiprocessing.get_start_method(), known_addresses()
        self.process = context.Process(target=_work, args=(*arguments, self.jobs))
        with status_pipe:
            self.process.start()
        self.began_at = monotonic()

    def listen(self) -> None:
        """Read its messages."""
        with suppress(EOFError, OSError):
            while self._status_pipe.poll():
                setattr(self, *self._status_pipe.recv())

    def stop(self) -> None:
        """Tell it to finish its running jobs and exit."""
        self.process.terminate()

    def give_up(self) -> None:
        """Tell it to requeue its jobs and exit."""
        if self.process.exitcode is None and self.process.pid:
            os.kill(self.process.pid, signal.SIGINT)

    def kill(self, timeout: float) -> None:
        """Wait for it to exit, and kill it after the timeout."""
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


class _ChildRun(_WorkerRun):
    """A run that tells the supervisor which jobs are running, and whether its exit is intended."""

    def __init__(self, worker: Worker, jobs_max: int | None, jobs: RunningJobs, status_pipe: Any) -> None:
        super().__init__(worker, jobs_max)
        self._running_jobs, self._status_pipe = jobs, status_pipe
        self._has_finished_job = False

    def announce_exit(self, *, is_overdue: bool = False) -> None:
        """Keep the supervisor from reporting a crash."""
        with suppress(OSError):  # The parent may have died.
            self._status_pipe.send(("is_exiting", True))
            if is_overdue:
                self._status_pipe.send(("is_overdue", True))

    async def _call(self, job: AsyncClaimed) -> tuple[Any, BaseException | None] | None:
        self._running_jobs.add(job)
        try:
            outcome = await super()._call(job)
        finally:
            self._running_jobs.remove(job.token)
        if outcome is not None and not self._has_finished_job:
            self._has_finished_job = True
            with suppress(OSError):  # The parent may have died.
                self._status_pipe.send(("has_finished_job", True))
        return outcome

    def _forward_overdue(self, token: int) -> None:
        self._running_jobs.remove(token)
        self.announce_exit(is_overdue=True)
        super()._forward_overdue(token)

    async def _clean_up(self, *more: WorkerHook) -> None:
        self.announce_exit()
        await super()._clean_up(*more)


def _work(
    app: App | bytes,
    outline: list[str] | None,
    options: Mapping[str, Any],
    jobs_max: int | None,
    turn: int,
    status_pipe: Any,
    start_method: str,
    addresses: KnownAddresses,
    jobs: RunningJobs,
) -> None:
    """Run a worker process. `turn` is the position of the queue with which it begins."""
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
    queues, worker._queues = worker._queues, worker._rotated(turn)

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

    run = _ChildRun(worker, jobs_max, jobs, status_pipe)
    with _ChildSignalHandler(run.stop, run.give_up):
        try:
            asyncio.run(with_real_clock(run.work()))
        except NotPermitted as refusal:
            run.announce_exit()
            status_pipe.send(("refusal", refusal))
            sys.exit(1)
        except Exception as error:
            run.announce_exit()
            if options.get("burst"):  # Restarts could go on forever.
                status_pipe.send(("refusal", QuorateError(f"a worker process failed: {error!r:.1000}")))
            raise
    if not run.jobs_left:
        report_addresses()
        with suppress(OSError):  # The parent may have died.
            status_pipe.send(("next_turn", queues.index(worker._queues[0]) if queues else 0))
            status_pipe.send(("ends_by", monotonic() + _EXIT_TIMEOUT))
