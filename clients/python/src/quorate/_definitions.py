"""Where tasks are defined: tells a module that is loaded again from two functions under one name."""

import dis
import functools
import inspect
import sys
from dataclasses import dataclass
from pathlib import PurePath
from types import CodeType, FrameType, FunctionType
from typing import Any, Self


@dataclass(frozen=True, eq=False)
class ModuleLoad:
    """One execution of a module, or of one statement in a notebook or a shell."""

    module: str
    #: `None` in a notebook or a shell, and within `exec`.
    file: str | None
    code: CodeType | None
    names: object

    @classmethod
    def current(cls) -> Self:
        """Return the innermost one that is under way in this thread."""
        frame: FrameType | None = sys._getframe(1)
        while frame is not None and frame.f_code.co_name != "<module>":
            frame = frame.f_back
        if frame is None:
            return cls("", None, None, None)
        names, code = frame.f_globals, frame.f_code
        # `exec` and some notebooks run other code among the names of a file.
        is_of_file = PurePath(names.get("__file__") or "").stem == PurePath(code.co_filename).stem
        return cls(names.get("__name__", ""), names.get("__file__") if is_of_file else None, code, names)

    def repeats(self, earlier: ModuleLoad) -> bool:
        """Whether this is a later execution of the same module."""
        is_another = self.code is not earlier.code or self.names is not earlier.names
        return is_another and (self.module, self.file) == (earlier.module, earlier.file)

    def redefines(self, earlier: ModuleLoad, before: Any, function: Any) -> bool:
        """Whether a notebook's cell that runs again replaces a function. What a factory makes there is another function."""
        return self.repeats(earlier) and name_of(before) == name_of(function) and "<" not in name_of(function)


class HookRegistry[T]:
    """Functions in the order of their definition. Those of a reloaded module replace its earlier ones."""

    def __init__(self) -> None:
        self._entries: list[tuple[ModuleLoad, T | None]] = []
        #: The functions, in their order.
        self.all: list[T] = []

    def forget(self, now: ModuleLoad) -> None:
        """Remove what an earlier execution of this module has defined."""
        self._keep([(at, None if now.repeats(at) else it) for at, it in self._entries])

    def add(self, hook: T, now: ModuleLoad) -> None:
        """Add a function, or replace the one that it repeats."""
        entries = self._entries.copy()
        free = (i for i, (at, it) in enumerate(entries) if now.repeats(at) and (it is None or now.redefines(at, it, hook)))
        index = next(free, len(entries))
        entries[index : index + 1] = [(now, hook)]
        self._keep(entries)

    def _keep(self, entries: list[tuple[ModuleLoad, T | None]]) -> None:
        self._entries, self.all = entries, [it for _, it in entries if it is not None]


def name_of(function: Any) -> str:
    """Return a function's name with its module."""
    return f"{function.__module__}.{function.__qualname__}" if hasattr(function, "__qualname__") else repr(function)


def variables_of_main(function: Any) -> list[str]:
    """Name the variables of the main program that a function reads, if they have a value other than `None`."""
    function = inspect.unwrap(function)
    names = getattr(function, "__globals__", {})
    if names.get("__name__") not in ("__main__", "__mp_main__"):
        return []
    read = {it.argval for it in dis.get_instructions(function) if it.opname == "LOAD_GLOBAL"}
    return [name for name in read if names.get(name) is not None]


def is_same(one: Any, other: Any, depth: int = 0) -> bool:
    """Return whether two functions certainly do the same: they have the same code, and the same values went into them."""
    if one is other or type(one) is not type(other) or depth > 20:
        return one is other
    if isinstance(one, FunctionType | functools.partial):
        try:
            return is_same(_made_of(one), _made_of(other), depth + 1)
        except ValueError:  # A variable of the enclosing function has no value yet.
            return False
    if isinstance(one, tuple):
        return len(one) == len(other) and all(is_same(*pair, depth + 1) for pair in zip(one, other, strict=True))
    # Two lists that are equal now may differ later.
    return type(one).__hash__ is not None and (one == other) is True


def _made_of(function: Any) -> tuple[Any, ...]:
    if isinstance(function, functools.partial):
        return function.func, function.args, tuple(function.keywords.items())
    cells = tuple(cell.cell_contents for cell in function.__closure__ or ())
    defaults = function.__defaults__, tuple((function.__kwdefaults__ or {}).items())
    return function.__code__, id(function.__globals__), cells, defaults
