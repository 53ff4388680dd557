"""Schedules: jobs that come again and again."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any, Literal
from urllib.parse import quote
from zoneinfo import ZoneInfo

from ._options import check_options
from .jobs import JobOptions, Seconds, as_sent, milliseconds


class ScheduleOptions(JobOptions, total=False):
    """When jobs come, and what can be said of each, but for `id`, `depends_on` and `unique`."""

    #: The times, as `cron` has them: `minute hour day month weekday`, or `@daily`.
    cron: str
    #: The time zone of `cron`: UTC unless it says otherwise.
    time_zone: str | ZoneInfo
    #: Instead of `cron`: one comes every so long, counted from 1970 on, so that an hour is each full hour.
    every: Seconds
    #: What becomes of times at which no server ran: the last one gets its job late, or none does, or all do.
    missed: Literal["none", "last", "all"]
    #: With `all`: how many at the most.
    missed_max: int
    #: What becomes of a time at which the job before has not ended: it gets its job, or none.
    overlap: Literal["add", "skip"]
    #: Whether none come for now.
    paused: bool


@dataclass(frozen=True, slots=True)
class Schedule:
    """A schedule as it stood when a server was asked."""

    name: str
    cron: str | None
    time_zone: str | None
    every: timedelta | None
    #: Whether it adds no jobs for now.
    paused: bool
    #: The coming times, also of one that is paused.
    times: Sequence[datetime]
    #: The id of the last job that it added.
    last: str | None
    #: How many jobs it has added.
    added: int
    #: How many times got none.
    skipped: int
    #: Everything that the server said, by the names of the HTTP API.
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False)

    @classmethod
    def of(cls, raw: Mapping[str, Any]) -> Schedule:
        """Read a schedule of the HTTP API."""
        return cls(
            name=raw["schedule"],
            cron=raw.get("cron"),
            time_zone=raw.get("time_zone"),
            every=timedelta(milliseconds=raw["every_ms"]) if "every_ms" in raw else None,
            paused=raw["paused"],
            times=[datetime.fromtimestamp(at / 1000, UTC) for at in raw["times_ms"]],
            last=raw["last_work_id"],
            added=raw["added"],
            skipped=raw["skipped"],
            raw=raw,
        )


def as_schedule(payload: Any, options: Mapping[str, Any]) -> dict[str, Any]:
    """Return a schedule as `PUT /schedules/{name}` takes it."""
    body: dict[str, Any] = {}
    of_job: dict[str, Any] = {}
    for name, value in options.items():
        check_options([name], ScheduleOptions.__annotations__, "a schedule")
        if value is None:
            continue
        if name in JobOptions.__annotations__:
            of_job[name] = value
        elif name == "every":
            body["every_ms"] = milliseconds(name, value)
        elif isinstance(value, ZoneInfo):
            body[name] = str(value)
        else:
            body[name] = value
    return body | {"job": as_sent(payload, of_job)}


def path(name: str) -> str:
    """Return the path of a schedule."""
    if not name:
        raise ValueError("the name of a schedule must not be empty")
    return f"/schedules/{quote(name, safe='')}"
