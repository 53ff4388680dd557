"""Finds mappings with several values for a key, such as a web form. JSON would keep only one of the values."""

import sys
from collections import deque
from collections.abc import Mapping
from typing import Any

_SCALARS = frozenset({str, int, float, bool, type(None)})


def has_multidicts() -> bool:
    """Return whether a library is loaded whose multi-value mappings are dicts, which the JSON encoder accepts."""
    return "django.utils.datastructures" in sys.modules or "werkzeug.datastructures" in sys.modules


def checked_multidicts(value: Any) -> Any:
    """Return a value whose mappings JSON encodes whole. Raises `ValueError` if a mapping has several values for a key."""
    if _check(value) and _check(value := _with_dicts(value)):
        raise ValueError("a CombinedMultiDict within an object would lose its values: pass a dict")
    return value


def _with_dicts(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _with_dicts(it) for key, it in value.items()}
    return type(value)(map(_with_dicts, value)) if type(value) in (list, tuple) else value


def _check(value: Any) -> bool:
    """Refuse repeated values. Return whether a dict is a view of others, like Flask's `request.values`: JSON makes it `{}`."""
    stack, seen, has_view = [value], {}, False
    while stack:
        if type(it := stack.pop()) in _SCALARS or id(it) in seen:
            continue
        seen[id(it)] = it
        if isinstance(it, (list, tuple, deque)):
            stack += it
        elif isinstance(it, Mapping):
            stack += it.values()
            if values_of := getattr(type(it), "getlist", None) or getattr(type(it), "getall", None):
                has_view |= isinstance(it, dict) and dict.__len__(it) != len(it)
                for key in it:
                    if len(values_of(it, key)) > 1:
                        raise ValueError(f"a {type(it).__name__} would lose repeated values of {key!r}: pass a dict of lists")
        else:
            fields = getattr(type(it), "__dataclass_fields__", None) or getattr(type(it), "__pydantic_fields__", ())
            stack += [getattr(it, name, None) for name in fields]
    return has_view
