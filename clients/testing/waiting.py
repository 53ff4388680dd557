"""Waits for conditions."""

import time
from collections.abc import Callable


def poll[T](condition: Callable[[], T], seconds: float, *, interval: float = 0.01) -> T:
    """Return the condition's value once it is true, or its last value after the timeout."""
    deadline = time.monotonic() + seconds
    while not (value := condition()) and time.monotonic() < deadline:
        time.sleep(interval)
    return value


def until[T](condition: Callable[[], T | None], within: float = 20) -> T:
    """Return the condition's value once it is true. Raises `AssertionError` after the timeout, in seconds."""
    value = poll(condition, within)
    if not value:
        raise AssertionError(f"the condition wasn't met within {within:g} s")
    return value
