"""Formats the exception that ended a job as the job's error."""

import re
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any

from ._context import running_job
from .errors import Refuse, ResultOmitted, Retry, StepFailed

#: How much of an error is reported, characters.
_ERROR_MAX = 8000
#: How much of that is the exception's own message, and how many frames there are of each exception.
_MESSAGE_MAX, _FRAMES_MAX = 2000, 20
#: How many exceptions of a chain or group are reported, and how many characters of each frame.
_EXCEPTIONS_MAX, _FRAME_MAX = 8, 450
#: How much the servers keep of the type and the message of a step's error, bytes.
_STEP_TYPE_MAX, _STEP_MESSAGE_MAX = 256, 1024
_HERE = str(Path(__file__).parent)
_COLOURS = re.compile(r"\x1b\[[0-?]*[ -/]*[@-~]")


def failure(error: BaseException, masked: Callable[[str], str]) -> dict[str, Any]:
    """Return the arguments of `fail` for what a job's function raised."""
    if isinstance(error, Retry):
        pauses = {"pause_share": error.pause_share, "pause_queue": error.pause_queue}
        return {"error": as_text(str(error)), "retry_in": error.after, **pauses}
    if isinstance(error, Refuse):
        return {"error": as_text(str(error)), "retry": False}
    return {"error": described(error, masked), "retry": not is_refusal(error)}


def async_step_advice(name: str) -> str:
    """Return the message for an `async` function in a blocking `step`."""
    if isinstance(payload := getattr(running_job(), "payload", None), dict) and "django_task" in payload:
        return f"step {name!r} is `async`, but the steps of a Django task block; pass `async_to_sync(function)` to `step`"
    return f"step {name!r} is `async`, so the job's function must be `async`, too"


def is_refusal(error: BaseException) -> bool:
    """Return whether an exception rules out another attempt."""
    return isinstance(error, Refuse | ResultOmitted) or any(
        isinstance(it, StepFailed | ResultOmitted) for it in _members(error)
    )


def step_error(error: BaseException, masked: Callable[[str], str]) -> dict[str, Any]:
    """Return the `type` and `message` of a step's error exactly as a replay gets them."""
    try:
        message = as_text(masked(str(error)))
    except Exception:
        message = "its message can't be shown"
    kind, kept = type(error).__name__.encode()[:_STEP_TYPE_MAX], message.encode()[:_STEP_MESSAGE_MAX]
    return {"type": kind.decode(errors="ignore"), "message": kept.decode(errors="ignore")}


def described(error: BaseException, masked: Callable[[str], str] = str) -> str:
    """Return an error as a job keeps it: first the exception's line, by which the servers group errors, then where it arose.

    `masked` removes secrets from a text. It comes before the text is cut, which could leave a part of a secret.
    """
    # A task group wraps what went wrong in it, and its own line is always the same.
    message = _line(_first(error), masked)
    shown: set[int] = set()
    sections: list[tuple[str, BaseException]] = []
    cause: BaseException | None = error
    while cause is not None and id(cause) not in shown:
        shown.add(id(cause))
        sections.append((f"\nCaused by {_line(cause, masked)}" if sections else message, cause))
        sections += [(f"\nIn the group: {_line(inner, masked)}", inner) for inner in _members(cause)]
        cause = cause.__cause__ or (None if cause.__suppress_context__ else cause.__context__)
    if (omitted := len(sections) - _EXCEPTIONS_MAX) > 0:
        del sections[_EXCEPTIONS_MAX - 1 : -1]
        sections[-1] = f"\n… {omitted} exceptions omitted\n{sections[-1][0]}", sections[-1][1]
    # Each exception gets an equal part, so that the root cause is never cut off.
    size, parts = _ERROR_MAX // len(sections), []
    for line, exception in sections:
        parts.append(heading := as_text(line)[: size // 2])
        parts += _shortened([as_text(masked(it))[:_FRAME_MAX] for it in _frames(exception)], size - len(heading))
    return "\n".join(parts)


def _shortened(frames: list[str], size: int) -> list[str]:
    """Return the innermost frames that fit into `size` characters, after the outermost frame if that fits, too."""
    if len(frames) <= _FRAMES_MAX and len("\n".join(frames)) + 2 <= size:
        return frames
    for inner in range(min(len(frames) - 2, _FRAMES_MAX - 1), 0, -1):
        kept = [frames[0], f"  … {len(frames) - inner - 1} frames omitted", *frames[-inner:]]
        if len("\n".join(kept)) + 2 <= size:
            return kept
    return [f"  … {len(frames) - 1} frames omitted", frames[-1]]


def _members(error: BaseException) -> list[BaseException]:
    """Return the exceptions in a group and in its nested groups."""
    return (
        [it for inner in error.exceptions for it in _members(inner) or [inner]] if isinstance(error, BaseExceptionGroup) else []
    )


def as_text(text: str) -> str:
    """Return a text without colours, and without what UTF-8 doesn't have."""
    return _COLOURS.sub("", text).encode("utf-8", "backslashreplace").decode()


def _first(error: BaseException) -> BaseException:
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


def _line(error: BaseException, masked: Callable[[str], str]) -> str:
    return masked("".join(traceback.format_exception_only(error))).strip()[:_MESSAGE_MAX]


def _frames(error: BaseException) -> list[str]:
    """Return the calls that led to an exception, the user's function first: without this client's own."""
    stack = traceback.extract_tb(error.__traceback__)
    while stack and (stack[0].filename.startswith(_HERE) or "concurrent/futures" in stack[0].filename):
        stack.pop(0)
    return [f'  File "{it.filename}", line {it.lineno}, in {it.name}\n    {it.line}' for it in stack]
