"""Whether a value has arrived as it was given."""

import dataclasses
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from datetime import datetime
from typing import Any, NamedTuple


class Difference(NamedTuple):
    """The first part in which two values differ."""

    path: str
    given: Any
    arrived: Any
    #: The keys that only `given` has.
    missing: list[Any]


def difference(given: Any, arrived: Any, path: str = "") -> str | None:
    """Say where two values differ, and how; `None` if they are equal."""
    if (found := first_difference(given, arrived, path)) is None:
        return None
    if found.missing:
        return f"{found.path} would arrive without the key {found.missing[0]!r:.100}".lstrip()
    kinds = [type(it).__name__ for it in (found.given, found.arrived)]
    return f"{found.path} is a {kinds[0]} that would arrive as the {kinds[1]} {found.arrived!r:.100}".lstrip()


def first_difference(given: Any, arrived: Any, path: str) -> Difference | None:
    """Return where two values differ; `None` if they are equal. Tuples and lists with equal items are equal."""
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
    if parts is None or others is None or not is_alike:
        return Difference(path, given, arrived, [])
    if parts.keys() != others.keys():
        return Difference(path, given, arrived, [key for key in parts if key not in others])
    return next(filter(None, (first_difference(it, others[key], f"{path}[{key!r}]") for key, it in parts.items())), None)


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
