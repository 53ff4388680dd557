"""What a call fails with."""

import re
from typing import Any

from ._base_errors import QuorateError as QuorateError
from ._base_errors import ResultOmitted as ResultOmitted
from ._options import checks_options
from .children import Counts, Outcome
from .jobs import Job, Seconds, as_pause, milliseconds


class Unreachable(QuorateError):
    """No server was reached. The call has certainly done nothing."""


class OutcomeUnknown(QuorateError):
    """No response came in time: the call may have been carried out, and may be yet.

    The same call with the same `id` or `request_id` is safe, and tells.
    """


class ApiError(QuorateError):
    """A server refused the call. `docs/errors.md` lists the codes."""

    def __init__(self, status: int, body: dict[str, Any]) -> None:
        super().__init__(str(body.get("error", f"HTTP status {status}")))
        #: The HTTP status.
        self.status = status
        #: What kind of error it is, such as `queue_full`.
        self.code = str(body.get("code", ""))
        #: Whether the same call may succeed later.
        self.retryable = bool(body.get("retryable", False))
        #: `no`, or `unknown` when the call may have been carried out.
        self.applied = str(body.get("applied", "no"))
        #: More, by code: `field` names the argument that is wrong.
        self.details: dict[str, Any] = body.get("details") or {}
        self._body = body

    def __reduce__(self) -> tuple[Any, ...]:
        """Let it cross to another process, as the errors of a `ProcessPoolExecutor` do."""
        return api_error, (self.status, self._body)


class InvalidArgument(ApiError):
    """An argument is missing, out of range or of the wrong kind; `details["field"]` names it."""


class NotPermitted(ApiError):
    """The server wants an access token, or one for more than this."""


class NotFound(ApiError):
    """There is no such job, queue, schedule or worker."""


class StaleToken(ApiError):
    """The job is not held under this token, or no longer: write nothing more for it."""


class WrongState(ApiError):
    """The state of the job does not allow this."""


class IdConflict(ApiError):
    """The same `id` or `request_id` came before with other content."""


class TooLarge(ApiError):
    """A value exceeds its size limit, such as 1 MiB for a payload."""


class QueueFull(ApiError):
    """The queue has reached its limit, and no capacity became free in time."""


_BY_CODE: dict[str, type[ApiError]] = {
    "invalid_argument": InvalidArgument,
    "invalid_json": InvalidArgument,
    "dependency_cycle": InvalidArgument,
    "unauthorized": NotPermitted,
    "forbidden": NotPermitted,
    "not_found": NotFound,
    "stale_token": StaleToken,
    "stale_session": StaleToken,
    "wrong_state": WrongState,
    "id_conflict": IdConflict,
    "payload_too_large": TooLarge,
    "queue_full": QueueFull,
}


def api_error(status: int, body: dict[str, Any]) -> ApiError:
    """Return the error that a server returned, in the class of its code."""
    return _BY_CODE.get(str(body.get("code")), ApiError)(status, body)


def with_option_names(message: str) -> str:
    """Return a server's message with the names that the caller wrote."""
    message = re.sub(r"items\[\d+\](\.|: )", "", message)
    message = re.sub(r"(?<![^ `])work_(id|type)\b", r"\1", message)
    return re.sub(
        r"`([\w.]+)_ms`( must)?", lambda it: f"`{it[1]}`" + (", converted to milliseconds, must" if it[2] else ""), message
    )


class JobEnded(QuorateError):
    """A job whose result is wanted did not complete. `job` is the job as it ended."""

    def __init__(self, job: Job) -> None:
        what: str = "was cancelled" if job.state == "cancelled" else job.state
        if job.dead_letter_of:
            end = "was deleted or completed without a result" if job.state == "completed" else what
            what = f"failed in queue {job.dead_letter_of}, and its dead letter {end}"
        super().__init__(f"job {job.id} {what}" + (f": {job.error}" if job.error else ""))
        #: The job as it ended.
        self.job = job

    def __reduce__(self) -> tuple[Any, ...]:
        """Let it cross to another process."""
        return JobEnded, (self.job,)


class WaitTimedOut(QuorateError, TimeoutError):
    """A `receive` or `gather` didn't end in time. Later attempts get the same timeout."""

    #: The name of a `gather`, which a retry of the job may repeat.
    _set: str | None = None


class Suspended(BaseException):
    """Unwinds the function of a job that this worker no longer holds. Don't catch it.

    The job was released for a wait or a drain, has lost its lease, or has exceeded the limits for saved values.
    A workflow also unwinds for a step's backoff, a restart, a run that leaves its path, or a mistake that fails the job.
    """


class Refuse(Exception):
    """Raise this in a worker's function to end the job as failed, without another attempt."""


class StepFailed(Refuse):
    """A workflow's step has used up its attempts. Every run gets the same error. Uncaught, it fails the job."""

    def __init__(self, step: str, type: str, message: str) -> None:
        super().__init__(step, type, message)
        #: The step's name.
        self.step = step
        #: The class name of the step's exception, without its module.
        self.type = type
        #: The first 1 KiB of that exception's message.
        self.message = message

    def __str__(self) -> str:
        return f"step {self.step} failed: {self.type}: {self.message}"


class ChildFailed(StepFailed):
    """A child has failed, was cancelled or has expired. `step` names the set or batch; `message` is the child's error."""

    def __init__(self, step: str, counts: Counts, outcome: Outcome[Any] | None) -> None:
        super().__init__(step, "ChildFailed", "" if outcome is None else outcome.error or "")
        self.args = step, counts, outcome
        #: How many children are in each state.
        self.counts = counts
        #: The first unsuccessful child; `None` if all of those are outside the access token's queues.
        self.outcome = outcome

    def __str__(self) -> str:
        text = f"{self.counts.unsuccessful} of {self.counts.total} children of {self.step} were unsuccessful"
        if self.outcome is None:
            return f"{text}, outside the access token's queues"
        what = "was cancelled" if self.outcome.state == "cancelled" else self.outcome.state
        return f"{text}: child {self.outcome.id} {what}" + (f": {self.message}" if self.message else "")


class Retry(Exception):
    """Raise this in a worker's function to have the job tried again `after` that many seconds. The attempt counts.

    With `pause_share`, no job of this job's share and queue starts for that many seconds, up to 24 hours.
    `pause_queue` does the same for the whole queue.
    """

    #: For subclasses that don't call `__init__`.
    pause_share: Seconds | None = None
    pause_queue: Seconds | None = None

    @checks_options
    def __init__(
        self,
        reason: str = "",
        *,
        after: Seconds | None = None,
        pause_share: Seconds | None = None,
        pause_queue: Seconds | None = None,
    ) -> None:
        super().__init__(reason)
        # A wrong time raises within the job's function, so the job's error shows the line.
        if after is not None:
            milliseconds("after", after)
        as_pause(pause_share, pause_queue)
        #: Seconds for which the job's share is paused; `None` or 0: no pause.
        self.pause_share = pause_share
        #: The same for the job's queue.
        self.pause_queue = pause_queue
        #: Seconds until the next attempt; `None`: by the job's backoff.
        self.after = after
