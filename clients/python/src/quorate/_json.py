"""JSON as it is sent."""

import json
from typing import Any

#: One for all: `json.dumps` would make one for each job.
_ENCODER = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"))


def encoded(body: Any) -> bytes:
    """Return anything as JSON. Raises `ValueError` or `TypeError`, which say where the value is that JSON doesn't have."""
    try:
        return _ENCODER.encode(body).encode()
    except UnicodeEncodeError as error:
        # `os.listdir` returns such names. A server would keep another text.
        message = f"{error.object[error.start : error.end]!r} isn't Unicode: send the name of a file as os.fsencode(name).hex()"
        raise ValueError(_located(body, message)) from None
    except (TypeError, ValueError) as error:
        raise type(error)(_located(body, str(error))) from None


def _located(body: Any, message: str) -> str:
    path = _find(body, "")
    return f"{path.removeprefix('.')}: {message}" if path else message


def _find(value: Any, path: str, depth: int = 0) -> str | None:
    """Return where the first value is that can't be encoded, such as `.payload.loss`."""
    if isinstance(value, dict | list | tuple) and depth < 100:
        pairs = value.items() if isinstance(value, dict) else enumerate(value)
        inner = (_find(it, f"{path}.{key}", depth + 1) for key, it in pairs)
        if found := next((it for it in inner if it), None):
            return found
    try:
        _ENCODER.encode(value).encode()
    except TypeError, ValueError:
        return path
    return None
