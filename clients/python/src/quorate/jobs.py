"""Jobs as they are added, and as they stand."""

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any, Literal, TypedDict

from ._base_errors import result_omitted
from ._multidicts import checked_multidicts, has_multidicts
from ._options import check_options
from ._retry_for import retry_policy
from ._tags import fit_trace_tags, option_tags
from ._unique import key_of
from .children import Counts
from .saved import SavedSummary

#: The limits that remove the result of a completed job.
REMOVAL = "its retention has ended (see `queue retention`), or a shortage of memory or disk has evicted it"
#: A time span: seconds, or a `timedelta`.
Seconds = float | timedelta

State = Literal["scheduled", "blocked", "pending", "claimed", "running", "completed", "failed", "cancelled", "expired"]

#: The states in which a job has ended.
ENDED: frozenset[str] = frozenset({"completed", "failed", "cancelled", "expired"})

#: The longest pause that a worker can give a share or a queue, ms.
_PAUSE_MAX = 24 * 3600 * 1000


class Backoff(TypedDict, total=False):
    """How long a job waits after its failed attempt n: `initial` · `factor`ⁿ⁻¹, at most `max`, ± `jitter`."""

    initial: Seconds
    factor: float
    max: Seconds
    jitter: float


class JobOptions(TypedDict, total=False):
    """What can be said of a job besides its payload. What is left out is the server's default."""

    #: Its id: adding it again changes nothing.
    id: str
    #: A key of 1 to 4096 bytes, or `True` for a hash of the payload. If an unfinished job has the same queue, type and key,
    #: nothing is added, and the handle is that job's.
    unique: str | bool
    #: Requires `unique`. `skip` (default) merges into any such job. `follow` merges only into a job that hasn't started.
    #: `replace` is like `follow`, and gives that job this payload, cost and delay.
    on_duplicate: Literal["skip", "follow", "replace"]
    #: The queue that it waits in.
    queue: str
    #: What kind of job it is: a worker can ask for certain types.
    type: str
    #: 0 to 100; higher goes first.
    priority: int
    #: It can be claimed after this.
    delay: Seconds
    #: It can be claimed from then on.
    run_at: datetime
    #: How long a worker holds it without a sign of life.
    lease: Seconds
    #: How many times it may be tried.
    max_attempts: int
    #: Instead of `max_attempts`: it gets enough attempts for its backoff delays to last this long.
    retry_for: Seconds
    #: How long it waits after a failed attempt.
    backoff: Backoff
    #: It expires unless it is claimed within this time after the enqueue. That includes its delay, so it must be longer.
    expires_in: Seconds
    #: Jobs, or their ids, that must complete first.
    depends_on: Iterable[Any]
    #: What becomes of it when one of them does not.
    on_dependency_failure: Literal["fail", "run"]
    #: Jobs of a group run one after the other. `None` clears a task's group.
    group: str | None
    #: Keys and values to find it by.
    tags: Mapping[str, str]
    #: What a worker must have to get it: an amount, which no other job has meanwhile, or a kind.
    needs: Mapping[str, int | str]
    #: How many of `depends_on` must complete: all unless it says otherwise.
    depends_min: int
    #: No attempt lasts longer.
    run_max: Seconds
    #: Whose it is: shares take turns, however many jobs each has. A queue can limit each share.
    share: str
    #: How much each start counts towards the rates of its queue and its share, for example its tokens. Default: 1.
    cost: int
    #: If this makes the queue: whether only workers that name it get its jobs.
    private: bool


class Ability(TypedDict, total=False):
    """What a worker says of itself, and wants to know, when it asks for jobs."""

    #: What it has for all of its jobs together, by name: an amount, a kind, or several kinds.
    capacity: Mapping[str, int | str | Sequence[str]]
    #: 0 to 100: of the workers that wait, the highest gets a job first.
    rank: int
    #: Whether a job comes with what has become of those that it depends on: `job.dependencies`.
    dependencies: bool


_SPANS = {"delay": "delay_ms", "lease": "lease_ms", "expires_in": "expires_in_ms", "run_max": "run_max_ms"}
_NAMES = {"id": "work_id", "type": "work_type"}
_BACKOFF_SPANS = {"initial": "initial_ms", "max": "max_ms"}
#: The fields of the HTTP API that a claim passes on unchanged.
_CLAIM_FIELDS = {"node_id", "session", "request_id", "labels", "lease_ms", "queue", "work_type", "work_types", "capabilities"}


def milliseconds(name: str, span: Seconds) -> int:
    """Return a time span as the servers count it. Raises `ValueError` for none, with the name of the argument."""
    seconds = span.total_seconds() if isinstance(span, timedelta) else span
    if not isinstance(seconds, int | float) or not math.isfinite(seconds):
        raise ValueError(f"{name} must be a number of seconds or a timedelta, got {span!r}")
    return round(seconds * 1000)


def as_pause(pause_share: Seconds | None, pause_queue: Seconds | None) -> dict[str, int]:
    """Return the pause fields of `fail` and `release`; none for 0. Raises `ValueError` if a pause is out of range."""
    fields = {}
    for name, span in (("pause_share", pause_share), ("pause_queue", pause_queue)):
        pause = 0 if span is None else milliseconds(name, span)
        if not 0 <= pause <= _PAUSE_MAX:
            raise ValueError(f"{name} must be from 0 to {_PAUSE_MAX // 1000} seconds (24 hours), got {span!r}")
        if pause:
            fields[f"{name}_ms"] = pause
    return fields


def since_epoch(name: str, at: datetime) -> int:
    """Return a point in time as the servers count it. Raises `ValueError` for none, with the name of the argument."""
    if not isinstance(at, datetime):
        raise ValueError(f"{name} must be a datetime with a time zone, got {at!r}")
    if at.tzinfo is None:
        raise ValueError(f"{name} needs a time zone, as in datetime.now(UTC)")
    return round(at.timestamp() * 1000)


def check_ability(ability: Mapping[str, Any], what: str, *others: str) -> None:
    """Raise `TypeError` for an unknown option of a claim or a worker. `others` are the caller's own options."""
    if "queues" in ability:
        raise TypeError(f"unknown option 'queues' for {what}; pass each queue as a positional argument")
    check_options(ability.keys() - _CLAIM_FIELDS, [*others, "lease", *Ability.__annotations__], what)


def merged_options(general: Mapping[str, Any], specific: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options of two levels. A specific `retry_for` replaces a general `max_attempts`, and vice versa."""
    merged = {**general, **specific}
    if specific.get("retry_for") is not None:
        if specific.get("max_attempts") is not None:
            raise ValueError("retry_for and max_attempts can't be combined; remove one of them")
        merged.pop("max_attempts", None)
    elif specific.get("max_attempts") is not None:
        merged.pop("retry_for", None)
    return merged


def _as_backoff(backoff: Any) -> dict[str, Any]:
    if not isinstance(backoff, Mapping):
        raise TypeError(f'backoff must be a dict in seconds, like {{"initial": 5, "factor": 2, "max": 300}}, got {backoff!r}')
    check_options((it for it in backoff if it not in ("initial_ms", "max_ms")), Backoff.__annotations__, "backoff")
    return {
        _BACKOFF_SPANS.get(key) or key: milliseconds(f"backoff[{key!r}]", it) if key in _BACKOFF_SPANS else it
        for key, it in backoff.items()
        if it is not None
    }


def as_sent(payload: Any, options: Mapping[str, Any]) -> dict[str, Any]:
    """Return a job as `POST /work/add` takes it."""
    if has_multidicts():
        payload, _ = checked_multidicts([payload, options.get("tags")])
    body: dict[str, Any] = {"payload": payload}
    for name, value in options.items():
        if name not in JobOptions.__annotations__:
            check_options([name], JobOptions.__annotations__, "a job")
        if value is None:
            continue
        if name in _SPANS:
            body[_SPANS[name]] = milliseconds(name, value)
        elif name == "run_at":
            body["run_at_ms"] = since_epoch(name, value)
        elif name == "depends_on":
            several = [value] if isinstance(value, str) or hasattr(value, "id") else value
            if not isinstance(several, Iterable):
                raise TypeError(f"depends_on must be a list of added jobs or their ids, got {value!r}")
            body[name] = [getattr(job, "id", job) for job in several]
        elif name == "backoff":
            body[name] = _as_backoff(value)
        else:
            body[_NAMES.get(name, name)] = value
    if "retry_for" in body:
        body = merged_options({}, body)
        body |= retry_policy(milliseconds("retry_for", body.pop("retry_for")), **body.get("backoff", {}))
    if body.get("unique") is True:
        body["unique"] = key_of(payload)
    elif body.get("unique") is False:
        del body["unique"]
        body.pop("on_duplicate", None)
    if "tags" in body and isinstance(body["tags"], Mapping):
        body["tags"] = fit_trace_tags(body["tags"], reserved=option_tags(body))
    return body


@dataclass(frozen=True, slots=True)
class Attempt:
    """An entry of a job's history."""

    #: Its number, from 1. The attempt after a release has the same number.
    attempt: int
    #: How it ended, such as `failed` or `released`; `None` while it runs.
    end: str | None = None
    error: str | None = None
    #: Why it was released.
    reason: str | None = None


@dataclass(frozen=True, slots=True)
class Job:
    """A job as it stood when a server was asked."""

    id: str
    state: State
    queue: str = ""
    type: str = ""
    payload: Any = None
    priority: int = 0
    #: How many attempts have counted so far.
    attempt: int = 0
    max_attempts: int = 0
    #: The last progress that a worker reported.
    progress: Any = None
    #: What it produced. Reading it raises `ResultOmitted` if it couldn't be stored.
    result: Any = None
    #: The last error that a worker reported.
    error: str | None = None
    tags: Mapping[str, str] = field(default_factory=dict)
    #: Everything that the server said, by the names of the HTTP API.
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False)
    #: Its share (tenant key).
    share: str | None = None
    #: The source queue, if it was moved to a dead-letter queue.
    dead_letter_of: str | None = None
    #: The sleep, receive or child set that it waits for.
    waiting_for: str | None = None
    #: Why its result couldn't be stored, although it completed.
    result_omitted: str | None = None
    #: Whether it comes from the archive, so that it can't be retried or changed.
    archived: bool = False

    @property
    def attempts(self) -> list[Attempt]:
        """Its recorded attempts, oldest first. A claim doesn't return them."""
        return [Attempt(it["attempt"], it.get("end"), it.get("error"), it.get("reason")) for it in self.raw.get("attempts", ())]

    @property
    def saved(self) -> SavedSummary | None:
        """Its steps, waits and last checkpoint, if it has any. Only `get` and `wait` return them."""
        return SavedSummary.of(self.raw["saved"]) if self.raw.get("saved") else None

    @property
    def children(self) -> Counts | None:
        """The counts of a batch, or of a workflow's latest `call` or `gather`. Only `get` and `wait` return them."""
        return Counts.of(self.raw["children"]) if self.raw.get("children") else None

    @property
    def has_ended(self) -> bool:
        """Whether it will not change any more, unless somebody retries it."""
        return self.state in ENDED

    @classmethod
    def of(cls, raw: Mapping[str, Any]) -> Job:
        """Read a job of the HTTP API."""
        same = (
            "state",
            "queue",
            "payload",
            "priority",
            "attempt",
            "max_attempts",
            "progress",
            "result",
            "error",
            "tags",
            "share",
            "dead_letter_of",
            "waiting_for",
            "result_omitted",
            "archived",
        )
        known = {name: raw[name] for name in same if raw.get(name) is not None}
        if "result_omitted" in known:
            known.pop("result", None)  # The stored value may be a substitute.
        kind = JobWithOmittedResult if "result_omitted" in known else cls
        return kind(id=raw["work_id"], type=raw.get("work_type", ""), raw=raw, **known)


@dataclass(frozen=True, slots=True)
class JobWithOmittedResult(Job):
    """A completed job whose result couldn't be stored. `None` would look like a result."""

    result: Any = field(init=False, repr=False, compare=False)

    def __getattr__(self, name: str) -> Any:
        if name == "result":
            raise result_omitted(self.id, str(self.result_omitted))
        return object.__getattribute__(self, name)

    def __reduce__(self) -> tuple[Any, ...]:
        return Job.of, (self.raw,)


def stored_result(job: Job) -> Any:
    """Return a job's result, or `None` if that is omitted."""
    return job.result if job.result_omitted is None else None


def has_succeeded(job: Job) -> bool:
    """Return whether a job's work was done. Deleting a moved dead letter also completes it, but without a result."""
    has_result = job.result_omitted is not None or job.result is not None
    return job.state == "completed" and (job.dead_letter_of is None or has_result)


def has_lost_result(job: Job) -> bool:
    """Return whether a completed job may have had a result that is no longer stored."""
    return job.state == "completed" and bool(job.raw.get("tombstone")) and job.result_omitted is None and job.result is None


@dataclass(frozen=True, slots=True)
class Dependency:
    """What has become of a job that another one depends on."""

    id: str
    state: State
    #: What it produced. Reading it raises `LookupError` if it is `omitted`.
    result: Any = None
    #: Whether the result couldn't be stored, is gone, or exceeded the claim's 1 MiB of results and couldn't be read.
    omitted: bool = False
    #: Why the result couldn't be stored.
    omitted_reason: str | None = None


@dataclass(frozen=True, slots=True)
class OmittedDependency(Dependency):
    """A dependency whose result the claim lacks."""

    result: Any = field(init=False, repr=False, compare=False)
    omitted: bool = True

    def __getattr__(self, name: str) -> Any:
        if name == "result":
            if self.omitted_reason is not None:
                raise result_omitted(self.id, self.omitted_reason)
            limits = (
                f"a claim has at most 1 MiB of results and this client couldn't read the others (scope `read`), or {REMOVAL}"
            )
            raise LookupError(f"the result of job {self.id} is omitted: {limits}")
        return object.__getattribute__(self, name)

    def __reduce__(self) -> tuple[Any, ...]:
        return OmittedDependency, (self.id, self.state, self.omitted, self.omitted_reason)
