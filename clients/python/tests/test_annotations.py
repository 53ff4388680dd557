"""Annotations that Python can't evaluate yet when a task is defined, or ever."""

import inspect
import pkgutil
import sys
from dataclasses import dataclass
from datetime import date
from importlib import import_module

import pytest

import quorate

HEAD = """
import dataclasses, functools, quorate
from datetime import date
from typing import TYPE_CHECKING, Annotated, NotRequired, TypedDict, Unpack

if TYPE_CHECKING:
    import hidden
    from hidden import Hidden

app = quorate.App()

def wrapped(function):
    return functools.wraps(function)(lambda *args, **kwargs: function(*args, **kwargs))
"""
LATER = """
@dataclasses.dataclass
class Later:
    day: date
    next: Later | None = None

class Fields(TypedDict):
    day: Day
    note: NotRequired[str]

type Alias = list[Later]
type Names = list[str]
Day, LATER = date, Later(date(2027, 1, 2), Later(date(2027, 1, 3)))
"""
DAY = date(2027, 1, 2)


@pytest.fixture(params=["", "from __future__ import annotations"], ids=["lazy", "strings"])
def load(request, tmp_path, monkeypatch):
    """Write the module `annotated` and others, and import the first of the others, or else `annotated`."""

    def load(text, **others):
        for name, source in (others | {"annotated": HEAD + text + LATER}).items():
            (tmp_path / f"{name}.py").write_text(f"{request.param}\n{source}")
        import_module(next(iter(others), "annotated"))
        return import_module("annotated")

    monkeypatch.syspath_prepend(tmp_path)
    yield load
    for file in tmp_path.glob("*.py"):
        sys.modules.pop(file.stem, None)


@pytest.mark.parametrize("decorator", ["", "@wrapped"])
@pytest.mark.parametrize(
    ("kind", "value"),
    [
        ("Later", "LATER"),
        ("'Later'", "LATER"),
        ("Later | None", "LATER"),
        ("int | Later", "LATER"),
        ("dict[str, list[Later]]", "{'a': [LATER]}"),
        ("Annotated[Later, 'note']", "LATER"),
        ("Fields", "{'day': LATER.day}"),
        ("Alias", "[LATER]"),
        ("Names", "['a']"),
    ],
)
def test_a_type_may_be_defined_after_its_task(load, decorator, kind, value):
    module = load(f"@app.task\n{decorator}\ndef same(it: {kind}, other: Hidden = None) -> {kind}: return it")
    value = eval(value, vars(module))
    with module.app.inline():
        assert module.same.add(value).result() == value


@pytest.mark.parametrize("kind", ["Hidden", "hidden.Type", "Hidden[int] | None", "list[Hidden]", "functools.Missing"])
def test_a_type_that_only_type_checkers_know_allows_json_and_leaves_other_parameters_alone(load, kind):
    module = load(f"@app.task\ndef take(it: {kind}, day: date) -> {kind}: return [it, day.year]")
    with module.app.inline():
        assert module.take.add([1], DAY).result() == [[1], 2027]
        with pytest.raises(TypeError, match="can't be resolved at runtime"):
            module.take.add(DAY, DAY)


def test_hooks_may_have_types_that_only_type_checkers_know(load):
    module = load("""
seen = []

@app.around
def around(job: Hidden) -> Hidden:
    seen.append("around")
    yield

@app.on_failure
def failed(job: Hidden, error: Hidden) -> Hidden: seen.append("failed")

@app.task(max_attempts=1)
def fail(): raise KeyError
""")
    with module.app.inline(), pytest.raises(KeyError):
        module.fail.add()
    assert module.seen == ["around", "failed"]


def test_a_step_may_have_types_that_are_defined_later_or_never(load):
    module = load("""
def make(unused: Hidden) -> Later: return LATER

@app.task(workflow=True)
def flow() -> int: return quorate.current_job().step("make", make, 1).day.year
""")
    with module.app.inline():
        assert module.flow.add().result() == 2027


def test_a_lazy_import_of_a_type_may_be_circular(load):
    models = "import dataclasses, annotated\n@dataclasses.dataclass\nclass Model:\n    number: int"
    module = load("lazy from lazy_models import Model\n@app.task\ndef same(it: Model) -> Model: return it", lazy_models=models)
    with module.app.inline():
        assert module.same.add(module.Model(1)).result() == module.Model(1)


def test_a_lazy_import_that_fails_allows_json(load):
    module = load("lazy from hidden import Model\n@app.task\ndef same(it: Model) -> Model: return it")
    with module.app.inline():
        assert module.same.add([1]).result() == [1]


def test_a_local_type_may_be_defined_after_its_task():
    app = quorate.App()

    @app.task
    def same(it: list[Local]) -> list[Local]:
        return it

    @dataclass
    class Local:
        day: date

    with app.inline():
        assert same.add([Local(DAY)]).result() == [Local(DAY)]


def test_tasks_that_a_loop_defines_keep_their_own_types():
    app, tasks = quorate.App(), []
    for kind in (date, int):

        @app.task(type=kind.__name__)
        def same(it: kind) -> kind:
            return it

        tasks.append(same)
    with app.inline():
        assert [tasks[0].add(DAY).result(), tasks[1].add(1).result()] == [DAY, 1]


def test_the_clients_own_annotations_can_be_evaluated():
    modules = [import_module(it.name) for it in pkgutil.iter_modules(quorate.__path__, "quorate.") if not it.ispkg]
    owners = [it for module in modules for it in vars(module).values() if getattr(it, "__module__", "") == module.__name__]
    for owner in owners:
        for it in [owner, *vars(owner).values()] if inspect.isclass(owner) else [owner]:
            if inspect.isclass(it) or inspect.isfunction(it):
                inspect.get_annotations(it)


def test_a_task_may_have_type_parameters(load):
    module = load("@app.task\ndef first[T](items: list[T]) -> T: return items[0]")
    with module.app.inline():
        assert module.first.add([1, 2]).result() == 1
