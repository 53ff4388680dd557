"""Copies a job's `logging` records and what it prints into its output. It follows the job's context."""

import logging
import sys
import threading
from collections.abc import Callable, Iterable
from contextlib import suppress
from contextvars import ContextVar
from typing import Any, TextIO

from ._context import running_job

#: Whether a handler is writing a record, which must not be captured a second time.
_is_handling: ContextVar[bool] = ContextVar("quorate_is_handling", default=False)
_lock = threading.Lock()
_is_logging_patched = False


def _capturing_job() -> Any:
    job = running_job()
    return job if job is not None and job._captures and not job.is_settled and not _is_handling.get() else None


class _Tee:
    """Stands in for `sys.stdout` or `sys.stderr`."""

    def __init__(self, stream: TextIO) -> None:
        self._stream, self._write = stream, stream.write
        # Libraries such as loguru keep the stream that they found at their import.
        if not isinstance(getattr(self._write, "__self__", None), _Tee):
            with suppress(AttributeError):
                stream.write = self.write  # type: ignore[method-assign]

    def write(self, text: str) -> int:
        if (job := _capturing_job()) is None or not isinstance(text, str):
            return self._write(text)
        handling = _is_handling.set(True)  # The stream may write to another captured stream.
        try:
            written = self._write(text)
        finally:
            _is_handling.reset(handling)
        job._write(text)
        return written

    def writelines(self, lines: Iterable[str]) -> None:
        for line in lines:
            self.write(line)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)


class _Origin(str):
    """Marks a record and its copies with the job that logged it. To formatters and to pickle, it is the job's id."""

    #: `None` once the record is captured, because it may have several handlers.
    job: Any

    def __reduce__(self) -> tuple[Any, ...]:
        return str, (str(self),)


def _capturing(handle: Callable[[logging.Handler, logging.LogRecord], Any]) -> Callable[..., Any]:
    from logging.handlers import MemoryHandler, QueueHandler  # Only workers that capture need them.

    def handle_and_capture(handler: logging.Handler, record: logging.LogRecord) -> Any:
        origin: Any = vars(record).get("_quorate_origin")
        job, forwards = _capturing_job(), isinstance(handler, MemoryHandler | QueueHandler)
        if origin is None:
            if job is None and not forwards:
                return handle(handler, record)
            # A forwarded record may be written in another thread, or during another job.
            origin = record._quorate_origin = _Origin(job.id if job else "")
            origin.job = job if record.name != "quorate" else None
        handling = _is_handling.set(True)
        try:
            # Only what the handler has written, because its filters and its formatter may remove secrets.
            if (passed := handle(handler, record)) and not forwards and (job := getattr(origin, "job", None)):
                origin.job = None
                with suppress(Exception):  # The handler reports a record that can't be formatted.
                    job.log(handler.format(passed if isinstance(passed, logging.LogRecord) else record))
            return passed
        finally:
            _is_handling.reset(handling)

    return handle_and_capture


def capture_output() -> None:
    """Begin to capture, for the rest of the process. Code outside capturing jobs isn't affected."""
    global _is_logging_patched
    with _lock:
        for name in ("stdout", "stderr"):
            if (stream := getattr(sys, name)) is not None and not isinstance(stream, _Tee):
                setattr(sys, name, _Tee(stream))
        if not _is_logging_patched:
            # A handler on the root logger would miss loggers that don't propagate, and would turn `basicConfig` off.
            logging.Handler.handle = _capturing(logging.Handler.handle)  # type: ignore[method-assign]
            _is_logging_patched = True
