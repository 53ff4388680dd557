"""Converts a function's result to what its job stores: JSON that reads back equal, or the reason why there is none.

A reason follows "the result of job X is omitted: ". It has paths and types, but none of the result's values.
"""

import math
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from ._equality import first_difference
from ._failures import as_text
from ._json import encoded
from ._validation import RESULT_MAX
from ._values import ValueCodec
from .errors import ApiError

_PLAIN = ValueCodec(Any)
#: The most characters of a path or a server's message, so that the advice fits into the 256 bytes that a server keeps.
_DETAIL_MAX = 120


@dataclass(frozen=True, slots=True)
class StoredResult:
    """A result as JSON, or the reason why it is omitted."""

    value: Any = None
    omitted_reason: str | None = None

    def fields(self) -> dict[str, Any]:
        """Return it as `POST /work/complete` takes it, and as a job has it."""
        if self.omitted_reason is not None:
            return {"result_omitted": self.omitted_reason}
        return {} if self.value is None else {"result": self.value}


_NO_RESULT = StoredResult()


def stored(result: Any, codec: ValueCodec | None = None) -> StoredResult:
    """Convert a result. `codec` is that of a task's return annotation. The work is done, so this never raises."""
    if result is None:
        return _NO_RESULT
    if isinstance(result, StoredResult):
        return result

    try:
        if codec is not None and codec.converts and isinstance(result, Iterator):
            result = list(result)
        value, change = (codec or _PLAIN).dump(result)
        size = len(encoded(value))
    except Exception:  # A model's own code may raise anything.
        return unstorable(result, codec)

    if change is not None:
        return unstorable(result, codec)
    if size > RESULT_MAX:
        advice = "Store it elsewhere, and return its address"
        return StoredResult(omitted_reason=f"it has {size} bytes, and the limit is {RESULT_MAX}. {advice}")
    return StoredResult(value)


def unstorable(result: Any, codec: ValueCodec | None = None) -> StoredResult:
    """Omit a result that has no JSON form, or wouldn't read back equal."""
    if codec is not None and codec.converts:
        path, part = _changed_part(result, codec)
        problem = f"is a {type(part).__name__}, which wouldn't come back equal from JSON"
        advice = "Annotate the exact return type, and return no secret or excluded fields"
    else:
        try:
            path, problem = next(_flaws(result, "result"))
        except RecursionError:
            path, problem = "result", "contains itself, or is nested too deeply"
        except Exception:
            path, problem = "result", "would change in JSON"
        advice = "Return only JSON" + ("" if codec is None else ", or annotate the return type and install Pydantic")
    return StoredResult(omitted_reason=as_text(f"{path[:_DETAIL_MAX]} {problem}. {advice}"))


def rejected(refusal: ApiError) -> StoredResult:
    """Omit a result that a server has rejected."""
    message = str(refusal)[:_DETAIL_MAX].removesuffix(".")
    return StoredResult(omitted_reason=f"the server rejected it ({message}). Return a smaller or simpler value")


def _changed_part(result: Any, codec: ValueCodec) -> tuple[str, Any]:
    """Return the path and the value of the first part that an annotation doesn't restore."""
    with suppress(Exception):
        if found := first_difference(result, codec.load(codec.dump(result)[0]), "result"):
            return found.path, found.given
    return "result", result


def _flaws(value: Any, path: str) -> Iterator[tuple[str, str]]:
    """Yield the path and the problem of each part that isn't JSON."""
    if isinstance(value, dict):
        for key, item in value.items():
            if not isinstance(key, str):
                yield path, f"has a key of the type {type(key).__name__}, but JSON's keys are strings"
            yield from _flaws(item, f"{path}[{key!r}]")
    elif isinstance(value, list | tuple):
        for index, item in enumerate(value):
            yield from _flaws(item, f"{path}[{index}]")
    elif isinstance(value, float):
        if not math.isfinite(value):
            yield path, "is NaN or infinite, which isn't JSON"
    elif isinstance(value, str):
        if value.encode(errors="replace").decode() != value:
            yield path, "is a string that isn't valid Unicode"
    elif not isinstance(value, int | None):
        yield path, f"is a {type(value).__name__}, which isn't JSON"
