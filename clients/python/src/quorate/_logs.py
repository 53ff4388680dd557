"""What workers log."""

from __future__ import annotations

import logging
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
        for name in ("id", "type", "attempt"):
            fields.setdefault(f"job_{name}", getattr(job, name, "-"))
        record.job = job.id if job else fields["job_id"]
        return True


class _GuardedLogger(logging.LoggerAdapter[logging.Logger]):
    """Prints the errors of handlers instead of raising them, so that they can't interrupt a worker."""

    def log(self, level: int, msg: object, *args: object, **kwargs: Any) -> None:
        try:
            super().log(level, msg, *args, stacklevel=2, **kwargs)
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


def log_failure(job: Any, what: str, error: BaseException) -> None:
    """Log a failed attempt as a warning, or as an error with its exception if no attempt follows."""
    enable_logger()
    text = described(error, job._masked)
    if not job._is_final(error):
        log_for(job).warning("%s %s: %s", job.id, what, text)
        return

    def write() -> None:
        shown = without_tokens(job, error)
        for listener in job._on_final_failure:
            try:
                listener(shown)
            except Exception:
                log_for(job).exception("%s: an integration couldn't report the failure", job.id)
        log_for(job).error("%s %s, and won't be retried: %s", job.id, what, text.partition("\n")[0], exc_info=shown)

    context = copy_context() if job._log_context is None else job._log_context.copy()
    if job._log_thread is None:
        context.run(write)
    elif job._final_log is None:
        job._final_log = job._log_thread.submit(lambda: context.run(write))


def log_to_terminal() -> None:
    """Show what a worker does, unless the program has set up `logging` itself."""
    enable_logger()
    handler = logging.StreamHandler()
    handler.addFilter(JobIdFilter())
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s [%(job)s] %(message)s", handlers=[handler])
