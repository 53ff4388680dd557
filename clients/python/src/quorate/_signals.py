"""What SIGTERM and Ctrl-C do while a worker runs."""

import os
import signal
import threading
from collections.abc import Callable
from types import FrameType, TracebackType
from typing import Any

from ._clock import monotonic

#: Signals within that time are one, s: launchers pass on what a terminal sends to all processes.
_DEBOUNCE_WINDOW = 0.2


class SignalHandler:
    """Within the block, the first signal calls `stop`; a second one calls `give_up`, and ends the program as it always does.

    Only a program's main thread can change what signals do: elsewhere the block changes nothing.
    """

    #: The one that is in force.
    _active: SignalHandler | None = None

    def __init__(self, stop: Callable[[], object], give_up: Callable[[], object]) -> None:
        self._stop, self._give_up = stop, give_up
        self._before: dict[int, Any] = {}
        self._stopped_at: float | None = None

    def __enter__(self) -> None:
        if threading.current_thread() is threading.main_thread():
            self._before = {number: signal.signal(number, self._handle) for number in (signal.SIGTERM, signal.SIGINT)}
            SignalHandler._active = self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        for number, handler in self._before.items():
            # `None`: it was set by something else than Python, and can't be set again.
            signal.signal(number, signal.SIG_DFL if handler is None else handler)
        if self._before:
            SignalHandler._active = None

    def _handle(self, number: int, _: FrameType | None) -> None:
        if self._stopped_at is None:
            self._stopped_at = monotonic()
            self._stop()
            return
        if monotonic() - self._stopped_at < _DEBOUNCE_WINDOW:
            return
        self._stopped_at = monotonic()  # A third signal must not interrupt the release of a job.
        self._give_up()
        if number == signal.SIGINT:
            raise KeyboardInterrupt
        raise SystemExit(128 + number)

    @classmethod
    def _after_fork(cls) -> None:
        """Have a child of a worker's function end when it is told to, as `Pool` and `Process.terminate` expect.

        A terminal sends Ctrl-C to the children as well: they go on, for the function needs them to finish its job.
        """
        if cls._active is not None:
            cls._active = None
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
            signal.signal(signal.SIGINT, signal.SIG_IGN)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=SignalHandler._after_fork)
