"""Queues and their settings."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any, TypedDict
from urllib.parse import quote

from ._options import check_options
from .jobs import Seconds, milliseconds


class QueueSettings(TypedDict, total=False):
    """The settings to change. `None` removes a limit or a default. `docs/queues.md` explains them."""

    paused: bool
    #: Whether only workers that name the queue get its jobs.
    private: bool
    #: How many jobs may run at once.
    max_leased: int | None
    #: How much the jobs that start within any `rate_period` (default: 1 s) may cost. A job's default cost is 1.
    rate: int | None
    rate_period: Seconds | None
    #: The same as `rate` without a period.
    rate_per_second: int | None
    #: The same limits for each share (tenant key).
    share_max_leased: int | None
    share_rate: int | None
    share_rate_period: Seconds | None
    #: The limits for unfinished jobs and their payloads.
    max_jobs: int | None
    max_bytes: int | None
    #: The defaults for its jobs.
    default_lease: Seconds | None
    max_attempts: int | None
    max_age: Seconds | None
    #: The dead-letter queue, and after how many attempts jobs move there.
    dead_letters_to: str | None
    dead_letters_after: int | None
    #: How long smaller jobs may overtake a job that waits for capacity.
    reserve_after: Seconds | None


_SPANS = ("rate_period", "share_rate_period", "default_lease", "max_age", "reserve_after")


@dataclass(frozen=True, slots=True)
class Queue:
    """A queue as a server has reported it."""

    name: str
    paused: bool
    #: The number of jobs in each state.
    counts: Mapping[str, int]
    #: Its settings, as `set_queue` takes them.
    settings: Mapping[str, Any]
    #: The whole response, with the names of the HTTP API.
    raw: Mapping[str, Any] = field(repr=False)

    @property
    def paused_until(self) -> datetime | None:
        """The end of its timed pause, if it has one. `paused` is only for a pause without an end."""
        until = self.raw.get("paused_until_ms")
        return None if until is None else datetime.fromtimestamp(until / 1000, UTC)

    @classmethod
    def of(cls, raw: Mapping[str, Any]) -> Queue:
        """Read a queue of the HTTP API."""
        settings = {name: raw[name] for name in QueueSettings.__annotations__ if raw.get(name) is not None}
        settings |= {name: it / 1000 for name in _SPANS if (it := raw.get(f"{name}_ms")) is not None}
        if "rate_per_second" in settings:
            # A server accepts only one name for the rate.
            settings.pop("rate", None)
            settings.pop("rate_period", None)
        return cls(raw["queue"], bool(raw.get("paused")), raw.get("by_status", {}), settings, raw)


def as_settings(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return settings as `PUT /queues/{name}` takes them."""
    body: dict[str, Any] = {}
    for name, value in settings.items():
        check_options([name], QueueSettings.__annotations__, "a queue")
        body |= {f"{name}_ms": None if value is None else milliseconds(name, value)} if name in _SPANS else {name: value}
    return body


def queue_path(name: str) -> str:
    """Return the path of a queue in the HTTP API."""
    if not name:
        raise ValueError("the name of a queue must not be empty")
    return f"/queues/{quote(name, safe='')}"
