"""Detects two waits at once, and waits without `await`."""

from __future__ import annotations

import threading
import weakref
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any


class WaitGuard:
    """Tracks an attempt's open wait. After a mistake, the attempt can't wait, start a step or complete."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._open: tuple[str, weakref.ref[Any]] | None = None
        self._mistake: str | None = None

    def track(self, name: str, wait: Callable[[], Awaitable[Any]]) -> Coroutine[Any, Any, Any]:
        """Return a coroutine for a wait, which is open from now until that coroutine has run."""

        async def tracked() -> Any:
            try:
                return await wait()
            finally:
                with self._lock:
                    self._open = None

        self.check()
        with self._lock:
            if self._open is not None:
                self._mistake = (
                    f"a job can't wait for {self._open[0]!r} and {name!r} at once: "
                    "use the `timeout` of `wait_for`, or one signal with a value"
                )
                raise RuntimeError(self._mistake)
            self._open = name, weakref.ref(coroutine := tracked())
        return coroutine

    def error(self, *, is_ending: bool = False) -> RuntimeError | None:
        """Return the attempt's mistake. Until it ends, a coroutine that still has a reference may be awaited later."""
        with self._lock:
            if not self._mistake and self._open is not None and (is_ending or self._open[1]() is None):
                self._mistake = f"the job went past its wait for {self._open[0]!r}: `await` it"
        return RuntimeError(self._mistake) if self._mistake else None

    def check(self) -> None:
        """Raise the attempt's mistake, if it has made one."""
        if error := self.error():
            raise error
