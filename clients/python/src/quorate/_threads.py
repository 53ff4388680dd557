"""Threads for functions that block. They don't keep a program from ending, as those of an executor do."""

from __future__ import annotations

import asyncio
import queue
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import TypeVar

T = TypeVar("T")


class ThreadPool:
    """Has as many threads as there are calls at a time."""

    def __init__(self) -> None:
        self._calls: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._started = self._busy = 0

    async def call(self, function: Callable[[], T]) -> T:
        """Return what a function returns. It must not raise."""
        loop = asyncio.get_running_loop()
        ended: asyncio.Future[T] = loop.create_future()

        def settle(outcome: T) -> None:
            self._busy -= 1
            if not ended.done():
                ended.set_result(outcome)

        def call() -> None:
            outcome = function()
            with suppress(RuntimeError):  # The loop has ended.
                loop.call_soon_threadsafe(settle, outcome)

        self._busy += 1
        if self._busy > self._started:
            self._started += 1
            threading.Thread(target=self._work, name=f"quorate-job-{self._started}", daemon=True).start()
        self._calls.put(call)
        return await ended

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
