"""Converts the values of steps, checkpoints and messages, like the results of tasks."""

import functools
from collections.abc import Callable
from contextlib import suppress
from types import MethodType
from typing import Any
from weakref import WeakKeyDictionary

from ._json import encoded
from ._signatures import kind_of, signature_of
from ._values import ValueCodec

_PLAIN = ValueCodec(Any)
codec_of_type = functools.lru_cache(256)(ValueCodec.of_result)
#: The keys are weak, because a closure may hold large data.
_by_function: WeakKeyDictionary[Callable[..., Any], ValueCodec] = WeakKeyDictionary()
_strict_by_type = functools.lru_cache(256)(ValueCodec)


def result_codec(function: Callable[..., Any]) -> ValueCodec:
    """Return the codec for a function's return annotation."""
    while isinstance(function, functools.partial | MethodType):
        function = function.__func__ if isinstance(function, MethodType) else function.func
    if getattr(function, "__name__", "") == "<lambda>":
        return _PLAIN
    with suppress(KeyError, TypeError):
        return _by_function[function]
    try:
        kind = function if isinstance(function, type) else kind_of(function, signature_of(function), "return")
    except ValueError:  # Some built-in functions have no signature.
        return _PLAIN
    try:
        return _by_function.setdefault(function, codec_of_type(kind))
    except TypeError:  # The function or the type has no hash.
        return ValueCodec.of_result(kind)


def dumped(value: Any) -> bytes:
    """Return a value as JSON, according to its class. Raises `TypeError` or `ValueError`."""
    codec = codec_of_type(value.__class__)
    return encoded(codec.dump(value)[0] if codec.converts else value)


def loaded(value: Any, kind: Any) -> Any:
    """Return JSON as a value of this type, if one is given. Raises `TypeError` or `ValueError`."""
    return value if kind is None else _strict_by_type(kind).load(value)


def loaded_message(name: str, message: dict[str, Any], kind: Any) -> Any:
    """Return the value of the message that a receive has taken. Raises `ValueError` if its sender used another type."""
    codec = None if kind is None else _strict_by_type(kind)
    try:
        return message["value"] if codec is None else codec.load(message["value"])
    except (TypeError, ValueError) as error:
        advice = "Every run gets this message again, so catch `ValueError` to skip it"
        raise ValueError(f"receive {name!r} got an invalid {message['topic']!r} message: {error}. {advice}") from error
