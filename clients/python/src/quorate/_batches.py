"""Puts what is asked for at the same time into one request."""

import asyncio
import queue
import threading
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from itertools import islice
from typing import Any, Protocol

from ._json import encoded
from .errors import InvalidArgument, TooLarge

#: The most items of one request. With more, each waits longer for the others than they save.
_ITEMS_MAX = 128
#: The most bytes of one request, unless a single item is larger. A server takes 8 MiB.
_BYTES_MAX = 4 << 20
#: The same for unrelated items. The small jobs of other clients wait behind a large request.
_UNRELATED_BYTES_MAX = 256 << 10
#: Requests that may be under way. While they are, the next one fills.
_IN_FLIGHT_MAX = 3

ItemResult = dict[str, Any] | Exception
SendBatch = Callable[[Sequence[bytes]], Awaitable[Sequence[ItemResult]]]


class _RelatedItem(bytes):
    """An add whose effect depends on the adds before it. Concurrent requests can overtake each other."""


def as_item(job: Mapping[str, Any]) -> bytes:
    """Encode an add for a batch."""
    return _RelatedItem(encoded(job)) if "group" in job or "unique" in job or job.get("depends_on") else encoded(job)


def bytes_max(items: Iterable[bytes]) -> int:
    """Return the size limit of a request that is made from these items."""
    return _BYTES_MAX if _RelatedItem in map(type, items) else _UNRELATED_BYTES_MAX


class Batcher(Protocol):
    """Sends items in as few requests as their callers' pace allows, each as soon as it can go."""

    async def put(self, item: bytes) -> dict[str, Any]:
        """Send an item with the next request, and return the response to it. Raises its error."""


async def send_bisecting(send: SendBatch, items: Sequence[bytes]) -> Sequence[ItemResult]:
    """Send items in one request, and return what became of each."""
    try:
        return await send(items)
    except Exception as error:
        if len(items) == 1 or not isinstance(error, InvalidArgument | TooLarge):
            return [error] * len(items)  # Each caller gets it.
        # One of them spoils the request for all. Halves find it, and the others get through.
        half = len(items) // 2
        return [*await send_bisecting(send, items[:half]), *await send_bisecting(send, items[half:])]


def _take[T](waiting: deque[tuple[bytes, T]]) -> list[tuple[bytes, T]]:
    """Remove the items of the next request from those that wait."""
    batch: list[tuple[bytes, T]] = []
    bytes_left = bytes_max([item for item, _ in list(islice(waiting, _ITEMS_MAX))])
    while waiting and len(batch) < _ITEMS_MAX and (not batch or len(waiting[0][0]) <= bytes_left):
        batch.append(waiting.popleft())
        bytes_left -= len(batch[-1][0])
    return batch


class AsyncBatcher:
    """For the tasks of one event loop."""

    def __init__(self, send: SendBatch) -> None:
        self._send = send
        self._waiting: deque[tuple[bytes, asyncio.Future[dict[str, Any]]]] = deque()
        self._in_flight: set[asyncio.Task[None]] = set()
        self._is_woken = False

    async def put(self, item: bytes) -> dict[str, Any]:
        """Send an item with the next request."""
        loop = asyncio.get_running_loop()
        future: asyncio.Future[dict[str, Any]] = loop.create_future()
        self._waiting.append((item, future))
        if not self._is_woken and len(self._in_flight) < _IN_FLIGHT_MAX:
            # Other tasks that are about to ask do so first.
            self._is_woken = True
            loop.call_soon(self._begin)
        return await future

    def _begin(self) -> None:
        self._is_woken = False
        while self._waiting and len(self._in_flight) < _IN_FLIGHT_MAX:
            # A caller that was cancelled has gone, and its item was never sent.
            if batch := [it for it in _take(self._waiting) if not it[1].cancelled()]:
                task = asyncio.get_running_loop().create_task(self._flush(batch))
                self._in_flight.add(task)
                task.add_done_callback(self._end)

    def _end(self, task: asyncio.Task[None]) -> None:
        self._in_flight.discard(task)
        self._begin()

    async def _flush(self, batch: list[tuple[bytes, asyncio.Future[dict[str, Any]]]]) -> None:
        try:
            results = await send_bisecting(self._send, [item for item, _ in batch])
        except BaseException:
            for _, future in batch:
                future.cancel()
            raise
        for (_, future), outcome in zip(batch, results, strict=True):
            if future.done():
                continue
            if isinstance(outcome, Exception):
                future.set_exception(outcome)
            else:
                future.set_result(outcome)


class BlockingBatcher:
    """For threads. One that waits sends for the others: there is no thread for it."""

    def __init__(self, send: SendBatch) -> None:
        self._send = send
        # A signal's handler may call while its own thread is within.
        self._lock = threading.RLock()
        # Each caller has a queue of its own: it gets the outcome of its item there, or `None`: it is to send the next request.
        self._waiting: deque[tuple[bytes, queue.SimpleQueue[ItemResult | None]]] = deque()
        self._in_flight = 0

    async def put(self, item: bytes) -> dict[str, Any]:
        """Send an item with the next request."""
        inbox: queue.SimpleQueue[ItemResult | None] = queue.SimpleQueue()
        with self._lock:
            self._waiting.append((item, inbox))
            if self._in_flight < _IN_FLIGHT_MAX:
                self._in_flight += 1
                inbox.put(None)
        try:
            while (outcome := inbox.get()) is None:
                await self._flush()
        except BaseException:
            # Interrupted: the others must not wait for this thread.
            with self._lock:
                self._waiting = deque(it for it in self._waiting if it[1] is not inbox)
            while not inbox.empty():
                if inbox.get() is None:
                    self._pass_on()
            raise
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    async def _flush(self) -> None:
        with self._lock:
            batch = _take(self._waiting)
        try:
            results = await send_bisecting(self._send, [item for item, _ in batch]) if batch else []
        except BaseException:
            # Each item has an identity, so that another thread may send it again.
            with self._lock:
                self._waiting.extendleft(reversed(batch))
            raise
        finally:
            self._pass_on()
        for (_, inbox), outcome in zip(batch, results, strict=True):
            inbox.put(outcome)

    def _pass_on(self) -> None:
        with self._lock:
            if self._waiting:
                self._waiting[0][1].put(None)
            else:
                self._in_flight -= 1
