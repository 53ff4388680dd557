"""What a job has saved in order to resume."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Literal

#: A receive with its message is `signalled`. A sleep that has lasted its time is `timed_out`.
WaitStatus = Literal["waiting", "signalled", "timed_out"]


@dataclass(frozen=True)
class Message[T]:
    """What `job.receive` returns."""

    topic: str
    value: T


@dataclass(frozen=True, slots=True)
class SavedError:
    """The error of a step's latest attempt, in a workflow."""

    type: str
    message: str
    attempt: int
    #: Whether the step gets no further attempt. Otherwise `retry_in` has the seconds until the next one.
    is_final: bool
    retry_in: float | None = None
    #: Whether a retry of the job would run the step again. Only `Job.saved` has it.
    reruns: bool | None = None

    @classmethod
    def of(cls, raw: Mapping[str, Any]) -> SavedError:
        """Read an error of the HTTP API."""
        retry_in = raw["retry_in_ms"] / 1000 if "retry_in_ms" in raw else None
        return cls(raw["type"], raw["message"], raw["attempt"], raw["final"], retry_in, raw.get("reruns"))


@dataclass(frozen=True, slots=True)
class SavedWait:
    """A sleep, a receive or a child set."""

    status: WaitStatus
    #: The message with its `topic` and `value`, or the children's counts.
    value: Any


@dataclass(frozen=True, slots=True)
class Saved:
    """A job's saved values, as JSON. A completed job has no values."""

    steps: Mapping[str, Any]
    waits: Mapping[str, SavedWait]
    #: The last checkpoint and its number; `None` and 0 if there is none.
    checkpoint: Any
    number: int
    #: A workflow's failed steps, and how often it has restarted.
    errors: Mapping[str, SavedError] = field(default_factory=dict)
    restarts: int = 0

    @classmethod
    def of(cls, raw: Mapping[str, Any]) -> Saved:
        """Read a response of the HTTP API."""
        waits = {name: SavedWait(it["status"], it["value"]) for name, it in raw["waits"].items()}
        errors = {name: SavedError.of(it) for name, it in raw.get("errors", {}).items()}
        return cls(raw["steps"], waits, raw["checkpoint"], raw["number"], errors, raw.get("restarts", 0))


@dataclass(frozen=True, slots=True)
class SavedSummary:
    """What a job has saved, without the values of its steps and messages."""

    #: The names of its steps, oldest first.
    steps: list[str]
    waits: Mapping[str, WaitStatus]
    #: The sleep, receive or child set that it waits for now.
    waiting_for: str | None
    #: The last checkpoint and its number; `None` and 0 if there is none.
    checkpoint: Any
    number: int
    #: A workflow's failed steps, and how often it has restarted.
    failed_steps: Mapping[str, SavedError] = field(default_factory=dict)
    restarts: int = 0
    #: The topic of each unread message, oldest first, and how many messages the job's completion has dropped.
    unread_messages: list[str] = field(default_factory=list)
    dropped_messages: int = 0
    #: The steps that have begun, and have no outcome yet.
    started_steps: list[str] = field(default_factory=list)
    #: Why the workflow is stopped, if a run has left the path of its earlier runs.
    stopped: str | None = None

    @classmethod
    def of(cls, raw: Mapping[str, Any]) -> SavedSummary:
        """Read the field `saved` of a job."""
        steps, waits = [it["name"] for it in raw["steps"]], {it["name"]: it["status"] for it in raw["waits"]}
        return cls(
            steps,
            waits,
            raw.get("waiting_for"),
            raw["checkpoint"],
            raw["number"],
            {it["name"]: SavedError.of(it) for it in raw.get("failed_steps", ())},
            raw.get("restarts", 0),
            [it["topic"] for it in raw.get("unread_messages", ())],
            raw.get("dropped_messages", 0),
            list(raw.get("started_steps", ())),
            (raw.get("stopped") or {}).get("reason"),
        )
