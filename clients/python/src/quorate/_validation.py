"""The server's checks of a new job, for code that can't ask a server. Tests compare the two."""

import json
import re
import time
from collections.abc import Callable, Mapping
from typing import Any

from ._json import encoded
from ._tags import TAGS_MAX, fits, option_tags
from .errors import InvalidArgument, TooLarge, with_option_names

#: A test of a value, and what it requires.
Rule = tuple[Callable[[Any], object], str]

PAYLOAD_MAX, RESULT_MAX = 1 << 20, 256 << 10
_DEPTH_MAX, _KEY_MAX, _DELAY_MAX = 125, 4096, 100 * 365 * 86_400_000
_EARLY_EXPIRY = "ends before the job is due, so it would never run. It counts from the enqueue, so add the delay to it"


def _name(longest: int, more: str = "") -> Rule:
    pattern = f"[A-Za-z0-9._{more}-]{{1,{longest}}}"
    return lambda it: isinstance(it, str) and re.fullmatch(pattern, it), f"1 to {longest} characters of A-Z a-z 0-9 ._{more}-"


def _number(least: int, most: int, *, whole: bool = True) -> Rule:
    wanted = f"{'an integer' if whole else 'a number'} from {least} to {most}"
    return lambda it: type(it) in (int, float) and least <= it <= most and not (whole and it % 1), wanted


def _choice(*words: str) -> Rule:
    return words.__contains__, f"one of {', '.join(words)}"


def _entries(test: Callable[[str, Any], bool], of: str) -> Rule:
    return (
        lambda it: isinstance(it, dict) and len(it) <= TAGS_MAX and all(fits(key) and test(key, it[key]) for key in it),
        f"a dict of at most {TAGS_MAX} {of} of at most 256 bytes",
    )


_ID = _name(128, ":")
_KEY: Rule = (
    lambda it: fits(it, _KEY_MAX) and re.fullmatch(r"[^\x00-\x1f\x7f]+", it),
    "1 to 4096 bytes without control characters",
)
_RULES: dict[str, Rule] = {
    "work_id": _ID,
    "queue": _name(128),
    "work_type": _name(64),
    "group": _KEY,
    "share": _KEY,
    "cost": _number(1, 10**9),
    "unique": (lambda it: it and fits(it, _KEY_MAX), "1 to 4096 bytes"),
    "priority": _number(0, 100),
    "delay_ms": _number(0, _DELAY_MAX),
    "run_at_ms": _number(0, 2**53 - 1),
    "lease_ms": _number(100, 43_200_000),
    "run_max_ms": _number(100, _DELAY_MAX),
    "expires_in_ms": _number(1, _DELAY_MAX),
    "max_attempts": _number(1, 1000),
    "depends_min": _number(1, 1000),
    "depends_on": (lambda it: len(it) <= 1000 and all(map(_ID[0], it)), "at most 1000 job ids"),
    "on_dependency_failure": _choice("fail", "run"),
    "on_duplicate": _choice("skip", "follow", "replace"),
    "private": (lambda it: isinstance(it, bool), "true or false"),
    "tags": _entries(lambda key, it: fits(it, _KEY_MAX) if key == "unique" else fits(it), "strings"),
    "needs": _entries(lambda _, it: fits(it) or (type(it) is int and 0 <= it < 2**64), "whole numbers or strings"),
    "backoff.initial_ms": _number(0, _DELAY_MAX),
    "backoff.max_ms": _number(0, _DELAY_MAX),
    "backoff.factor": _number(1, 1000, whole=False),
    "backoff.jitter": _number(0, 1, whole=False),
}


def problem_of(field: str, value: Any) -> str | None:
    """Return why a server would refuse the value of a field, or `None`."""
    if field not in _RULES:
        return "is unknown"
    test, wanted = _RULES[field]
    return None if value is None or test(value) else f"must be {wanted}"


def _depth(value: Any) -> int:
    depth, level = 0, [value]
    while level := [it for it in level if isinstance(it, dict | list)]:
        depth, level = depth + 1, [inner for it in level for inner in (it.values() if isinstance(it, dict) else it)]
    return depth


def check_depth(field: str, value: Any) -> None:
    """Raise a server's error for JSON that is nested too deeply."""
    if _depth(value) > _DEPTH_MAX:
        raise invalid(field, f"must be nested at most {_DEPTH_MAX} levels deep")


def validated(body: Mapping[str, Any]) -> dict[str, Any]:
    """Return a copy of the body of an add, as a server reads it. Raises the error that a server would return."""
    job: dict[str, Any] = json.loads(encoded(body))
    if len(encoded(job["payload"])) > PAYLOAD_MAX:
        raise TooLarge(413, {"error": "a payload must be at most 1 MiB of JSON", "code": "payload_too_large"})
    check_depth("payload", job["payload"])
    for field, value in (job | {f"backoff.{name}": it for name, it in job.get("backoff", {}).items()}).items():
        if field not in ("payload", "backoff") and (problem := problem_of(field, value)):
            raise invalid(field, problem)
    delay_ms = job["run_at_ms"] - time.time() * 1000 if "run_at_ms" in job else job.get("delay_ms", 0)
    for field, is_wrong, problem in (
        ("run_at_ms", "delay_ms" in job, "can't be combined with `delay_ms`"),
        ("expires_in_ms", job.get("expires_in_ms", 0) <= delay_ms, _EARLY_EXPIRY),
        ("on_duplicate", "unique" not in job, "requires `unique`"),
        ("unique", job.get("depends_on"), "can't be combined with `depends_on`"),
        ("unique", len({"unique", *job.get("tags", ())}) > TAGS_MAX, f"allows at most {TAGS_MAX - 1} other tags"),
        ("unique", "unique" in job.get("tags", ()), "can't be combined with the tag `unique`"),
        ("cost", len({*option_tags(job), *job.get("tags", ())}) > TAGS_MAX, f"counts as one of the {TAGS_MAX} tags"),
        ("depends_min", job.get("depends_min", 0) > len(set(job.get("depends_on", ()))), "exceeds the number of dependencies"),
    ):
        if field in job and is_wrong:
            raise invalid(field, problem)
    return job


def invalid(field: str, problem: str) -> InvalidArgument:
    """Return a server's error for a field."""
    return InvalidArgument(
        400, {"error": with_option_names(f"`{field}` {problem}"), "code": "invalid_argument", "details": {"field": field}}
    )
