"""Converts `retry_for` to attempts and a backoff. The other clients compute the same numbers."""

from functools import lru_cache
from typing import Any

_ATTEMPTS_MAX, _DEFAULT_MAX_MS = 1000, 300_000


@lru_cache
def retry_policy(
    duration_ms: int, initial_ms: int = 1000, factor: float = 2, max_ms: int | None = None, jitter: float = 0.1
) -> dict[str, Any]:
    """Return the fields of an add whose backoff delays sum to at least this duration."""
    if duration_ms < 0:
        raise ValueError("retry_for must not be negative")
    longest = _DEFAULT_MAX_MS if max_ms is None else max_ms
    while True:
        total, delay = 0.0, float(min(initial_ms, longest))
        for attempts in range(1, _ATTEMPTS_MAX + 1):
            if total >= duration_ms:
                backoff = {"initial_ms": initial_ms, "factor": factor, "max_ms": longest, "jitter": jitter}
                return {"max_attempts": attempts, "backoff": backoff}
            total, delay = total + delay, min(delay * factor, longest)
        if max_ms is not None or delay < longest:
            raise ValueError(f"retry_for needs more than {_ATTEMPTS_MAX} attempts with this backoff; use longer delays")
        longest *= 2
