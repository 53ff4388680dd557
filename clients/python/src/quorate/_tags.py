"""The limits of tags, and the tags that carry a trace."""

from collections.abc import Collection, Mapping
from typing import Any

TAGS_MAX, TAG_BYTES_MAX = 16, 256
#: The most important come first.
TRACE_TAGS = ("traceparent", "sentry-trace", "tracestate", "baggage")
#: The tag in which the servers store a job's `cost`.
COST_TAG = "quorate.cost"


def fits(text: object, size: int = TAG_BYTES_MAX) -> bool:
    """Return whether a value is valid Unicode text of at most `size` bytes."""
    try:
        return isinstance(text, str) and len(text.encode()) <= size
    except UnicodeEncodeError:
        return False


def option_tags(job: Mapping[str, Any]) -> set[str]:
    """Return the tags in which the servers store options of this job."""
    return {tag for option, tag in (("unique", "unique"), ("cost", COST_TAG)) if job.get(option)}


def inherited_tags(tags: Mapping[str, str]) -> dict[str, str]:
    """Return the tags that a parent passes on to its children."""
    excluded = ("unique", "schedule", *TRACE_TAGS)
    return {name: it for name, it in tags.items() if name not in excluded and not name.startswith("quorate.")}


def fit_trace_tags(tags: Mapping[str, Any], *, reserved: Collection[str]) -> dict[str, Any]:
    """Return tags without the trace tags for which a server would refuse the job. The server adds the tags `reserved`."""
    kept = {name: value for name, value in tags.items() if name not in TRACE_TAGS}
    most = TAGS_MAX - sum(name not in kept for name in reserved)
    for name in TRACE_TAGS:
        if name in tags and len(kept) < most and fits(tags[name]):
            kept[name] = tags[name]
    return kept
