"""Converts a workflow's results, messages and states to JSON, or names the part that has no JSON form."""

import dataclasses
import math
from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import date, time
from decimal import Decimal
from types import NoneType
from typing import Any
from uuid import UUID

from ._equality import difference
from ._json import encoded
from ._multidicts import checked_multidicts, has_multidicts
from ._saved_values import codec_of_type
from ._validation import RESULT_MAX
from ._values import ValueCodec

_EXACT = frozenset((str, int, bool, NoneType))


def strictly_dumped(value: Any, path: str, codec: ValueCodec | None = None) -> bytes:
    """Return a value as JSON. `codec` is that of its annotation. Raises `TypeError` or `ValueError` with its `path`."""
    if has_multidicts():
        value = checked_multidicts(value)
    if len(text := encoded(_by_class(value, path) if codec is None else _by_annotation(value, path, codec))) > RESULT_MAX:
        raise ValueError(f"{path} has {len(text)} bytes, more than 256 KiB")
    return text


def _by_class(value: Any, path: str) -> Any:
    """Prefer the form that `type=` reads back: with Pydantic, the fields of a dataclass may have further types."""
    if dataclasses.is_dataclass(value) or _is_model(value):
        with suppress(TypeError, ValueError):
            return _by_annotation(value, path, codec_of_type(value.__class__))
    return _json_form(value, path)


def _by_annotation(value: Any, path: str, codec: ValueCodec) -> Any:
    if not codec.converts or isinstance(value, Iterator):
        form = _json_form(value, path)
        if not codec.is_declared(form) and (change := difference(value, form, path)):
            raise TypeError(f"{change}: annotate the exact type, and install Pydantic")
        return form
    try:
        form, change = codec.dump(value)
    except TypeError, ValueError:  # Pydantic doesn't know NumPy's scalars.
        change = difference(value, codec.load(form := _json_form(value, path)))
    if change is not None:
        raise ValueError(path + (change if change[0] in "[ " else f" {change}"))
    return form


def _is_model(value: Any) -> bool:
    return hasattr(type(value), "__pydantic_serializer__") and hasattr(value, "model_dump")


def _json_form(value: Any, path: str, in_model: bool = False) -> Any:
    """Convert a value leaf by leaf. With `in_model`, reject only what Pydantic would change silently."""
    if type(value) in _EXACT or isinstance(value, str | int):
        return value
    if isinstance(value, float):
        if not math.isfinite(value):
            raise ValueError(f"{path} is {value}, which isn't valid in JSON")
        return value
    if isinstance(value, list | tuple):
        return [it if type(it) in _EXACT else _json_form(it, f"{path}[{index}]", in_model) for index, it in enumerate(value)]
    if isinstance(value, dict | Mapping):
        form = {}
        for key, it in value.items():
            if not (isinstance(key, str) or in_model):
                raise TypeError(f"{path} has the key {key!r:.100}, which isn't a string")
            form[key] = it if type(it) in _EXACT else _json_form(it, f"{path}[{key!r}]", in_model)
        return form
    if isinstance(value, date | time):
        return value.isoformat()
    if isinstance(value, UUID | Decimal):
        return str(value)
    if type(value).__module__ == "numpy" and getattr(value, "shape", None) == () and value.dtype.kind in "biuf":
        return _json_form(float(value) if value.dtype.kind == "f" else value.item(), path)
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return _json_form({it.name: getattr(value, it.name) for it in dataclasses.fields(value)}, path, in_model)
    if _is_model(value):
        _json_form(fields := value.model_dump(warnings=False), path, True)
        with suppress(TypeError, ValueError):
            return value.model_dump(mode="json", warnings=False)
        return _json_form(fields, path)
    if in_model and not (hasattr(value, "get_secret_value") or isinstance(value, Iterator)):
        return value
    raise TypeError(f"{path} has the type {type(value).__name__}, which has no JSON form")
