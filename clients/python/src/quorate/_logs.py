"""What workers log."""

from __future__ import annotations

import logging
import traceback
from contextvars import copy_context
from typing import Any

from ._context import running_job
from ._failures import described
from .errors import QuorateError

log = logging.getLogger("quorate")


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


log.addFilter(JobIdFilter())


def log_for(job: Any) -> logging.LoggerAdapter[logging.Logger]:
    """Return a logger whose records have a job's fields."""
    # With the fields themselves as `extra`, logging would raise if the program's record factory sets one of them.
    return logging.LoggerAdapter(log, {"_quorate_job": job})


def enable_logger() -> None:
    """Undo the default of `dictConfig` and `fileConfig`, which disable all existing loggers."""
    log.disabled = False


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
    error = without_tokens(job, error)
    context = copy_context() if job._log_context is None else job._log_context.copy()
    if job._on_final_failure is not None:
        context.run(job._on_final_failure, error)
    context.run(log_for(job).error, "%s %s, and won't be retried: %s", job.id, what, text.partition("\n")[0], exc_info=error)


def log_to_terminal() -> None:
    """Show what a worker does, unless the program has set up `logging` itself."""
    enable_logger()
    handler = logging.StreamHandler()
    handler.addFilter(JobIdFilter())
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s [%(job)s] %(message)s", handlers=[handler])
