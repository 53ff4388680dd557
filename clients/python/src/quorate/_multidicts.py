"""Finds mappings with several values for a key, such as a web form. JSON would keep only one of the values."""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Mapping
from typing import Any

_SCALARS = frozenset({str, int, float, bool, type(None)})


def has_multidicts() -> bool:
    """Return whether a library is loaded whose multi-value mappings are dicts, which the JSON encoder accepts."""
    return "django.utils.datastructures" in sys.modules or "werkzeug.datastructures" in sys.modules


def refuse_repeated_values(value: Any) -> None:
    """Raise `ValueError` if a mapping anywhere in the value has several values for a key."""
    stack, seen = [value], {}
    while stack:
        if type(it := stack.pop()) in _SCALARS or id(it) in seen:
            continue
        seen[id(it)] = it
        if isinstance(it, (list, tuple, deque)):
            stack += it
        elif isinstance(it, (dict, Mapping)):
            stack += it.values()
            if values_of := getattr(type(it), "getlist", None) or getattr(type(it), "getall", None):
                for key in it:
                    if len(values_of(it, key)) > 1:
                        raise ValueError(f"a {type(it).__name__} would lose repeated values of {key!r}: pass a dict of lists")
        else:
            fields = getattr(type(it), "__dataclass_fields__", None) or getattr(type(it), "__pydantic_fields__", ())
            stack += [getattr(it, name, None) for name in fields]
