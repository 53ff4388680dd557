"""Values that exist once per process, or once per event loop.

Connections, batches and heartbeat processes don't survive a `fork`, and those of asyncio don't survive their event loop.
They are never kept in a client itself, but in a `ProcessLocal`, which makes them anew for each process and each loop,
and for the server of a test.
"""

import asyncio
import os
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from typing import Protocol

from . import _testing


class Closeable(Protocol):
    """Something that a `ProcessLocal` can close."""

    def close(self) -> None:
        """End it. Needs no event loop that runs."""


_Key = tuple[asyncio.AbstractEventLoop | None, str | None]


def running_loop() -> asyncio.AbstractEventLoop:
    """Return the event loop that runs in this thread. Raises `RuntimeError`, with the way out, when there is none."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        raise RuntimeError("AsyncClient needs a running asyncio event loop; use Client in synchronous code") from None


class ProcessLocal[T: Closeable]:
    """Has one `T` for each process and, if `by_loop`, for each event loop that runs in it."""

    def __init__(self, make: Callable[[], T], *, by_loop: bool) -> None:
        self._make, self._by_loop = make, by_loop
        self._process = os.getpid()
        self._made: dict[_Key, tuple[T, AsyncGenerator[None] | None]] = {}

    def get(self) -> T:
        """Return the one of this process and loop. The first call makes it."""
        if self._process != os.getpid():
            # What the parent made stays the parent's: its other threads may have been in the middle of using it.
            self._process, self._made = os.getpid(), {}
        loop = running_loop() if self._by_loop else None
        if (found := self._made.get(key := (loop, _testing.address))) is None:
            for ended in [it for it in self._made.copy() if it[0] is not None and it[0].is_closed()]:
                self._made.pop(ended, None)
            # Two threads may come here at once: the first one's counts.
            found = self._made.setdefault(key, (self._make(), None))
            if loop is not None:
                self._made[key] = (found[0], self._close_with(key))
        return found[0]

    def close(self) -> None:
        """End the one of this process and loop, if it was made."""
        if self._process == os.getpid():
            loop = running_loop() if self._by_loop else None
            for key in [it for it in self._made.copy() if it[0] is loop]:
                if (found := self._made.pop(key, None)) is not None:
                    found[0].close()

    def _close_with(self, key: _Key) -> AsyncGenerator[None]:
        """Return a generator that the key's loop closes before it ends itself, as `asyncio.run` has it do with all of them."""

        async def last() -> AsyncGenerator[None]:
            try:
                yield
            finally:
                if (found := self._made.pop(key, None)) is not None:
                    found[0].close()

        closing = last()
        with suppress(StopIteration):
            closing.__anext__().__await__().send(None)
        return closing
