"""Memory that a worker shares with its heartbeat process: which jobs have begun, and which claim is on its way.

The heartbeat process reads it when the worker is blocked or dead. Writing needs no system call, and wakes nobody.

A job must never be both begun and requeued, and the two processes share no lock. So the clock decides: the worker first
writes its run state, then checks that the deadline hasn't passed. The heartbeat process first checks that it has passed,
then reads the run state.

    for each job:  8 bytes, its token while it waits, the negative token while its function runs, else anything
    for each run:  8 bytes, the deadline of its claim (0 for no claim) | 8 bytes, the length of the request | the request

The heartbeat process runs this file, too: it imports only `_clock` of the package.
"""

import mmap
import os
import weakref
from typing import Self

from ._clock import monotonic

_JOBS_MAX, _RUNS_MAX = 1 << 16, 64
#: The bytes of each run. A claim has at most 100 queues and 100 types, of 100 characters each.
_RUN_BYTES = 64 << 10
_BYTES = 8 * _JOBS_MAX + _RUNS_MAX * _RUN_BYTES
#: How long after a deadline the heartbeat process acts, s: by then, a run state has reached every CPU.
MARGIN = 0.02


class SharedRunStates:
    """The run state of each job, in shared memory. Only the pages that are written use memory."""

    def __init__(self, source: int | str) -> None:
        #: How the heartbeat process finds it: by a file descriptor, or on Windows by a name.
        self.source = source
        memory = mmap.mmap(source, _BYTES) if isinstance(source, int) else mmap.mmap(-1, _BYTES, source)  # type: ignore[arg-type]
        view = memoryview(memory)
        #: The run state of each job, by its slot.
        self.run_states = view[: 8 * _JOBS_MAX].cast("q")
        #: The areas in which runs note their claims.
        self.claims = [PendingClaim(view[at : at + _RUN_BYTES]) for at in range(8 * _JOBS_MAX, _BYTES, _RUN_BYTES)]
        self._slot = 0

    @classmethod
    def create(cls) -> Self:
        """Allocate empty shared memory. Raises `OSError`."""
        if os.name == "nt":
            return cls(f"quorate-{os.urandom(16).hex()}")
        try:
            file = os.memfd_create("quorate")  # It needs no folder that may be written to.
        except AttributeError, OSError:
            import tempfile

            with tempfile.TemporaryFile() as temporary:
                file = os.dup(temporary.fileno())
        os.ftruncate(file, _BYTES)
        shared = cls(file)
        weakref.finalize(shared, os.close, file).atexit = False
        return shared

    def enter(self, token: int) -> int:
        """Mark a job as waiting, and return its slot."""
        for _ in range(_JOBS_MAX):
            self._slot = (self._slot + 1) % _JOBS_MAX
            if self.run_states[self._slot] >= 0:
                break
        self.run_states[self._slot] = token
        return self._slot


class PendingClaim:
    """The claim of a run whose response the worker hasn't read yet."""

    def __init__(self, area: memoryview) -> None:
        self._deadline, self._length, self._request = area[:8].cast("d"), area[8:16].cast("q"), area[16:]
        self._is_late = False

    def open(self, request: bytes, deadline: float) -> None:
        """Record a claim before it is sent. After the deadline (monotonic clock), the heartbeat process requeues its jobs."""
        self._is_late = False
        if len(request) <= len(self._request):
            self._request[: len(request)], self._length[0] = request, len(request)
            self._deadline[0] = deadline

    def renew(self, deadline: float) -> None:
        """Set another deadline, if there is a claim."""
        if before := self._deadline[0]:
            self._deadline[0] = deadline
            self._is_late |= monotonic() > before

    def close(self) -> bool:
        """Record that the response was read. Returns whether its jobs may begin: if not, they may have been requeued."""
        self.renew(0.0)
        return not self._is_late

    def abandoned(self, since: float, until: float) -> bytes | None:
        """Return the request if its deadline lies between these times. Only the heartbeat process calls this."""
        if not since < (deadline := self._deadline[0]) <= until or not deadline:
            return None
        request = bytes(self._request[: self._length[0]])
        return request if self._deadline[0] == deadline else None
