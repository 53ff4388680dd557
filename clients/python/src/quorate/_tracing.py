"""What an `App` requires of a tracing library, and what the integrations share."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager
from typing import Any, Protocol

from ._logs import log
from ._tags import fits
from .errors import Retry

#: How long a flush may take, s.
FLUSH_TIMEOUT = 4


class Tracer(Protocol):
    """An integration with a tracing library."""

    def send(self, queue: str, type: str) -> AbstractContextManager[Callable[[str, str], object]]:
        """Surround an add with a span, and provide the function that sets its attributes."""

    def tags(self) -> Mapping[str, str]:
        """Return the current trace context."""

    def process(self, job: Any) -> Iterator[None]:
        """Surround a job with a span, like a hook of `App.around`."""

    def flush(self) -> None:
        """Send buffered data."""


def trace_tags(tracers: Iterable[Tracer], space: int) -> dict[str, str]:
    """Return at most `space` tags with the current trace context."""
    tags: dict[str, str] = {}
    for tracer in tracers:
        try:
            found = dict(tracer.tags())
        except Exception:
            log.warning("a job is added without its trace context", exc_info=True)
            continue
        if "baggage" in tags and "baggage" in found:
            found["baggage"] = ",".join(dict.fromkeys(f"{tags['baggage']},{found['baggage']}".split(",")))
        tags |= {name: value for name, value in found.items() if value and fits(value)}
    return dict(sorted(tags.items(), key=lambda it: (it[0] == "baggage", it[0] == "tracestate"))[: max(space, 0)])


def carrier_of(job: Any) -> dict[str, str]:
    """Return the tags with a job's trace context. The runs of a schedule don't belong to the trace that has set it."""
    tags = dict(job.job.tags)
    return {} if "schedule" in tags and job.id.startswith(tags["schedule"]) else tags


def attributes(operation: str, queue: str, type: str) -> dict[str, Any]:
    """Return a span's attributes by OpenTelemetry's conventions for messaging."""
    return {
        "messaging.system": "quorate",
        "messaging.operation.name": operation,
        "messaging.operation.type": operation,
        "messaging.destination.name": queue,
        "messaging.quorate.job.type": type,
    }


def job_attributes(job: Any) -> dict[str, Any]:
    """Return the attributes of an attempt's span."""
    return attributes("process", job.queue, job.type) | {
        "messaging.message.id": job.id,
        "messaging.quorate.job.attempt": job.attempt,
    }


def is_failure(job: Any, error: BaseException) -> bool:
    """Return whether an exception should be reported: a cancellation isn't, and `Retry` only on the last attempt."""
    return job._is_final(error) if isinstance(error, Retry) else isinstance(error, Exception | SystemExit)
