"""Client of Quorate, the work queue that stays up.

import quorate

queue = quorate.Client()
print(queue.add({"to": "a@example.org"}, queue="mail").result())
"""

from ._handles import AsyncAdded, AsyncClaimed
from ._logs import JobIdFilter
from .aio import AsyncClient
from .app import AddedTask, App, AsyncAddedTask, Task
from .bulk import ErrorGroup, JobChanges, JobFilter
from .client import Added, Claimed, Client
from .errors import (
    ApiError,
    IdConflict,
    InvalidArgument,
    JobEnded,
    NotFound,
    NotPermitted,
    OutcomeUnknown,
    QueueFull,
    QuorateError,
    Refuse,
    Retry,
    StaleToken,
    Suspended,
    TooLarge,
    Unreachable,
    WaitTimedOut,
    WrongState,
)
from .jobs import Ability, Attempt, Backoff, Dependency, Job, JobOptions
from .queues import Queue, QueueSettings
from .saved import Saved, SavedSummary, SavedWait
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
    "AsyncClaimed",
    "AsyncClient",
    "Attempt",
    "Backoff",
    "Claimed",
    "Client",
    "Dependency",
    "ErrorGroup",
    "IdConflict",
    "InvalidArgument",
    "Job",
    "JobChanges",
    "JobEnded",
    "JobFilter",
    "JobIdFilter",
    "JobOptions",
    "NotFound",
    "NotPermitted",
    "OutcomeUnknown",
    "Queue",
    "QueueFull",
    "QueueSettings",
    "QuorateError",
    "Refuse",
    "Retry",
    "Saved",
    "SavedSummary",
    "SavedWait",
    "Schedule",
    "ScheduleOptions",
    "StaleToken",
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
