"""The jobs that a client holds, kept by a process beside it (`_keeper.py`)."""

from __future__ import annotations

import asyncio
import json
import os
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from importlib import resources
from pathlib import Path
from typing import IO, Any

from . import _keeper
from ._ids import new_id
from ._io import has_loop
from ._servers import Settings
from .errors import ApiError, api_error

#: What is called when a job is lost, with the reason: `lost`, `cancel_requested` or `expired`. It runs in a thread of its own.
OnLost = Callable[[str], None]
_Held = tuple[str, int, float, OnLost]

#: How long an event loop gathers ended jobs before it names them, s. A heartbeat that comes too late does no harm.
_GATHERS_FOR = 0.05
#: A keeper that ends sooner never began, s.
_STARTS_WITHIN = 2.0
#: The keeper's modules by their names in its process, with their files, in the order of their imports.
_MODULES = {"keeper._token": "_token.py", "keeper._pins": "_pins.py", "__main__": "_keeper.py"}
#: Reads their sources from the keeper's first line, so that it starts from a zip file, too.
_START = """import sys,json
sys.modules['keeper']=type(sys)('keeper')
for name,source in json.loads(sys.stdin.buffer.readline()).items():
 sys.modules[name]=it=type(sys)(name);it.__package__='keeper';exec(compile(source,'quorate-keeper '+name,'exec'),vars(it))"""


class Leases:
    """What a client holds in one process. Threads share it."""

    def __init__(self, settings: Settings, node_id: str | None) -> None:
        host = "".join(it if it.isascii() and (it.isalnum() or it in "._-") else "-" for it in socket.gethostname())
        #: The name under which this process claims jobs.
        self.node_id = node_id or f"{host[:64]}-{os.getpid()}-{new_id()[-6:]}"
        self._settings = settings
        self._lock = threading.RLock()
        self._orders: IO[bytes] | None = None
        #: By token: the job, its lease in ms, since when, and what to call when it is lost.
        self._held: dict[int, _Held] = {}
        # Jobs that have ended, which the keeper doesn't know yet.
        self._gone: list[int] = []
        self._started_at, self._uses_thread = 0.0, False
        #: Each is called when a server refuses the keeper's access token, in a thread of its own.
        self.on_refusal: set[Callable[[ApiError], object]] = set()

    def prepare(self) -> None:
        """Start the keeper, which takes a moment, before there is a job to hold."""
        with self._lock:
            if self._orders is None:
                self._tell({})

    def hold(self, jobs: Iterable[tuple[str, int, int, OnLost]]) -> None:
        """Keep these until they are dropped: each a job with its token, its lease in ms, and what to call when it is lost."""
        now = time.monotonic()
        new = {token: (job, lease_ms, now, on_lost) for job, token, lease_ms, on_lost in jobs}
        with self._lock:
            self._held |= new
            self._tell({"hold": _lines(new)})

    def drop(self, token: int) -> None:
        """Forget a job: it has ended."""
        with self._lock:
            if self._held.pop(token, None) is None:
                return
            self._gone.append(token)
            if len(self._gone) > 1:
                return  # They are gathered.
            if has_loop():
                asyncio.get_running_loop().call_later(_GATHERS_FOR, self._tell_gone)
            else:
                self._tell_gone()

    def _tell_gone(self) -> None:
        with self._lock:
            if self._orders is not None and self._gone:
                self._tell({})

    def progress(self, token: int, progress: Any) -> None:
        """Report how far a job is, with a heartbeat at once."""
        with self._lock:
            self._tell({"progress": [token, progress]})

    def give_back(self, token: int, why: str | None) -> None:
        """Give a job back without waiting for a server: as a failed attempt, or as none if there is no reason.

        The keeper does it, also while this process ends.
        """
        with self._lock:
            if (held := self._held.pop(token, None)) is not None:
                self._tell({"end": [held[0], token, why]})

    def close(self) -> None:
        """Give everything back that is still held, as failed attempts."""
        with self._lock:
            for token in list(self._held):
                self.give_back(token, "the client was closed before the job had ended")
            orders, self._orders = self._orders, None
            if orders is not None:
                orders.close()

    def _tell(self, order: dict[str, Any]) -> None:
        if self._orders is None:
            self._start()
            order |= {"hold": _lines(self._held)}
        gone, self._gone = self._gone, []
        self._write(order | ({"drop": gone} if gone else {}))

    def _write(self, line: Any) -> None:
        assert self._orders is not None
        # If the keeper was killed, `_hear` notices and starts another one.
        with suppress(OSError):
            rest = memoryview(json.dumps(line).encode() + b"\n")
            while rest:
                rest = rest[self._orders.write(rest) :]

    def _start(self) -> None:
        if sys.is_finalizing():
            # A thread would never begin, and Python waits for it.
            raise RuntimeError("the interpreter is ending, and can hold no jobs any more: claim them earlier")
        news: IO[bytes]
        self._started_at = time.monotonic()
        if self._uses_thread or (program := _program()) is None:
            news, self._orders = _start_thread()
        else:
            python, sources = program
            # A session of its own: a signal that a terminal sends to all is the worker's to answer.
            command = [python, "-IS", "-c", _START]
            pipe = subprocess.PIPE
            process = subprocess.Popen(command, bufsize=0, stdin=pipe, stdout=pipe, start_new_session=True)
            assert process.stdin is not None
            assert process.stdout is not None
            self._orders, news = process.stdin, process.stdout
            self._write(sources)
            threading.Thread(target=process.wait, name="quorate-keeper", daemon=True).start()
        urls, token, trust = self._settings.urls, self._settings.token, self._settings.trust
        access = {"servers": urls, "token": [token.current, token.file], "trust": [trust.ca_file, trust.authorities.copy()]}
        self._write({"access": access, "node_id": self.node_id, "parent": os.getpid()})
        threading.Thread(target=self._hear, args=[news, self._orders], name="quorate-leases", daemon=True).start()

    def _hear(self, news: IO[bytes], orders: IO[bytes]) -> None:
        for line in news:
            said = json.loads(line)
            if "refused" in said:
                told = f"{said['refused'].get('error')} {self._settings.token.advice()}"
                for listener in list(self.on_refusal):
                    listener(api_error(401, said["refused"] | {"error": told}))
                continue
            with self._lock:
                held = self._held.pop(said["lost"], None)
            if held is not None:
                held[3](said["why"])
        with self._lock:
            if self._orders is orders:
                self._orders = None
                # Python itself doesn't start in that way, in an environment of its own.
                self._uses_thread = time.monotonic() - self._started_at < _STARTS_WITHIN
                if self._held:
                    self._tell({})


def _lines(held: dict[int, _Held]) -> list[tuple[str, int, int, float]]:
    return [(job, token, lease_ms, since) for token, (job, lease_ms, since, _) in held.items()]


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


def _start_thread() -> tuple[IO[bytes], IO[bytes]]:
    """Start the keeper in this process, where there is no other way: a function that holds the interpreter may lose its job."""
    (orders, orders_in), (news, news_in) = os.pipe(), os.pipe()
    ends = (os.fdopen(orders, "rb"), os.fdopen(news_in, "wb", buffering=0))
    threading.Thread(target=_keeper.main, args=ends, name="quorate-keeper", daemon=True).start()
    return os.fdopen(news, "rb"), os.fdopen(orders_in, "wb", buffering=0)
