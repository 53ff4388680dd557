"""Detects a workflow's calls without `await`."""

from collections.abc import Coroutine, Generator
from typing import Any

from .errors import Refuse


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
