"""Detects two waits at once, and calls without `await`."""

from __future__ import annotations

import threading
import weakref
from collections.abc import Awaitable, Callable, Coroutine, Generator
from typing import Any

from .errors import Refuse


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


class AwaitGuard:
    """Tracks the calls that a workflow hasn't awaited yet. A call that is cancelled before it starts counts as awaited."""

    def __init__(self) -> None:
        self.unawaited: dict[Coroutine[Any, Any, Any], str] = {}
        #: A call that can't be awaited any more.
        self.dropped: str | None = None

    def track(self, name: str, call: Coroutine[Any, Any, Any]) -> Coroutine[Any, Any, Any]:
        """Return a coroutine that stands for the call."""
        self.unawaited[call] = name
        return _TrackedCall(self, call)

    def error(self, *, is_ending: bool) -> Refuse | None:
        """Return the error for a call without `await`."""
        name = self.dropped or (is_ending and next(iter(self.unawaited.values()), None))
        return Refuse(f"the job went past its call {name!r}: `await` it") if name else None


class _TrackedCall(Coroutine[Any, Any, Any]):
    def __init__(self, guard: AwaitGuard, call: Coroutine[Any, Any, Any]) -> None:
        self._guard, self._call = guard, call

    def _awaited(self) -> Coroutine[Any, Any, Any]:
        self._guard.unawaited.pop(self._call, None)
        return self._call

    def __await__(self) -> Generator[Any, None, Any]:
        return self._awaited().__await__()

    def send(self, value: Any) -> Any:
        return self._awaited().send(value)

    def throw(self, *error: Any) -> Any:
        return self._awaited().throw(*error)

    def close(self) -> None:
        self._awaited().close()

    def __del__(self) -> None:
        if self._call in self._guard.unawaited:
            self._guard.dropped = self._guard.unawaited[self._call]
            self.close()
