"""Threads for functions that block. They don't keep a program from ending, as those of an executor do."""

import asyncio
import queue
import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import Any


class ThreadPool:
    """Has as many threads as there are calls at a time. All calls come from one event loop."""

    def __init__(self) -> None:
        self._calls: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._started = self._busy = 0
        self._results: deque[tuple[asyncio.Future[Any], Any]] = deque()
        self._is_delivery_due = False

    async def call[T](self, function: Callable[[], T]) -> T:
        """Return what a function returns. It must not raise."""
        loop = asyncio.get_running_loop()
        ended: asyncio.Future[T] = loop.create_future()

        def call() -> None:
            self._results.append((ended, function()))
            # Waking the loop costs a system call and the GIL, so calls that end together share it.
            if not self._is_delivery_due:
                self._is_delivery_due = True
                with suppress(RuntimeError):  # The loop has ended.
                    loop.call_soon_threadsafe(self._deliver)

        self._busy += 1
        if self._busy > self._started:
            self._started += 1
            threading.Thread(target=self._work, name=f"quorate-job-{self._started}", daemon=True).start()
        self._calls.put(call)
        return await ended

    def _deliver(self) -> None:
        self._is_delivery_due = False
        while self._results:
            ended, result = self._results.popleft()
            self._busy -= 1
            if not ended.done():
                ended.set_result(result)

    def end(self) -> None:
        """Let the threads end once they have nothing to do."""
        for _ in range(self._started):
            self._calls.put(None)

    def _work(self) -> None:
        while (call := self._calls.get()) is not None:
            call()


class SerialThread(ThreadPool):
    """Runs functions one after the other. Any thread may submit them."""

    def __init__(self, name: str) -> None:
        super().__init__()
        self._started = 1
        threading.Thread(target=self._work, name=name, daemon=True).start()

    def submit(self, function: Callable[[], object]) -> Future[None]:
        """Queue a function, and return a future for its end. Its errors are ignored."""
        ended: Future[None] = Future()
        ended.set_running_or_notify_cancel()

        def call() -> None:
            with suppress(BaseException):
                function()
            ended.set_result(None)

        self._calls.put(call)
        return ended
