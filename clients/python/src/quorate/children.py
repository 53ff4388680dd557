"""Child jobs as they are described, and as they have ended."""

from collections.abc import Mapping
from dataclasses import dataclass, field, fields
from typing import Any, Literal, Protocol, cast

from ._base_errors import ResultOmitted

ChildState = Literal["unfinished", "completed", "failed", "cancelled", "expired"]


class _Loader(Protocol):
    def load(self, value: Any) -> Any:
        """Return the value that some JSON means."""


class JobDescription[R](dict[str, Any]):
    """What `task.job(…)` returns: a job's `payload` and options. It also knows the type of the job's result."""

    _codec: _Loader | None = None

    def __reduce__(self) -> tuple[Any, ...]:
        """Let it cross to another process, as a plain `dict`."""
        return dict, (dict(self),)


class DescribesJobs[**P, R](Protocol):
    """A task of an `App` or of Django."""

    def job(self, /, *args: P.args, **kwargs: P.kwargs) -> JobDescription[R]:
        """Describe a call."""


@dataclass(frozen=True, slots=True)
class Counts:
    """How many children a `gather` or a batch has, and how many of the added children are in each state."""

    total: int
    added: int
    unfinished: int
    completed: int
    failed: int
    cancelled: int
    expired: int

    @property
    def unsuccessful(self) -> int:
        """How many children have failed, were cancelled or have expired."""
        return self.failed + self.cancelled + self.expired

    @classmethod
    def of(cls, raw: Mapping[str, Any]) -> Counts:
        """Read counts of the HTTP API."""
        return cls(*(raw[it.name] for it in fields(cls)))


@dataclass(frozen=True)
class Outcome[R]:
    """What has become of one child."""

    #: The position of its item, from 0.
    index: int
    #: The child's id; `None` if a shortage has evicted this outcome.
    id: str | None
    state: ChildState
    #: The first 256 bytes of its error.
    error: str | None = None
    #: Why its result is missing.
    omitted_reason: str | None = None
    _result: Any = field(default=None, repr=False)
    _codec: _Loader | None = field(default=None, repr=False, compare=False)

    @property
    def omitted(self) -> bool:
        """Whether its result is missing, because it couldn't be stored or a limit has removed it."""
        return self.omitted_reason is not None

    @property
    def result(self) -> R:
        """What the child returned; `None` unless it completed. Raises `ResultOmitted` if the result is omitted."""
        if self.omitted:
            raise ResultOmitted(self.omitted_reason)
        return cast(R, self._result if self._codec is None else self._codec.load(self._result))
