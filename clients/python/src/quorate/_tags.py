"""The limits of tags, and the tags that carry a trace."""

from collections.abc import Mapping
from typing import Any

TAGS_MAX, TAG_BYTES_MAX = 16, 256
#: The most important come first.
TRACE_TAGS = ("traceparent", "sentry-trace", "tracestate", "baggage")


def fits(text: object, size: int = TAG_BYTES_MAX) -> bool:
    """Return whether a value is valid Unicode text of at most `size` bytes."""
    try:
        return isinstance(text, str) and len(text.encode()) <= size
    except UnicodeEncodeError:
        return False


def fit_trace_tags(tags: Mapping[str, Any], *, reserved: str | None) -> dict[str, Any]:
    """Return tags without the trace tags for which a server would refuse the job. The server adds the tag `reserved`."""
    kept = {name: value for name, value in tags.items() if name not in TRACE_TAGS}
    most = TAGS_MAX - (reserved is not None and reserved not in kept)
    for name in TRACE_TAGS:
        if name in tags and len(kept) < most and fits(tags[name]):
            kept[name] = tags[name]
    return kept
