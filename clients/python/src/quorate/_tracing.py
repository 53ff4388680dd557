"""What an `App` requires of a tracing library, and what the integrations share."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager
from typing import Any, Protocol

from ._logs import log
from ._tags import TRACE_TAGS, fits
from .errors import Retry

#: How long a flush may take, s.
FLUSH_TIMEOUT = 4
#: Sentry's baggage by importance. It requires the first entries to sample a trace as a whole.
_SENTRY_KEYS = ("trace_id", "sample_rate", "sampled", "sample_rand", "public_key", "org_id", "environment")
_RANKS = {f"sentry-{key}": rank for rank, key in enumerate(_SENTRY_KEYS)}


class Tracer(Protocol):
    """An integration with a tracing library."""

    def prepare(self, job: Mapping[str, Any]) -> None:
        """Note an enqueue from Django. Its `send` follows in the same context, possibly after a commit."""

    def send(self, queue: str, type: str) -> AbstractContextManager[Callable[[str, str], object]]:
        """Surround an add with a span, and provide the function that sets its attributes."""

    def tags(self) -> Mapping[str, str]:
        """Return the current trace context."""

    def process(self, job: Any) -> Iterator[None]:
        """Surround a job with a span, like a hook of `App.around`."""

    def capture(self, error: BaseException) -> None:
        """Report an error of the worker itself."""

    def flush(self) -> None:
        """Send buffered data."""


def with_trace_tags(tags: dict[str, str], tracers: Iterable[Tracer]) -> dict[str, str]:
    """Return tags with the current trace context added."""
    for tracer in tracers:
        try:
            found = dict(tracer.tags())
        except Exception:
            log.warning("can't read the trace context; adding the job without it", exc_info=True)
            continue
        if found.get("baggage"):
            found["baggage"] = _merged_baggage(f"{tags.get('baggage') or ''},{found['baggage']}")
        tags = tags | {name: found[name] for name in TRACE_TAGS if found.get(name) and fits(found[name])}
    return tags


def _merged_baggage(baggage: str) -> str:
    """Return the last member for each key, as far as they fit into a tag. The application's members precede Sentry's."""
    members = {it.partition("=")[0]: it for it in map(str.strip, baggage.split(",")) if it}
    kept: list[str] = []
    for key in sorted(members, key=lambda it: (it.startswith("sentry-"), _RANKS.get(it, len(_RANKS)))):
        if fits(",".join([*kept, members[key]])):
            kept.append(members[key])
    return ",".join(kept)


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
    if isinstance(error, Retry):
        return bool(job._is_final(error))
    # A worker cancels only the jobs that it has lost or released.
    return isinstance(error, Exception | SystemExit) or (job.lost is None and not job.is_settled)
