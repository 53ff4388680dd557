"""Results that the servers can't keep as they were returned. Their own jobs complete; a job that gets one fails."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from typing import Any

from ._failures import as_text
from ._json import encoded
from .jobs import Job

#: How much is kept of a result that is too large, bytes.
_KEPT_MAX = 200 << 10
#: How this client and the TypeScript client end such a result.
_CUT = re.compile(r"… \((cut: \d+ characters|the rest was too large for a result)\)\Z")
#: The field of a job's progress that says what happened to its result. The TypeScript client uses it, too.
_NOTE = "quorate.result"


def text_of(result: Any) -> str:
    """Return what can be kept of a result that isn't JSON."""
    with suppress(Exception):
        return as_text(json.dumps(result, default=str) if isinstance(result, dict | list | tuple) else str(result))
    with suppress(Exception):
        return as_text(repr(result))
    return f"a {type(result).__name__} that can't be shown"


def cut(result: Any) -> str:
    """Return the beginning of a result's JSON, as a text that a server takes."""
    text = encoded(result)[:_KEPT_MAX].decode(errors="ignore")
    # Within a text, each quote takes two bytes.
    while len(encoded(text)) > _KEPT_MAX * 1.25:
        text = text[: len(text) * 3 // 4]
    return text + "… (the rest was too large for a result)"


def is_cut(result: Any) -> bool:
    """Return whether a worker has truncated a result."""
    return isinstance(result, str) and _CUT.search(result[-60:]) is not None


def with_note(progress: Any, attempt: int, note: dict[str, str]) -> dict[str, Any]:
    """Return a job's progress with the note that the result of this attempt was changed."""
    before = progress if isinstance(progress, dict) else {} if progress is None else {"progress": progress}
    return before | {_NOTE: {"attempt": attempt, **note}}


def note_of(job: Job) -> dict[str, Any] | None:
    """Return what happened to the result of a job, in the field `change`; `None` if it is whole."""
    if is_cut(job.result):
        return {"change": " was cut, because it was too large"}
    note = job.progress.get(_NOTE) if isinstance(job.progress, dict) else None
    return note if isinstance(note, dict) and note.get("attempt") == job.attempt else None
