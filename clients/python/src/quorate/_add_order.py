"""Keeps an add from overtaking the adds of its dependencies, which may travel in other requests of this process."""

import asyncio
import os
from collections.abc import Iterable, Iterator
from concurrent import futures
from contextlib import contextmanager
from threading import get_ident

#: The unanswered adds whose ids the program has chosen, each with its thread. Other ids aren't known before the response.
_in_flight: dict[str, tuple[futures.Future[None], int]] = {}

if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_in_flight.clear)


def earlier_adds(ids: Iterable[object], *, by_loop: bool) -> list[futures.Future[None]]:
    """Return the adds of these jobs that are in flight. A blocking call can't wait for those of its own thread."""
    return [it[0] for name in ids if (it := _in_flight.get(str(name))) and (by_loop or it[1] != get_ident())]


async def wait_for_adds(adds: list[futures.Future[None]], timeout: float, *, by_loop: bool) -> None:
    """Wait until these adds have succeeded or failed."""
    if adds and by_loop:
        await asyncio.wait([asyncio.wrap_future(it) for it in adds], timeout=timeout)
    elif adds:
        futures.wait(adds, timeout)


@contextmanager
def in_flight(id: str) -> Iterator[None]:
    """Mark the add of a job as in flight during a block."""
    done: futures.Future[None] = futures.Future()
    is_first = _in_flight.setdefault(id, (done, get_ident()))[0] is done
    try:
        yield
    finally:
        if is_first:
            _in_flight.pop(id, None)
        done.set_result(None)
