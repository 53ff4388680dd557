"""Client of Quorate, the work queue that stays up.

import quorate

queue = quorate.Client()
print(queue.add({"to": "a@example.org"}, queue="mail").result())
"""

from ._child_batches import AsyncBatch
from ._child_outcomes import AsyncChildren, Children
from ._handles import AsyncAdded, AsyncClaimed
from ._logs import JobIdFilter
from ._outbox import OutboxId
from ._step_options import AsyncStepOptions, StepOptions
from .aio import AsyncClient
from .app import AddedTask, App, AsyncAddedTask, Task
from .bulk import ErrorGroup, JobChanges, JobFilter
from .children import Counts, JobDescription, Outcome
from .client import Added, Batch, Claimed, Client
from .errors import (
    ApiError,
    ChildFailed,
    IdConflict,
    InvalidArgument,
    JobEnded,
    NotFound,
    NotPermitted,
    OutcomeUnknown,
    QueueFull,
    QuorateError,
    Refuse,
    ResultOmitted,
    Retry,
    StaleToken,
    StepFailed,
    Suspended,
    TooLarge,
    Unreachable,
    WaitTimedOut,
    WrongState,
)
from .jobs import Ability, Attempt, Backoff, Dependency, Job, JobOptions
from .queues import Queue, QueueSettings
from .saved import Message, Saved, SavedError, SavedSummary, SavedWait
from .schedules import Schedule, ScheduleOptions
from .worker import Worker, current_job, worker

__all__ = [
    "Ability",
    "Added",
    "AddedTask",
    "ApiError",
    "App",
    "AsyncAdded",
    "AsyncAddedTask",
    "AsyncBatch",
    "AsyncChildren",
    "AsyncClaimed",
    "AsyncClient",
    "AsyncStepOptions",
    "Attempt",
    "Backoff",
    "Batch",
    "ChildFailed",
    "Children",
    "Claimed",
    "Client",
    "Counts",
    "Dependency",
    "ErrorGroup",
    "IdConflict",
    "InvalidArgument",
    "Job",
    "JobChanges",
    "JobDescription",
    "JobEnded",
    "JobFilter",
    "JobIdFilter",
    "JobOptions",
    "Message",
    "NotFound",
    "NotPermitted",
    "OutboxId",
    "Outcome",
    "OutcomeUnknown",
    "Queue",
    "QueueFull",
    "QueueSettings",
    "QuorateError",
    "Refuse",
    "ResultOmitted",
    "Retry",
    "Saved",
    "SavedError",
    "SavedSummary",
    "SavedWait",
    "Schedule",
    "ScheduleOptions",
    "StaleToken",
    "StepFailed",
    "StepOptions",
    "Suspended",
    "Task",
    "TooLarge",
    "Unreachable",
    "WaitTimedOut",
    "Worker",
    "WrongState",
    "current_job",
    "worker",
]
