"""The errors that `jobs` and `children` raise. `errors` imports those modules, and exports these errors."""


class QuorateError(Exception):
    """Every error of this package."""

    __module__ = "quorate.errors"


class ResultOmitted(QuorateError, LookupError):
    """A job completed, but its result couldn't be stored. Uncaught in another job, it fails that job without a retry."""

    __module__ = "quorate.errors"


def result_omitted(id: str, reason: str) -> ResultOmitted:
    """Return the error for a reader of a job's omitted result."""
    return ResultOmitted(f"the result of job {id} is omitted: {reason}")
