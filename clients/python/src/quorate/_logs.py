"""What workers log."""

import logging
import sys
import traceback
from contextlib import suppress
from contextvars import copy_context
from typing import Any

from ._context import running_job
from ._failures import described
from .errors import QuorateError


class JobIdFilter(logging.Filter):
    """A filter for handlers that adds the fields `job_id` (also as `job`), `job_type` and `job_attempt`; `-` outside jobs."""

    def filter(self, record: logging.LogRecord) -> bool:
        """Add the fields, and let every record pass."""
        fields = vars(record)
        job = fields.pop("_quorate_job", None) or running_job()
        fields.setdefault("job_id", getattr(job, "id", "-"))
        fields.setdefault("job_type", getattr(job, "type", "-"))
        fields.setdefault("job_attempt", getattr(job, "attempt", "-"))
        record.job = job.id if job else fields["job_id"]
        return True


class _GuardedLogger(logging.LoggerAdapter[logging.Logger]):
    """Prints the errors of handlers instead of raising them, so that they can't interrupt a worker."""

    def log(self, level: int, msg: object, *args: object, **kwargs: Any) -> None:
        try:
            self.logger.log(level, msg, *args, stacklevel=2, extra=self.extra, **kwargs)
        except Exception:
            with suppress(OSError, ValueError):
                traceback.print_exc()


log = _GuardedLogger(logging.getLogger("quorate"))
log.logger.addFilter(JobIdFilter())


def log_for(job: Any) -> logging.LoggerAdapter[logging.Logger]:
    """Return a logger whose records have a job's fields."""
    # With the fields themselves as `extra`, logging would raise if the program's record factory sets one of them.
    return _GuardedLogger(log.logger, {"_quorate_job": job})


def enable_logger() -> None:
    """Undo the default of `dictConfig` and `fileConfig`, which disable all existing loggers."""
    log.logger.disabled = False


def without_tokens(job: Any, error: BaseException) -> BaseException:
    """Return an exception, or a substitute if its traceback would show an access token."""
    shown = "".join(traceback.format_exception(error))
    return error if job._masked(shown) == shown else QuorateError(described(error, job._masked))


def log_startup(text: str) -> None:
    """Log a worker's first line. It goes to stderr if the program hasn't set up `logging`."""
    if log.logger.hasHandlers() or log.logger.level > logging.INFO:
        log.info("%s", text)
    else:
        with suppress(AttributeError, OSError, ValueError):
            sys.stderr.write(f"quorate: {text}\n")


def log_started(job: Any) -> None:
    """Log the start of an attempt."""
    job._is_quiet = False
    if log.isEnabledFor(logging.INFO):
        log_for(job).info("job %s (%s) started, attempt %d", job.id, job.type, job.attempt)


def log_failure(job: Any, what: str, error: BaseException) -> None:
    """Log a failed attempt as a warning, or as an error with its exception if no attempt follows."""
    enable_logger()
    text = described(error, job._masked)
    if not job._is_final(error):
        log_for(job).warning("job %s (%s) %s: %s", job.id, job.type, what, text)
        return

    def notify(listeners: Any, shown: BaseException) -> None:
        for listener in listeners:
            try:
                listener(shown)
            except Exception:
                log_for(job).exception("job %s: an integration couldn't report the failure", job.id)

    def write() -> None:
        notify(job._on_final_failure, shown := without_tokens(job, error))
        log_for(job).error(
            "job %s (%s) %s, and won't be retried: %s", job.id, job.type, what, text.partition("\n")[0], exc_info=shown
        )
        if job._hook_thread is None:
            notify(job._failure_hooks, shown)
        elif job._failure_hooks:
            job._hook_thread.add(job, lambda: context.copy().run(notify, job._failure_hooks, shown))

    context = copy_context() if job._log_context is None else job._log_context.copy()
    if job._log_thread is None:
        context.run(write)
    elif job._final_log is None:
        job._final_log = job._log_thread.submit(lambda: context.run(write))


class _TerminalFormatter(logging.Formatter):
    """Puts the job's id before a task's own records. The worker's messages already name their job."""

    #: The millisecond of the last record, and its text.
    _last_time = (0, 0.0), ""

    def formatMessage(self, record: logging.LogRecord) -> str:  # noqa: N802
        job = "" if record.name == "quorate" else f"[{getattr(record, 'job', '-')}] "
        return f"{self._time_of(record)} {record.levelname} {job}{record.message}"

    def _time_of(self, record: logging.LogRecord) -> str:
        """Return the text of a record's time. A busy worker logs many records per millisecond, which share it."""
        millisecond = int(record.created), record.msecs
        last_millisecond, text = self._last_time
        if millisecond != last_millisecond:
            text = self.formatTime(record)
            self._last_time = millisecond, text
        return text


def log_to_terminal(level: int | str | None = None) -> None:
    """Show what a worker does, unless the program has set up `logging` itself. A `level` always applies to its own logger."""
    enable_logger()
    if level is not None:
        log.setLevel(level := level.upper() if isinstance(level, str) else level)
    handler = logging.StreamHandler()
    handler.setLevel(level or logging.NOTSET)
    handler.addFilter(JobIdFilter())
    handler.setFormatter(_TerminalFormatter())
    logging.basicConfig(level=level or logging.INFO, handlers=[handler])
    if handler in logging.root.handlers:
        handler.name = "quorate"
