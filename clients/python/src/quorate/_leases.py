"""The jobs that a client holds, whose leases the heartbeat process extends (`_heartbeat.py`)."""

import asyncio
import json
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from importlib import resources
from pathlib import Path
from typing import IO, Any

from . import _heartbeat
from ._clock import monotonic
from ._ids import new_id
from ._io import has_loop
from ._output_sender import FLUSH_TIMEOUT
from ._resolver import KnownAddresses, known_addresses
from ._servers import Settings
from ._shared_memory import PendingClaim, SharedRunStates
from .errors import ApiError, api_error

#: What is called when a job is lost, with the reason: `lost`, `cancel_requested` or `expired`, and whether the job has
#: reached its time limit. It runs in a thread of its own.
LeaseLostCallback = Callable[[str, bool], None]
#: What the heartbeat process knows of a job: the first fields of its `_Lease`, which begin with the job's id and its token.
LeaseFields = tuple[Any, ...]

#: How long an event loop gathers ended jobs before it names them, s. A heartbeat that comes too late does no harm.
_DROP_BATCH_DELAY = 0.05
#: The same once jobs have output, whose last piece is sent only after the drop, s.
_OUTPUT_DROP_BATCH_DELAY = 0.01
#: A heartbeat process that ends sooner never began, s.
_START_TIMEOUT = 2.0
#: The modules of the heartbeat process by their names there, with their files, in the order of their imports.
_MODULES = {
    f"heartbeat.{it}": f"{it}.py"
    for it in (
        "_clock",
        "_background",
        "_resolver",
        "_token",
        "_pins",
        "_version",
        "_heartbeat_connection",
        "_shared_memory",
        "_output_buffer",
        "_output_sender",
    )
} | {"__main__": "_heartbeat.py"}
#: Reads their sources from the first line of its input, so that it starts from a zip file, too.
_START = """import sys,json
sys.modules['heartbeat']=type(sys)('heartbeat')
for name,source in json.loads(sys.stdin.buffer.readline()).items():
 sys.modules[name]=it=type(sys)(name);it.__package__='heartbeat'
 exec(compile(source,'quorate-heartbeat '+name,'exec'),vars(it))"""


class Leases:
    """What a client holds in one process. Threads share it."""

    def __init__(self, settings: Settings, node_id: str | None) -> None:
        _refuse_at_exit()
        host = "".join(it if it.isascii() and (it.isalnum() or it in "._-") else "-" for it in socket.gethostname())
        #: The name under which this process claims jobs.
        self.node_id = node_id or f"{host[:64]}-{os.getpid()}-{new_id()[-6:]}"
        self._settings = settings
        self._lock = threading.RLock()
        self._commands: IO[bytes] | None = None
        #: By token.
        self._held: dict[int, tuple[LeaseFields, LeaseLostCallback]] = {}
        # Jobs that have ended, which the heartbeat process doesn't know yet.
        self._dropped: list[int] = []
        # Until this time, the ends of jobs are gathered even if their output waits for them.
        self._gathers_until = 0.0
        # What the heartbeat process has of this one's look-ups. DNS may be down when it starts.
        self._addresses: KnownAddresses = {}
        self._started_at, self._uses_thread = 0.0, False
        #: Each is called when a server refuses the heartbeat process's access token, in a thread of its own.
        self.on_refusal: set[Callable[[ApiError], object]] = set()
        #: Each is called with the token of a job whose function outlasts its time limit, in a thread of its own.
        self.on_overdue: set[Callable[[int], object]] = set()
        self.shared = SharedRunStates.create()
        self._free_claims = self.shared.claims[::-1]
        self._may_kill, self._workers = False, 0
        self._echoes: dict[int, threading.Event] = {}
        self._process, self._is_writing = os.getpid(), False
        #: Whether any job has had output.
        self.has_output = False

    def start_worker(self, *, may_kill: bool) -> threading.Event:
        """Keep a heartbeat waiting at a server, which then notices this process's death. The event is set once it waits.

        With `may_kill`, the heartbeat process ends this process when a job blocks it beyond its time limit.
        """
        with self._lock:
            self._may_kill, self._workers = may_kill, self._workers + 1
            is_waiting = self._echoes.setdefault(-1, threading.Event())
            self._send({"may_kill": may_kill, "workers": self._workers})
            return is_waiting

    def stop_worker(self, *, may_kill: bool) -> None:
        """Undo `start_worker`, and tell the heartbeat process which jobs have ended."""
        with self._lock:
            self._may_kill, self._workers = self._may_kill and not may_kill, self._workers - 1
            if self._commands is not None:
                self._send({"may_kill": self._may_kill, "workers": self._workers})

    @contextmanager
    def claims(self) -> Iterator[PendingClaim]:
        """Lend a worker's run an area of the shared memory for its claims."""
        try:
            area = self._free_claims.pop()
        except IndexError:
            area = SharedRunStates.create().claims[0]  # The heartbeat process doesn't see this one.
        try:
            yield area
        finally:
            area.close()
            self._free_claims.append(area)

    def enter(self, tokens: Iterable[int]) -> list[int]:
        """Mark jobs as waiting, and return their slots in the shared memory."""
        with self._lock:
            return [*map(self.shared.enter, tokens)]

    def hold(self, jobs: Sequence[tuple[LeaseFields, LeaseLostCallback]]) -> None:
        """Keep these jobs until they are dropped, each with what to call when it is lost."""
        with self._lock:
            self._held |= {job[0][1]: job for job in jobs}
            self._send({"hold": [fields for fields, _ in jobs]})

    def drop(self, token: int) -> None:
        """Forget a job: it has ended."""
        with self._lock:
            if self._held.pop(token, None) is None:
                return
            self._dropped.append(token)
            if len(self._dropped) > 1:
                return  # They are gathered.

            delay = _OUTPUT_DROP_BATCH_DELAY if self.has_output else _DROP_BATCH_DELAY
            if self.has_output and monotonic() >= self._gathers_until:
                self._gathers_until = monotonic() + delay
                self.flush_dropped()
            elif has_loop():
                asyncio.get_running_loop().call_later(delay, self.flush_dropped)
            else:
                self.flush_dropped()

    def flush_dropped(self) -> None:
        """Tell the heartbeat process now which jobs have ended."""
        with self._lock:
            if self._commands is not None and self._dropped:
                self._send({})

    def progress(self, token: int, progress: Any) -> None:
        """Report how far a job is, with a heartbeat at once."""
        with self._lock:
            self._send({"progress": [token, progress]})

    def output(self, job: str, token: int, text: str, count: Callable[[int], int]) -> None:
        """Send what a job has printed. `count` adds its bytes, and returns those before it."""
        # A forked child or a signal's handler would write into the middle of another command.
        if self._process != os.getpid() or sys.is_finalizing():
            return
        with self._lock:
            if not self._is_writing and (self._commands is not None or token in self._held):
                self.has_output = True
                self._send({"output": [job, token, text, count(len(text.encode(errors="surrogatepass")))]})

    def flush_output(self) -> None:
        """Wait until the output of the jobs that have ended is stored, for a few seconds at most."""
        with self._lock:
            if self._commands is None:
                return
            flushed = self._echoes[0] = threading.Event()
            self._send({"flush": True})
        flushed.wait(FLUSH_TIMEOUT)

    def announce_save(self, token: int) -> None:
        """Note that a job saves values, so that the death of this process may not count as an attempt."""
        with self._lock:
            self._send({"saves": token})

    def requeue(self, token: int, end: dict[str, Any]) -> None:
        """Requeue a job without waiting for a server. `end` has the `error` of a failure, or the fields of a release.

        The heartbeat process does it, also while this process ends.
        """
        with self._lock:
            if (held := self._held.pop(token, None)) is not None:
                self._send({"end": [held[0][0], token, end]})

    def release_cancelled(self, job: str, token: int) -> None:
        """Report that nothing of a cancelled job runs any more, so that the jobs that follow it can start."""
        with self._lock:
            if self._commands is not None:
                self._send({"end": [job, token, {"reason": "the job was cancelled"}]})

    def abandon_cancelled(self, token: int) -> None:
        """Stop extending the lease of a cancelled job."""
        with self._lock:
            self._dropped.append(token)
            self.flush_dropped()

    def close(self) -> None:
        """Requeue everything that is still held, as failed attempts."""
        with self._lock:
            for token in list(self._held):
                self.requeue(token, {"error": "the client was closed before the job had ended"})
            commands, self._commands = self._commands, None
            if commands is not None:
                commands.close()

    def _send(self, command: dict[str, Any]) -> None:
        if self._commands is None:
            self._start()
            command |= {"hold": [fields for fields, _ in self._held.values()], "may_kill": self._may_kill}
            command["workers"] = self._workers
        if (addresses := known_addresses()) != self._addresses:
            self._addresses = command["addresses"] = addresses
        dropped, self._dropped = self._dropped, []
        self._write(command | ({"drop": dropped} if dropped else {}))

    def _write(self, line: Any) -> None:
        assert self._commands is not None
        # If the heartbeat process was killed, `_read_events` notices and starts another one.
        with suppress(OSError):
            rest = memoryview(json.dumps(line).encode() + b"\n")
            self._is_writing = True
            try:
                while rest:
                    rest = rest[self._commands.write(rest) :]
            finally:
                self._is_writing = False

    def _start(self) -> None:
        _refuse_at_exit()
        events: IO[bytes]
        self._started_at = monotonic()
        if self._uses_thread or (program := _program()) is None:
            events, self._commands = _start_thread(self.shared)
        else:
            python, sources = program
            # A session of its own: a signal that a terminal sends to all is the worker's to handle.
            argv = [python, "-IS", "-c", _START]
            pipe, inherited = subprocess.PIPE, [self.shared.source] if isinstance(self.shared.source, int) else []
            process = subprocess.Popen(argv, bufsize=0, stdin=pipe, stdout=pipe, start_new_session=True, pass_fds=inherited)
            assert process.stdin is not None
            assert process.stdout is not None
            self._commands, events = process.stdin, process.stdout
            self._write(sources)
            threading.Thread(target=process.wait, name="quorate-heartbeat", daemon=True).start()
        urls, token, trust = self._settings.urls, self._settings.token, self._settings.trust
        access = {"servers": urls, "token": [token.current, token.file], "trust": [trust.ca_file, trust.authorities.copy()]}
        self._addresses = known_addresses()
        first = {"access": access, "addresses": self._addresses, "node_id": self.node_id, "parent": os.getpid()}
        self._write(first | {"shared": self.shared.source})
        threading.Thread(target=self._read_events, args=[events, self._commands], name="quorate-leases", daemon=True).start()

    def _read_events(self, events: IO[bytes], commands: IO[bytes]) -> None:
        for line in events:
            event = json.loads(line)
            if "refused" in event:
                message = f"{event['refused'].get('error')} {self._settings.token.advice()}"
                for listener in list(self.on_refusal):
                    listener(api_error(401, event["refused"] | {"error": message}))
                continue
            if "echo" in event:
                self._echoes.get(event["echo"], threading.Event()).set()
                continue
            if "overdue" in event:
                for watcher in list(self.on_overdue):
                    watcher(event["overdue"])
                continue
            with self._lock:
                held = self._held.pop(event["lost"], None)
            if held is not None:
                held[1](event["why"], event["at_limit"])
        with self._lock:
            if self._commands is commands:
                self._commands = None
                # Python itself doesn't start in that way, in an environment of its own.
                self._uses_thread = monotonic() - self._started_at < _START_TIMEOUT
                if self._held or self._workers:
                    self._send({})


def _refuse_at_exit() -> None:
    if sys.is_finalizing():
        # A thread would never begin, and Python waits for it.
        raise RuntimeError("can't claim jobs while the interpreter is shutting down; claim them earlier")


def _program() -> tuple[str, dict[str, str]] | None:
    """Return Python's own program, and the sources for it. `sys.executable` may be a server, or a program made of one file."""
    try:
        folder = resources.files(__package__)
        sources = {name: folder.joinpath(file).read_text(encoding="utf-8") for name, file in _MODULES.items()}
    except OSError:
        return None
    for program in (Path(sys.executable or ""), Path(sys.prefix, "bin", "python3")):
        if program.name.lower().startswith(("python", "pypy")) and program.is_file():
            return str(program), sources
    return None


def _start_thread(shared: SharedRunStates) -> tuple[IO[bytes], IO[bytes]]:
    """Send heartbeats from a thread if no process can start. A function that holds the GIL may then lose its job."""
    (commands, commands_in), (events, events_in) = os.pipe(), os.pipe()
    ends = (os.fdopen(commands, "rb"), os.fdopen(events_in, "wb", buffering=0))
    threading.Thread(target=_heartbeat.main, args=(*ends, shared), name="quorate-heartbeat", daemon=True).start()
    return os.fdopen(events, "rb"), os.fdopen(commands_in, "wb", buffering=0)
