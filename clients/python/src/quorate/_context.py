"""The job that the running code works on."""

from contextvars import ContextVar
from typing import Any

#: A `Claimed` or an `AsyncClaimed`.
_current: ContextVar[Any] = ContextVar("quorate_job", default=None)


def running_job() -> Any:
    """Return the current job as an `AsyncClaimed`, or `None`."""
    return getattr(job := _current.get(), "_claimed", job)
