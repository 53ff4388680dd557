"""What the parts of a workflow share: names, requests, and the step within which code runs."""

import re
from contextvars import ContextVar
from math import ceil, inf
from typing import Any

from ._clock import monotonic
from ._json import encoded
from ._tags import fits
from ._values import ValueCodec
from .errors import Suspended

_NAME = re.compile(r"[^\x00-\x1f\x7f-\x9f]+")
#: The steps within which the current code runs.
enclosing: ContextVar[tuple[Any, ...]] = ContextVar("quorate_steps", default=())


def is_suspension(error: BaseException | None) -> bool:
    """Return whether an exception is `Suspended`, or a group with nothing else."""
    return isinstance(error, Suspended) or (isinstance(error, BaseExceptionGroup) and error.split(Suspended)[1] is None)


def check_name(kind: str, name: str) -> None:
    """Raise `ValueError` unless the servers accept this name of a step, wait or topic."""
    if not (fits(name) and _NAME.fullmatch(name)):
        raise ValueError(f"the name of a {kind} must have 1 to 256 bytes without control characters, got {name!r:.100}")


def stored_result(name: str, codec: ValueCodec, value: Any) -> Any:
    """Return a step's JSON as the type that its function declares."""
    try:
        return codec.load(value)
    except ValueError as error:
        advice = "let the annotation accept the old value too"
        raise TypeError(f"step {name!r} saved a value that doesn't match its return annotation; {advice}: {error}") from None


def milliseconds_until(deadline: float) -> int:
    """Return the time until a point of the monotonic clock, or 0 if that has passed."""
    return max(ceil((deadline - monotonic()) * 1000), 0)


def wait_fields(name: str, deadline: float, **fields: Any) -> bytes:
    """Return the fields of `POST /work/wait`."""
    timeout = {} if deadline == inf else {"timeout_ms": milliseconds_until(deadline)}
    return encoded({"name": name, **fields, **timeout})[1:-1]
