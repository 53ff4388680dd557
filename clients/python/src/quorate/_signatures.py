"""What the signature of a task's function means: which arguments it takes, and of which types."""

import functools
import inspect
import sys
from annotationlib import Format
from collections.abc import Callable, Mapping
from inspect import Parameter
from types import GenericAlias, SimpleNamespace
from typing import Any, get_args, get_origin, get_type_hints

from ._values import UnknownType


def signature_of(function: Callable[..., Any], *, follow_wrapped: bool = True) -> inspect.Signature:
    """Return a function's signature, also if its annotations have names that only type checkers know."""
    return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)


def kind_of(function: Callable[..., Any], signature: inspect.Signature, name: str) -> Any:
    """Return the type of a parameter's value in a payload, or with `return` that of the result."""
    parameter = signature.parameters.get(name)
    annotation = signature.return_annotation if parameter is None else parameter.annotation
    try:
        stub = SimpleNamespace(__annotations__={name: annotation})
        kind = get_type_hints(stub, _globals(function), include_extras=True)[name]
    except (NameError, AttributeError, ImportError, SyntaxError, TypeError) as error:
        # To Python, an annotation may be anything.
        return UnknownType(f"its annotation can't be resolved at runtime ({error})")
    is_unpacked = str(get_origin(kind)).endswith(".Unpack")
    if parameter is not None and parameter.kind is Parameter.VAR_POSITIONAL:
        return list if is_unpacked else GenericAlias(list, kind)
    if parameter is not None and parameter.kind is Parameter.VAR_KEYWORD:
        return get_args(kind)[0] if is_unpacked else GenericAlias(dict, (str, kind))
    return kind


def _globals(function: Any) -> dict[str, Any]:
    """Return the names that a function's annotations may use."""
    function = inspect.unwrap(function)
    if isinstance(function, functools.partial):
        return _globals(function.func)
    module = sys.modules.get(getattr(function, "__module__", ""))
    return getattr(function, "__globals__", None) or getattr(module, "__dict__", {})


def by_parameter(signature: inspect.Signature, payload: Any) -> dict[str, Any]:
    """Return the arguments of a payload by this signature's parameters. Raises `TypeError` if it doesn't take them.

    The program that added the job may have had a parameter where this one has `**kwargs`, or the other way round.
    """
    names, payload = signature.parameters, {} if payload is None else payload
    rest = next((name for name, it in names.items() if it.kind is Parameter.VAR_KEYWORD), None)
    if not isinstance(payload, dict) or not (rest or payload.keys() <= names.keys()):
        raise TypeError(f"takes a JSON object with {', '.join(names) or 'nothing'}, got {payload!r:.200}")
    if rest is None:
        return payload
    arguments = {name: it for name, it in payload.items() if name in names and name != rest}
    others = {name: it for name, it in payload.items() if name not in arguments}
    if isinstance(others.get(rest), dict):
        others |= others.pop(rest)
    for name in others.keys() & names.keys() - arguments.keys():
        if names[name].kind in (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY):
            arguments[name] = others.pop(name)
    return arguments | ({rest: others} if others else {})


def bound(signature: inspect.Signature, arguments: Mapping[str, Any]) -> inspect.BoundArguments:
    """Return arguments by parameter as those of a call. Raises `TypeError` if one is missing before a positional one."""
    filled, is_needed = dict(arguments), False
    for name, parameter in list(signature.parameters.items())[::-1]:
        if name in filled:
            is_needed |= parameter.kind in (Parameter.POSITIONAL_ONLY, Parameter.VAR_POSITIONAL)
        elif is_needed and parameter.default is Parameter.empty:
            raise TypeError(f"needs the argument `{name}`")
        elif is_needed:
            filled[name] = parameter.default
    return inspect.BoundArguments(signature, filled)
