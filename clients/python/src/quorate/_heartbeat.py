"""The heartbeat process extends leases, so that a CPU-bound function keeps its job while it holds the GIL.

Its client sends it commands as lines of JSON, and gets events such as lost leases. It also does what a worker can't while it
is blocked or dead: it requeues jobs that haven't begun (see `_shared_memory`), and watches time limits. It runs from the
sources that `_leases` names, without the rest of the package.

The lease of a cancelled job is extended until its `end` or `drop`, because the jobs that follow it wait for its function.

    in:   {"access": {"servers": ["http://…"], …}, "node_id": "w1", "parent": 4711, "shared": 5}    first; see `main`
          {"addresses": {"name": […], …}}      what the client has resolved; also in the first line
          {"hold": [["job", 17, 30.0, 5.2, …], …]}    the first fields of `_Lease`
          {"drop": [17, …]}    {"progress": [17, {"any": "JSON"}]}
          {"saves": 17}                        the job saves steps or checkpoints
          {"end": ["job", 17, {…}]}            with the `error` of a failed attempt, or the fields of a release
          {"output": ["job", 17, "text", 0]}   what the job has printed, after that many bytes
          {"flush": true}                      comes back as the echo 0 once the output of ended jobs is sent
          {"workers": 1}                       how many workers run; comes back as the echo -1 once a heartbeat waits
          {"may_kill": true}                   the process only works on jobs, and ends when one blocks it beyond its limit
    out:  {"lost": 17, "why": "lost", "at_limit": false}    why: lost, cancel_requested or expired
          {"overdue": 17}                      the function still runs after the job's time limit
          {"refused": {"error": "…", …}}       a server's response, each time that it refuses the access token
"""

import json
import os
import queue
import select
import signal
import sys
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import IO, Any

from ._background import POLL_INTERVAL, BackgroundCall
from ._clock import monotonic
from ._heartbeat_connection import ConnectionSettings, HeartbeatConnection
from ._output_sender import OutputSender
from ._pins import TrustStore
from ._resolver import Resolver, adopt_addresses
from ._shared_memory import MARGIN, SharedRunStates
from ._token import AccessToken

#: A lease is extended when this part of it has passed.
_RENEW_FRACTION = 1 / 3
#: A job that is held for longer than this is worth a call that waits for its cancellation, s.
_LONG_POLL_AFTER = 0.05
#: How long such a call waits, as a part of the shortest lease, and at most, s. Each of them extends the leases.
_WAIT_FRACTION, _WAIT_MAX = 1 / 4, 20.0
#: The pause after a server has refused such a call, s. Ordinary heartbeats extend the leases meanwhile.
_REFUSED_POLL_DELAY = 60.0
#: The pause after an idle worker's heartbeat has failed, and between two searches for the program `queue`, s.
_IDLE_RETRY_DELAY, _GOSSIP_RETRY_DELAY = 0.5, 10.0
#: The most leases of one request.
_ITEMS_MAX = 1000
#: Refusals repeat, so they are dropped while this many events wait for the client.
_REFUSALS_MAX = 1000
#: How long a dead worker's last heartbeat has to reach a server once it is sent, s. If it doesn't, the leases just expire.
_LAST_HEARTBEAT_DELAY = 0.2

#: How often the shared memory is read, and how often the claim of a blocked worker is repeated, s.
_POLL_INTERVAL, _RETRY_INTERVAL = 0.1, 0.3
#: How long after its deadline a claim can still be granted jobs, s.
_CLAIM_LIFETIME = 60.0
#: How much longer than its time limit a function may run, and how long its worker then has to free the slot, s.
_GRACE, _FREE_SLOT_TIMEOUT = 1.0, 3.0
#: How many jobs are requeued at a time: the servers write what comes together in one step.
_REQUEST_THREADS_MAX = 16
#: With more running jobs than this, the servers notice a worker's death sooner than its attempts are reported one by one.
_REPORTS_MAX = 64
#: How long the servers get to notice it, s.
_DETECTION_TIMEOUT = 1.5
#: How long a job's end is sent again while no server responds, and how long after the last response once the worker is gone, s.
_RETRY_TIMEOUT, _SHUTDOWN_TIMEOUT = 30.0, 5.0
#: How long a message may take before the worker is killed without it: nobody may read stderr, s.
_STDERR_TIMEOUT = 1.0

_DIED = "the worker's process ended before the job did: it was killed, crashed, or ran out of memory"
_KILLED = "the worker's process was killed, because another job exceeded its time limit and blocked it"
_GONE = "the worker's process ended"
#: The reason for the release of a job that waited too long for a slot.
BUSY = "the worker was busy"
#: The status of a cancelled job in the response to a heartbeat.
CANCELLED = "cancel_requested"

#: A time that doesn't come.
_NEVER = float("inf")

Message = dict[str, Any]


@dataclass(slots=True)
class _Lease:
    """A job that is held. Times are those of the monotonic clock."""

    job: str
    token: int
    seconds: float
    since: float
    #: Its slot in the shared memory; `None` if no worker has claimed it.
    slot: int | None = None
    #: It is requeued unless it has begun by then. The time limit of its task counts from then on.
    begins_by: float = _NEVER
    #: The time limit of its task, s, which counts if the job has none; 0 for none.
    task_limit: float = 0
    #: Whether it must never run twice.
    runs_once: bool = False
    #: When its time limit is reached, as far as is known.
    limit_at: float = _NEVER
    #: When it ends by this machine's clock, and when it is extended next.
    ends_at: float = 0
    due_at: float = 0
    #: When the worker was notified that the function is overdue.
    notified_at: float = _NEVER
    progress: Any = None
    has_progress: bool = False
    #: Whether its attempt may have saved a step or a checkpoint.
    saves: bool = False

    def postpone_heartbeat(self, sent_at: float) -> None:
        """Note that a call extends it, so that no heartbeat is due for a while, unless progress waits for one."""
        if not self.has_progress:
            self.due_at = sent_at + self.seconds * _RENEW_FRACTION


class Heartbeater:
    """Extends leases at whichever server responds, and learns at once which are lost."""

    def __init__(
        self, access: ConnectionSettings, node_id: str, events: IO[bytes], shared: SharedRunStates, parent: int
    ) -> None:
        self._access, self._node_id, self._events, self._shared, self._parent = access, node_id, events, shared, parent
        self._beats, self._long_polls, self._requests = (
            HeartbeatConnection(access),
            HeartbeatConnection(access),
            _RequestPool(access),
        )
        self._may_kill = self._has_killed = False
        #: Whether a heartbeat waits even without jobs, and whether such a call has ever ended.
        self._expects_jobs = self._has_polled = False
        #: Losses that the servers reported before the worker named the job.
        self._early_losses: deque[tuple[int, str]] = deque(maxlen=_ITEMS_MAX)
        self._gives_up_at = _NEVER
        #: Events that wait for the pipe. Apart from refusals, each is for a job or a command of the client.
        self._unwritten: queue.SimpleQueue[Message] = queue.SimpleQueue()
        self._gossip: Any = None
        # The program may be on a hung mount.
        self._gossip_start = BackgroundCall(self._start_gossip)
        self._leases: dict[int, _Lease] = {}
        #: Jobs that were lost while their functions ran.
        self._lost: dict[int, _Lease] = {}
        #: Cancelled jobs whose functions may still run. A waiting heartbeat omits them, or it would return at once.
        self._cancelled: dict[int, _Lease] = {}
        self._commands: deque[Message | None] = deque()
        self._is_beating = False
        #: The time of the last heartbeat during the current long poll.
        self._beaten_at = -_NEVER
        self._output = OutputSender(access, lambda token: token in self._leases or token in self._lost)
        #: Guards all of these, and signals changes.
        self._changed = threading.Condition()
        for loop in (self._long_poll_loop, self._monitor_loop, self._write_events):
            threading.Thread(target=loop, daemon=True).start()

    def submit(self, command: Message | None) -> None:
        """Queue a command for `run`; `None` ends it. Any thread may call this."""
        if command and "addresses" in command:
            adopt_addresses(command.pop("addresses"))
            if not command:
                return
        # Output must not pile up behind a slow heartbeat.
        if command and "output" in command:
            self._output.write(*command.pop("output"))
            if not command:
                return
        if command:
            self._output.end([*command.get("drop", ()), *command.get("end", ())[1:2]])
            if "flush" in command:
                self._requests.add(self._flush_output)
        with self._changed:
            self._commands.append(command)
            self._changed.notify_all()

    def _flush_output(self, _: HeartbeatConnection) -> None:
        self._output.flush()
        self._emit({"echo": 0})

    def run(self) -> None:
        """Execute commands, and extend leases in time, until the commands end. Then requeue what was held."""
        while True:
            with self._changed:
                while not self._commands and (due := min((it.due_at for it in self._renewed()), default=_NEVER)) > (
                    now := monotonic()
                ):
                    self._changed.wait(min(due - now, 3600))
                command = self._commands.popleft() if self._commands else {}
            if command is None:
                return self._end_all()
            if command:
                self._apply(command)
            else:
                self._beat()

    def _renewed(self) -> list[_Lease]:
        return [*self._leases.values(), *self._cancelled.values()]

    def _apply(self, command: Message) -> None:
        now = monotonic()
        with self._changed:
            self._may_kill = command.get("may_kill", self._may_kill)
            self._expects_jobs = bool(command.get("workers", self._expects_jobs))
            for fields in command.get("hold", ()):
                lease = _Lease(*fields)
                lease.ends_at, lease.due_at = lease.since + lease.seconds, lease.since + lease.seconds * _RENEW_FRACTION
                if self._expects_jobs:
                    # A job is `running` from its first heartbeat. A busy worker sends such an early one only rarely.
                    next_at = self._beaten_at + lease.seconds * _WAIT_FRACTION
                    lease.due_at = min(lease.due_at, max(lease.since + _LONG_POLL_AFTER, next_at))
                self._leases[lease.token] = lease
            if self._early_losses and "hold" in command:
                self._lose([it for it in self._early_losses if it[0] in self._leases])
            for token in command.get("drop", ()):
                self._leases.pop(token, None)
                self._cancelled.pop(token, None)
            if command.get("saves") in self._leases:
                self._leases[command["saves"]].saves = True
            if "progress" in command:
                token, progress = command["progress"]
                if (held := self._leases.get(token)) is not None:
                    held.progress, held.has_progress, held.due_at = progress, True, now
            self._changed.notify_all()
        if command.get("workers"):
            self._requests.add(self._confirm_long_poll)
        if "end" in command:
            self._end(*command["end"])

    def _confirm_long_poll(self, _: HeartbeatConnection) -> None:
        _wait_until(lambda: self._has_polled or not self._expects_jobs or self._long_polls.sent_at < _NEVER)
        self._emit({"echo": -1})

    def _beat(self) -> None:
        """Extend what is due, and what soon will be."""
        now = monotonic()
        with self._changed:
            due = [it for it in self._renewed() if it.due_at - now < it.seconds * _RENEW_FRACTION / 2][:_ITEMS_MAX]
            self._is_beating, self._beaten_at = True, now
        self._extend(self._beats, due, {})
        with self._changed:
            self._is_beating = False
            self._changed.notify_all()

    def _end_all(self) -> None:
        """Requeue what a worker held that is gone. Only the attempts of jobs that have begun count."""
        with self._changed:
            held, self._leases, self._lost = list(self._leases.values()), {}, {}
            cancelled = list(self._cancelled.values())
            self._gives_up_at = monotonic() + _SHUTDOWN_TIMEOUT
        self._requests.add(lambda _: self._output.flush(ends_all=True))
        for lease in cancelled:
            self._end(lease.job, lease.token, {"reason": _GONE})
        self._take_over_claims(0, _NEVER, _GONE)
        has_saves = False
        interrupted = []
        for lease in sorted(held, key=self._is_running):
            if self._is_waiting(lease):
                self._end(lease.job, lease.token, {"reason": _GONE, "unstarted": True})
            elif self._has_killed and lease.slot is not None and not lease.runs_once:
                self._end(lease.job, lease.token, {"reason": _KILLED})
            elif lease.saves:
                has_saves = True
            else:
                interrupted.append(lease)

        if len(interrupted) > _REPORTS_MAX:
            self._hang_up()
            time.sleep(_DETECTION_TIMEOUT)
            self._gives_up_at = monotonic() + _SHUTDOWN_TIMEOUT
            # The servers end no leases if many workers disappear together.
            interrupted, has_saves = self._still_held(interrupted), False
        # A job that may have ended the process goes last, or the next worker could get it while others still count as held.
        for lease in interrupted:
            self._end(lease.job, lease.token, {"error": _KILLED if self._has_killed else _DIED, "interrupted": True})
        self._requests.wait()
        if has_saves:
            # A reported failure always counts, but a lost attempt that has advanced doesn't.
            self._hang_up()

    def _hang_up(self) -> None:
        """Cut a waiting heartbeat. The servers then end all remaining leases in one step, unless another request follows."""
        self._requests.wait()
        with self._changed:
            self._expects_jobs = True
            self._changed.notify_all()
        _wait_until(lambda: self._long_polls.sent_at + _LAST_HEARTBEAT_DELAY < monotonic())
        self._long_polls.hang_up()

    def _still_held(self, leases: list[_Lease]) -> list[_Lease]:
        lost: set[int] = set()
        for at in range(0, len(leases), _ITEMS_MAX):
            items = [{"work_id": it.job, "token": it.token} for it in leases[at : at + _ITEMS_MAX]]
            response = self._call_with_retries("/work/heartbeat", {"items": items}, self._beats)
            lost.update(it["token"] for it in response.get("items", ()) if it["status"] == "lost")
        return [it for it in leases if it.token not in lost]

    def _end(self, job: str, token: int, end: Message) -> None:
        """Have a job requeued: as a failed attempt if `end` has an `error`, else by a release."""
        with self._changed:
            self._leases.pop(token, None)
            self._cancelled.pop(token, None)
        body: Message = {"work_id": job, "token": token}

        def send(connection: HeartbeatConnection) -> None:
            if "interrupted" in end:  # With a delay, the servers wouldn't count it as lost, and wouldn't isolate its job.
                self._call_with_retries("/work/fail", body | end, connection)
            elif "error" in end:
                self._call_with_retries("/work/fail", body | end | {"retry_in_ms": 0}, connection)
            else:
                self._call_with_retries("/work/release", body | end, connection)

        self._requests.add(send)

    def _call_with_retries(self, path: str, body: Message, connection: HeartbeatConnection) -> Message:
        """Make a call until a server responds or the time is up. Returns the response; empty if there is none."""
        until = monotonic() + _RETRY_TIMEOUT
        while monotonic() < min(until, self._gives_up_at):
            if (response := connection.call(path, body)) is not None:
                self._gives_up_at = max(self._gives_up_at, monotonic() + _SHUTDOWN_TIMEOUT)
                return response[1]
            time.sleep(_RETRY_INTERVAL)
        return {}

    def _is_waiting(self, lease: _Lease) -> bool:
        return lease.slot is not None and self._shared.run_states[lease.slot] == lease.token

    def _is_running(self, lease: _Lease) -> bool:
        return lease.slot is not None and self._shared.run_states[lease.slot] == -lease.token

    def _monitor_loop(self) -> None:
        """Requeue the jobs that wait too long, and watch the functions that run too long."""
        repeated_at = gossip_at = 0.0
        while self._gives_up_at == _NEVER:
            time.sleep(_POLL_INTERVAL)
            now = monotonic() - MARGIN
            with self._changed:
                late = [it for it in self._renewed() if it.begins_by < now and self._is_waiting(it)]
                for lease in late:
                    self._end(lease.job, lease.token, {"reason": BUSY, "unstarted": True})
                self._lost = {token: it for token, it in self._lost.items() if self._is_running(it)}
                limited = [it for it in self._leases.values() if it.task_limit and it.begins_by + it.task_limit < now]
                lost = list(self._lost.values())
                if self._gossip is None and now > gossip_at and self._long_leases():
                    gossip_at = now + _GOSSIP_RETRY_DELAY
                    self._gossip_start.start()
            for lease in [*limited, *lost]:
                if lease.task_limit and lease.limit_at == _NEVER and self._is_running(lease):
                    self._apply_task_limit(lease)
            for lease in lost:
                self._watch_overdue(lease, now)
            if (
                now > repeated_at + _RETRY_INTERVAL
                and self._requests.is_idle
                and self._take_over_claims(now - _CLAIM_LIFETIME, now, BUSY)
            ):
                repeated_at = now

    def _take_over_claims(self, since: float, until: float, reason: str) -> bool:
        """Requeue the jobs of claims whose deadlines lie between these times. Returns whether there is such a claim."""

        def take_over(request: bytes, connection: HeartbeatConnection) -> None:
            # The same `request_id` gets the same jobs.
            for job in self._call_with_retries("/work/claim_batch", json.loads(request), connection).get("items", ()):
                if not job.get("lost"):
                    self._end(job["work_id"], job["token"], {"reason": reason, "unstarted": True})

        requests = [request for claim in self._shared.claims if (request := claim.abandoned(since, until))]
        for request in requests:
            self._requests.add(partial(take_over, request))
        return bool(requests)

    def _apply_task_limit(self, lease: _Lease) -> None:
        """Give a job without a time limit that of its task, which the servers don't know. Fail the job if it is still held."""
        lease.limit_at = lease.begins_by + lease.task_limit
        if self._lose([(lease.token, "lost")]):
            error = f"the time limit of {lease.task_limit:g} s (`run_max` of its task) was reached"
            body = {"work_id": lease.job, "token": lease.token, "error": error}
            self._requests.add(partial(self._call_with_retries, "/work/fail", body))

    def _watch_overdue(self, lease: _Lease, now: float) -> None:
        """Notify the worker of a function that outlasts its time limit, and end a worker that doesn't react."""
        if lease.notified_at == _NEVER and now > lease.limit_at + _GRACE:
            lease.notified_at = now
            self._emit({"overdue": lease.token})
        elif now > lease.notified_at + _FREE_SLOT_TIMEOUT and self._is_running(lease):
            lease.slot = None
            then = f"killing process {self._parent}" if self._may_kill else "no other job runs until it returns"
            _print(f"quorate: ERROR: job {lease.job} exceeded its run_max and blocks its worker; {then}\n")
            if self._may_kill and self._gives_up_at == _NEVER:
                self._has_killed = True
                with suppress(OSError):
                    os.kill(self._parent, getattr(signal, "SIGKILL", signal.SIGTERM))

    def _lose(self, lost: list[tuple[int, str]]) -> bool:
        """Notify the worker of jobs that are no longer its own, each with the reason. Returns whether any was held."""
        events: list[Message] = []
        with self._changed:
            for token, why in lost:
                if (lease := self._leases.pop(token, None)) is not None:
                    self._lost[token] = lease
                    if why == CANCELLED:
                        self._cancelled[token], lease.has_progress = lease, False
                    events.append({"lost": token, "why": why, "at_limit": monotonic() >= lease.limit_at})
        self._emit(*events)
        return bool(events)

    def _emit(self, *events: Message) -> None:
        for event in events:
            self._unwritten.put(event)

    def _write_events(self) -> None:
        """Write the events in this thread: a client that computes doesn't read them, and a full pipe blocks."""
        while True:
            event = self._unwritten.get()
            # The client may have ended just now.
            with suppress(BrokenPipeError):
                self._events.write(json.dumps(event).encode() + b"\n")
                self._events.flush()

    def _start_gossip(self) -> None:
        self._gossip = self._gossip or _gossip(self._access, self._node_id)

    def _long_leases(self) -> list[_Lease]:
        before = monotonic() - _LONG_POLL_AFTER
        return [it for it in self._leases.values() if it.since <= before][:_ITEMS_MAX]

    def _long_poll_loop(self) -> None:
        """While a worker runs or a job isn't short, have a call wait at a server: it says at once which jobs are lost.

        The open connection also tells the servers that the worker lives. It covers jobs that are claimed later, too.
        """
        while True:
            with self._changed:
                while not self._expects_jobs and (self._is_beating or not self._long_leases()):
                    self._changed.wait(_LONG_POLL_AFTER if self._leases else None)
                held, begun = [] if self._is_beating else self._long_leases(), monotonic()
                for lease in held:
                    lease.postpone_heartbeat(begun)
            waits = min([_WAIT_MAX, *(lease.seconds * _WAIT_FRACTION for lease in held)])
            may_wait = self._extend(self._long_polls, held, {"wait_ms": round(waits * 1000)}, waits)
            with self._changed:
                self._has_polled, self._beaten_at = True, -_NEVER
                self._changed.notify_all()
                # A server that stops responds at once.
                self._changed.wait_for(lambda: self._leases, begun + _IDLE_RETRY_DELAY - monotonic())
            time.sleep(max(begun + _LONG_POLL_AFTER - monotonic(), 0) if may_wait else _REFUSED_POLL_DELAY)

    def _extend(self, connection: HeartbeatConnection, leases: list[_Lease], more: Message, waits: float = 0) -> bool:
        """Send a heartbeat, and take note of what is lost. Returns `False` if the server refuses to wait."""
        now = monotonic()
        items: list[Message] = [{}] * len(leases)
        is_repeated = False

        def body() -> Message:
            nonlocal now, leases, items, is_repeated
            if waits and is_repeated:
                # Any job may have been lost since the last attempt.
                with self._changed:
                    now, leases = monotonic(), self._long_leases()
            # A waiting call has no progress: if it is cut and repeated, it would overwrite newer progress.
            items = [
                {"work_id": it.job, "token": it.token, **({"progress": it.progress} if it.has_progress and not waits else {})}
                for it in leases
            ]
            is_repeated = True
            return {"node_id": self._node_id, "items": items, **more}

        response = connection.call("/work/heartbeat", body, waits)
        lost: list[tuple[int, str]] = []
        with self._changed:
            if response is None or response[0] != 200:
                if response is not None and (response[1].get("details") or {}).get("field") == "wait_ms":
                    for lease in leases:
                        lease.due_at = now
                    return False
                for lease, sent in zip(leases, items, strict=True):
                    # A progress that no server takes costs nobody a lease: the next heartbeat goes without.
                    was_refused = response is not None and response[0] != 401 and "progress" in sent
                    lease.has_progress &= not was_refused
                    lease.due_at = monotonic() + (0 if was_refused else min(0.5, lease.seconds * _RENEW_FRACTION / 4))
                    if lease.ends_at <= monotonic():
                        lost.append((lease.token, "expired"))
            else:
                for lease, sent, item in zip(leases, items, response[1].get("items", ()), strict=True):
                    if item.get("status") == "extended":
                        # There may be newer progress already.
                        lease.has_progress &= "progress" not in sent or lease.progress is not sent["progress"]
                        lease.ends_at = now + lease.seconds
                        lease.postpone_heartbeat(now)
                        # Only a time limit makes a heartbeat extend a lease by less than its length.
                        if (left := item.get("lease_expires_in_ms", _NEVER) / 1000) < lease.seconds:
                            lease.limit_at = now + left
                    elif lease.token in self._cancelled:
                        lease.postpone_heartbeat(now)
                    else:
                        lost.append((lease.token, item.get("status", "lost")))
                for item in response[1].get("lost", ()):
                    (lost if item["token"] in self._leases else self._early_losses).append((item["token"], item["status"]))
        self._lose(lost)
        if response is not None and response[0] == 401 and self._unwritten.qsize() < _REFUSALS_MAX:
            self._emit({"refused": response[1]})
        return True


class _RequestPool:
    """Calls that must not keep heartbeats waiting: threads make them, each with a connection of its own."""

    def __init__(self, access: ConnectionSettings) -> None:
        self._access, self._threads = access, 0
        self._waiting: queue.Queue[Callable[[HeartbeatConnection], object]] = queue.Queue()

    @property
    def is_idle(self) -> bool:
        """Whether all are done."""
        return not self._waiting.unfinished_tasks

    def add(self, request: Callable[[HeartbeatConnection], object]) -> None:
        """Have a function called with a connection."""
        self._waiting.put(request)
        if self._threads < min(self._waiting.unfinished_tasks, _REQUEST_THREADS_MAX):
            self._threads += 1
            threading.Thread(target=self._work, daemon=True).start()

    def wait(self) -> None:
        """Return when all are done."""
        self._waiting.join()

    def _work(self) -> None:
        connection = HeartbeatConnection(self._access)
        while True:
            request = self._waiting.get()
            try:
                request(connection)
            except Exception:
                # The thread is counted, so it must go on: the heartbeat process waits for all requests before it ends.
                sys.excepthook(*sys.exc_info())
            finally:
                self._waiting.task_done()


def _wait_until(condition: Callable[[], bool]) -> None:
    deadline = monotonic() + _SHUTDOWN_TIMEOUT
    while not condition() and monotonic() < deadline:
        time.sleep(POLL_INTERVAL)


def _print(text: str) -> None:
    """Write to stderr, but don't wait for a full pipe."""

    def write() -> None:
        with suppress(OSError):
            os.write(2, text.encode())

    writing = BackgroundCall(write)
    writing.start()
    writing.wait(_STDERR_TIMEOUT)


def _gossip(access: ConnectionSettings, node_id: str) -> Any:
    """Have the program `queue`, where it is installed, join the servers' gossip: so they notice when this machine dies."""
    # Most jobs have ended before these are needed.
    import shutil
    import subprocess

    program = shutil.which("queue")
    if program is None:
        return None
    pipe, null = subprocess.PIPE, subprocess.DEVNULL
    # The client's arguments may differ from the environment, whose token is then for other servers. Empty counts as absent.
    where = os.environ | {
        "QUEUE_ADDR": ",".join(access.servers),
        "QUEUE_ACCESS_TOKEN": "" if access.token.file else access.token.current,
        "QUEUE_ACCESS_TOKEN_FILE": access.token.file or "",
        "QUEUE_CA_FILE": access.trust.ca_file or "",
    }
    with suppress(OSError):
        return subprocess.Popen([program, "gossip", "--worker", node_id], stdin=pipe, stdout=null, stderr=null, env=where)
    return None


def _wait_for_the_end_of(parent: int) -> None:
    """Return when that process, which started this one, has ended."""
    try:
        process = os.pidfd_open(parent)
    except AttributeError, OSError:
        while os.getppid() == parent:
            time.sleep(0.2)
    else:
        if os.getppid() == parent:
            select.select([process], [], [])


def main(commands: IO[bytes], events: IO[bytes], shared: SharedRunStates | None = None) -> None:
    """Keep leases until the commands end, or the process that gives them. Within that process, it gets `shared` itself."""
    first = json.loads(commands.readline())
    parent, given = first["parent"], first["access"]
    access = ConnectionSettings(given["servers"], AccessToken(*given["token"]), TrustStore(*given["trust"]))
    adopt_addresses(first["addresses"])
    Resolver(access.servers).refresh()
    heartbeater = Heartbeater(access, first["node_id"], events, shared or SharedRunStates(first["shared"]), parent)

    def read() -> None:
        for line in commands:
            if line.endswith(b"\n"):  # The worker may have died within its last line.
                heartbeater.submit(json.loads(line))
        heartbeater.submit(None)

    def watch() -> None:
        # A child that the worker has forked may hold the other end of `commands` open.
        _wait_for_the_end_of(parent)
        while reader.is_alive() and select.select([commands], [], [], 0)[0]:
            reader.join(_POLL_INTERVAL)  # Its last commands are still in the pipe.
        reader.join(_RETRY_INTERVAL)
        heartbeater.submit(None)

    reader = threading.Thread(target=read, daemon=True)
    reader.start()
    # Windows has no `fork`. And there, the `python` of a virtual environment stands between the worker and this process.
    if parent != os.getpid() and hasattr(os, "fork"):
        threading.Thread(target=watch, daemon=True).start()
    heartbeater.run()


if __name__ == "__main__":
    # It ends with its worker, which may have work to finish when all of a service get a signal.
    for _number in (signal.SIGINT, signal.SIGTERM, getattr(signal, "SIGHUP", signal.SIGTERM)):
        signal.signal(_number, signal.SIG_IGN)
    main(sys.stdin.buffer, sys.stdout.buffer)
    # Not by way of the interpreter's end: threads may still wait for a server.
    os._exit(0)
