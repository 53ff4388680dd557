"""Which of the jobs are meant, what to change of them, and what they failed with."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any, TypedDict
from urllib.parse import quote, urlencode

from ._options import check_options
from .jobs import Seconds, State, as_sent, since_epoch


class JobFilter(TypedDict, total=False):
    """The jobs that meet all of these conditions; without any, all jobs."""

    #: Their ids, at most 1000. Not for `list`, `count` and `errors`.
    ids: Iterable[str]
    #: The queue that they are in.
    queue: str
    #: Their state, or several that will do.
    state: State | Iterable[State]
    #: What kind of job they are.
    type: str
    #: Their share (tenant key).
    share: str
    #: Keys and values that they all have.
    tags: Mapping[str, str]
    #: The worker that had them last.
    node_id: str
    #: What their error has in it, in capitals or not.
    error: str
    #: What they failed with: one of `errors`, or its id.
    error_group: ErrorGroup | str
    #: What their payload has in it, in capitals or not.
    text: str
    #: They were added before this.
    added_before: datetime
    #: They were added then, or later.
    added_since: datetime
    #: They ended then, or later.
    ended_since: datetime
    #: They ended before this.
    ended_before: datetime
    #: They wait for a message in the receive of this name, or with `"*"` in any.
    waiting_for: str
    #: Whether they are workflows that a deploy has stopped.
    stopped: bool
    #: Whether to search the archive too. Only for `list`, `count` and `discard_all`.
    archived: bool


class JobChanges(TypedDict, total=False):
    """What to change of a job. What is left out stays as it is."""

    #: The queue that it waits in from now on.
    queue: str
    #: 0 to 100; higher goes first.
    priority: int
    #: It can be claimed after this; 0: at once.
    delay: Seconds
    #: It can be claimed from then on.
    run_at: datetime
    #: Keys and values to set; `None` takes one away. Others stay.
    tags: Mapping[str, str | None]
    #: What the worker gets.
    payload: Any


@dataclass(frozen=True, slots=True)
class ErrorGroup:
    """Jobs whose errors differ in numbers and ids alone."""

    id: str
    #: The error, with `#` for each word that has a digit.
    error: str
    #: How many jobs have it.
    count: int
    #: When the first of them ended, and the last.
    first_at: datetime
    last_at: datetime
    #: The id of the job that ended last, and its error.
    job: str
    example: str
    #: How many of the jobs each queue has: the 20 queues with the most.
    queues: Mapping[str, int] = field(default_factory=dict, hash=False)

    @classmethod
    def of(cls, raw: Mapping[str, Any]) -> ErrorGroup:
        """Read a group of the HTTP API."""
        first, last = (datetime.fromtimestamp(raw[at] / 1000, UTC) for at in ("first_at_ms", "last_at_ms"))
        return cls(raw["id"], raw["error"], raw["count"], first, last, raw["work_id"], raw["example"], raw["queues"])


_NAMES = {"type": "work_type", "ids": "work_ids"}


def as_where(filter: Mapping[str, Any]) -> dict[str, Any]:
    """Return a filter as `POST /work/bulk` takes it."""
    where: dict[str, Any] = {}
    for name, value in filter.items():
        check_options([name], JobFilter.__annotations__, "a filter")
        if name in ("state", "ids"):
            value = [value] if isinstance(value, str) else list(value or ())
        if value is None or value == []:
            # The servers would take it for no condition, and find more jobs than were meant.
            raise ValueError(f"{name} is {filter[name]!r}: leave it out to match all jobs")
        if name in ("added_before", "added_since", "ended_since", "ended_before"):
            where[f"{name}_ms"] = since_epoch(name, value)
        else:
            where[_NAMES.get(name, name)] = value.id if isinstance(value, ErrorGroup) else value
    return where


def as_query(filter: Mapping[str, Any]) -> str:
    """Return a filter as the query of `GET /work/count`."""
    if "ids" in filter:
        raise TypeError("ids is only for calls that change jobs; use `get` to read a job")
    where = as_where(filter)
    for switch in where.keys() & {"archived", "stopped"}:
        where[switch] = str(where[switch]).lower()
    where["tag"] = [f"{key}:{value}" for key, value in where.pop("tags", {}).items()]
    return urlencode(where, doseq=True, quote_via=quote)


def as_change(changes: Mapping[str, Any]) -> dict[str, Any]:
    """Return changes as `POST /work/change` takes them."""
    check_options(changes, JobChanges.__annotations__, "a change")
    body = as_sent(changes.get("payload"), {name: value for name, value in changes.items() if name != "payload"})
    del body["payload"]
    if "tags" in body:
        body["tags"] = changes["tags"]  # Only adds drop trace tags.
    return body | ({"payload": changes["payload"]} if "payload" in changes else {})
