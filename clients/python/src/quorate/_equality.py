"""Whether a value has arrived as it was given."""

from __future__ import annotations

import dataclasses
import hashlib
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from datetime import datetime
from typing import Any

from ._failures import as_text

#: The modules whose values are equal if their types and their texts are.
_SIMPLE = ("builtins", "datetime", "decimal", "pathlib", "pathlib._local", "uuid")


def difference(given: Any, arrived: Any, path: str = "") -> str | None:
    """Say where two values differ, and how; `None` if they are equal. Tuples and lists with equal items are equal."""
    with suppress(Exception):  # Comparing arrays raises.
        if given == arrived:
            return None
        # Within the hour that a change of the clocks repeats, `==` is false for all other time zones.
        if isinstance(given, datetime) and given.tzinfo and not given - arrived:
            return None
    if isinstance(arrived, Iterator) and isinstance(given, Collection):
        given, arrived = list(given), list(arrived)
    parts, others = _parts(given), _parts(arrived)
    is_alike = type(given) is type(arrived) or any(
        isinstance(given, kind) and isinstance(arrived, kind) for kind in (list | tuple, Mapping)
    )
    if parts is not None and others is not None and is_alike:
        if parts.keys() == others.keys():
            return next(filter(None, (difference(it, others[key], f"{path}[{key!r}]") for key, it in parts.items())), None)
        if missing := [key for key in parts if key not in others]:
            return f"{path} would arrive without the key {missing[0]!r:.100}".lstrip()
    kinds = [type(it).__name__ for it in (given, arrived)]
    return f"{path} is a {kinds[0]} that would arrive as the {kinds[1]} {arrived!r:.100}".lstrip()


def _parts(value: Any) -> Mapping[Any, Any] | None:
    """Return what a value consists of, if it equals every value of its type with equal parts."""
    if isinstance(value, list | tuple):
        return dict(enumerate(value))
    if isinstance(value, Mapping):
        return value
    if dataclasses.is_dataclass(value):
        return {it.name: getattr(value, it.name, None) for it in dataclasses.fields(value)}
    if hasattr(value, "__pydantic_private__"):
        return {**vars(value), **(value.__pydantic_extra__ or {}), **(value.__pydantic_private__ or {})}
    # Without `__eq__`, an object equals only itself.
    has_eq = any("__eq__" in vars(kind) for kind in type(value).__mro__[:-1])
    return None if has_eq else getattr(value, "__dict__", None) or None


def outline(value: Any) -> str:
    """Return a digest of the types within a value, if values with the same types and JSON are equal; else nothing."""

    def types(it: Any) -> Any:
        if isinstance(it, dict):
            return {"keys": types(list(it)), "values": types(list(it.values()))}
        if isinstance(it, list | tuple):
            return [*map(types, it)]
        if type(it).__module__ not in _SIMPLE or isinstance(it, bytes | bytearray | set | frozenset):
            raise TypeError
        if as_text(str(it)) != str(it):
            raise ValueError
        return type(it).__name__

    try:
        return hashlib.sha256(repr(types(value)).encode()).hexdigest()[:16]
    except (TypeError, ValueError, RecursionError):
        return ""
