"""A value arrives equal to what was given, or the call refuses it. A signature means what it means to Python."""

import json
import sys
from collections import Counter, OrderedDict
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum, IntEnum
from types import ModuleType
from typing import Annotated, Any
from uuid import UUID
from zoneinfo import ZoneInfo

import pydantic
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from pydantic import BaseModel, Field, SecretBytes, SecretStr
from test_queue import running

import quorate

#: The same examples in each run.
seeded = settings(derandomize=True, database=None, deadline=None, max_examples=100, suppress_health_check=list(HealthCheck))


class Level(IntEnum):
    HIGH = 3


class Colour(Enum):
    RED = "red"


class Cat(BaseModel):
    name: str


class Dog(BaseModel):
    name: str


class Tiger(Cat):
    stripes: int


class Login(BaseModel):
    password: SecretStr


class Deletion(BaseModel):
    dry_run: bool = Field(False, alias="dryRun")
    limit: int = Field(0, validation_alias=pydantic.AliasPath("limits", 0), serialization_alias="max")


class Crossed(BaseModel):
    a: int = Field(alias="b")
    b: int = Field(alias="a")


class Square(BaseModel, extra="forbid"):
    side: int

    @pydantic.computed_field
    def area(self) -> int:
        return self.side**2


class Hidden(BaseModel):
    note: str = Field("", exclude=True)


@dataclass
class Point:
    x: int
    seen: list[date] = field(default_factory=list)


@dataclass
class Place(Point):
    name: str = ""


@dataclass(eq=False)
class Handle:
    number: int


def carry(kind, value):
    """Return what arrives of a value, in a list; an empty one if `add` refuses it."""
    app, arrived = quorate.App(), []

    @app.task(max_attempts=1)
    def take(it: kind) -> None:
        arrived.append(it)

    try:
        job = take.job(value)
    except (TypeError, ValueError) as refusal:
        assert str(refusal).startswith("take, argument `it`: ")
        return []
    with app.inline():
        app.client.add(**job)
    return arrived


def listed(value):
    """Return a value with lists for its tuples."""
    if isinstance(value, list | tuple):
        return [*map(listed, value)]
    return {key: listed(it) for key, it in value.items()} if isinstance(value, dict) else value


numbers = st.integers() | st.floats(allow_nan=False, allow_infinity=False)
plain = st.recursive(
    st.none() | st.booleans() | numbers | st.text(max_size=5),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=3), inner, max_size=3),
    max_leaves=8,
)
odd = st.one_of(st.floats(), st.binary(max_size=3), st.dates(), st.sampled_from([Level.HIGH, Colour.RED, "\udce9"]))
anything = st.recursive(
    plain | odd,
    lambda inner: st.tuples(inner) | st.dictionaries(st.integers() | st.booleans() | st.none() | st.text(), inner, max_size=2),
    max_leaves=4,
)
names = st.text(max_size=3)
pets = st.builds(Cat, name=names) | st.builds(Dog, name=names) | st.builds(Tiger, name=names, stripes=st.integers())
#: Types with values that must arrive, and others whose values may be refused.
WHOLE = {
    Any: plain,
    bytes: st.binary(max_size=8),
    datetime: st.datetimes(timezones=st.sampled_from([None, UTC])),
    timedelta: st.timedeltas(timedelta(days=-999), timedelta(days=999)),
    Decimal: st.decimals(allow_nan=False, allow_infinity=False),
    frozenset[UUID]: st.frozensets(st.uuids(), max_size=2),
    dict[int, date]: st.dictionaries(st.integers(-999, 999), st.dates(), max_size=2),
    Point: st.builds(Point, st.integers(-999, 999), st.lists(st.dates(), max_size=2)),
    Deletion: st.builds(Deletion, dryRun=st.booleans(), limits=st.lists(st.integers(0, 9), min_size=1, max_size=1)),
    Crossed: st.builds(Crossed, a=st.integers(0, 9), b=st.integers(0, 9)),
}
DOUBTFUL = {
    Any: anything,
    dict[date, Any]: st.dictionaries(st.dates(), anything, max_size=2),
    dict[int | str, int]: st.dictionaries(st.integers() | st.sampled_from(["1", "a"]), st.integers(), max_size=2),
    str | bytes | date: st.one_of(names, st.binary(max_size=3), st.dates(), st.just("2026-12-24")),
    tuple[float, ...]: st.tuples(st.floats()),
    Cat: pets,
    list[Cat | Dog]: st.lists(pets, max_size=2),
    Login: st.builds(Login, password=names),
    Hidden: st.builds(Hidden, note=names),
}


def one_of(kinds):
    return st.one_of(st.tuples(st.just(kind), values) for kind, values in kinds.items())


@seeded
@given(one_of(WHOLE))
def test_values_of_their_own_type_arrive(case):
    assert carry(*case) == [case[1]]


@seeded
@given(one_of(DOUBTFUL))
def test_any_value_arrives_equal_or_is_refused(case):
    assert listed(carry(*case)) in ([], [listed(case[1])])


@seeded
@given(anything)
def test_any_result_completes_its_job_and_arrives_equal_or_not_at_all(value):
    app, arrived = quorate.App(), []
    give, take = app.task(type="give")(lambda: value), app.task(type="take")(lambda it: arrived.append(it))
    with app.inline():
        first = give.add()
        assert first.wait().state == "completed"
        try:
            take.add(first)
        except quorate.ResultOmitted as error:
            assert str(error).startswith(f"the result of job {first.id} is omitted")
    assert listed(arrived) in ([], [listed(value)])


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Login, Login(password="blue-kettle")),
        (SecretBytes, SecretBytes(b"blue-kettle")),
        (Cat | Dog, Dog(name="a")),
        (Cat, Tiger(name="a", stripes=1)),
        (Point, Place(1, name="a")),
        (Hidden, Hidden(note="a")),
        (dict, {1: "a"}),
        (Any, [{"a": {None: 1}}]),
        (tuple[Any], (date(2026, 1, 1),)),
        (str | Colour, Colour.RED),
        (tuple[float], (float("inf"),)),
        (Annotated[str, pydantic.AfterValidator(str.lower)], "A"),
    ],
)
def test_a_value_that_would_change_is_refused(kind, value):
    def take(it: kind) -> None: ...

    with pytest.raises((TypeError, ValueError), match="take, argument `it`: ") as refusal:
        quorate.App().task(take).job(value)
    assert "kettle" not in str(refusal.value)


@pytest.mark.parametrize(
    ("kind", "value"),
    [(int, Level.HIGH), (dict, OrderedDict(a=1)), (dict[str, int], Counter("aa")), (Square, Square(side=2)), (Any, [(1, 2)])],
)
def test_an_equal_value_of_another_type_arrives(kind, value):
    assert carry(kind, value) == [listed(value)]


def test_values_that_equal_nothing_else_arrive():
    assert carry(Handle, Handle(7))[0].number == 7
    assert list(carry(Iterable[int], (it for it in (1, 2)))[0]) == [1, 2]
    twice = datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
    assert carry(datetime, twice)[0].timestamp() == twice.timestamp()


@pytest.mark.parametrize("sent", [{"dry_run": True}, {"dryRun": True}], ids=["by its name", "by its alias"])
def test_a_field_is_read_by_name_or_alias(sent):
    app = quorate.App()

    @app.task
    def delete(it: Deletion) -> bool:
        return it.dry_run

    with app.inline():
        assert app.client.add({"it": sent}, type="delete").result() is True


def test_values_beside_jobs_are_checked_and_converted():
    app = quorate.App()

    @app.task
    def today() -> date:
        return date(2026, 12, 24)

    @app.task
    def days(these: list[date], anything: Any = None, **named: date) -> list[int]:  # noqa: ARG001
        return [it.day for it in (*these, *named.values())]

    with app.inline():
        job = today.add()
        assert days.add([job, date(2026, 1, 2)], last=job).result() == [24, 2, 24]
        for changing in ([job, {1: 2}], {"$result": job.id}):
            with pytest.raises(ValueError, match="days, argument `anything`"):
                days.add([job], changing)
        with pytest.raises(quorate.Refuse, match="is a date that would arrive as the str"):
            days.add([], job)


@pytest.mark.parametrize(
    ("returns", "value", "takes", "arrives"),
    [
        (Cat, Cat(name="a"), dict, [{"name": "a"}]),
        (Cat, Cat(name="a"), Dog, [Dog(name="a")]),
        (list[date], [date(2026, 1, 2)], list[str], [["2026-01-02"]]),
        (Cat, None, Cat | None, [None]),
        (Cat, {"name": "a"}, dict, []),
        (Cat, Cat(name="a"), Any, []),
        (Dog, Dog(name="a"), Cat | Dog, []),
        (Tiger, Tiger(name="a", stripes=1), Cat, []),
        (dict[int, int], {1: 2}, dict, []),
        (bytes, b"a", str, []),
    ],
)
def test_a_result_is_converted_only_if_the_parameter_asks_for_it(returns, value, takes, arrives):
    app, arrived = quorate.App(), []

    @app.task
    def give() -> returns:
        return value

    @app.task
    def take(it: takes) -> None:
        arrived.append(it)

    with app.inline(), suppress(quorate.Refuse, quorate.ResultOmitted):
        take.add(give.add())
    assert arrived == arrives


def test_a_failed_dependency_arrives_as_none(server):
    app = quorate.App(server.address)
    task = app.task(queue="gaps", max_attempts=1)

    @task
    def broken() -> date:
        raise KeyError

    @task
    def anyway(one: str, several: list[date]) -> list:
        return [one, *map(str, several)]

    with running(app.worker()):
        failed = broken.add()
        job = anyway.options(on_dependency_failure="run").add(failed, [date(2026, 1, 2), failed])
        assert job.result(60) == [None, "2026-01-02", "None"]


def with_a_converted_result(app):
    """Give an app a task whose result isn't its JSON, so that its workers read the type of each dependency."""

    @app.task(queue="converted")
    def today() -> date:
        return date(2026, 1, 2)

    return today


def test_a_worker_reads_dependencies_only_if_a_task_converts_its_result(server, monkeypatch):
    app, asked, get = quorate.App(server.address), [], quorate.AsyncClient.get
    monkeypatch.setattr(quorate.AsyncClient, "get", lambda client, job: asked.append(job) or get(client, job))
    echo = app.task(queue="converted", type="echo")(lambda it: it)
    with running(app.worker()):
        assert (echo.add(echo.add(7)).result(60), asked) == (7, [])

    today = with_a_converted_result(app)
    with running(app.worker()), pytest.raises(quorate.JobEnded, match="is a date that would arrive as the str"):
        echo.add(today.add()).result(60)


def test_a_job_waits_for_its_arguments_through_an_outage(server, monkeypatch):
    app, get = quorate.App(server.address), quorate.AsyncClient.get
    errors = [quorate.Unreachable(), quorate.OutcomeUnknown(), quorate.ApiError(503, {"retryable": True})]

    async def get_at_last(client, job):
        if errors:
            raise errors.pop()
        return await get(client, job)

    monkeypatch.setattr(quorate.AsyncClient, "get", get_at_last)
    monkeypatch.setattr(quorate._dependencies, "_RETRY_DELAY", 0)
    echo = app.task(queue="outage", type="echo", max_attempts=1)(lambda it: it)
    with_a_converted_result(app)
    with running(app.worker()):
        assert (echo.add(echo.add(7)).result(60), errors) == (7, [])


def test_a_worker_that_may_not_read_jobs_asks_once(server, monkeypatch):
    app = quorate.App(server.address, access_token=server.new_token("adder", "add,claim"))
    asked, get = [], quorate.AsyncClient.get
    monkeypatch.setattr(quorate.AsyncClient, "get", lambda client, job: asked.append(job) or get(client, job))
    one, total = app.task(queue="unread", type="one")(lambda: 1), app.task(queue="unread", type="total")(lambda of: sum(of))
    with_a_converted_result(app)
    with running(app.worker()), quorate.Client(server.address) as reader:
        assert reader.wait(total.add([one.add() for _ in range(3)]).id, 60).result == 3
    assert len(asked) == 1


def test_an_annotation_that_only_type_checkers_know_takes_json(monkeypatch):
    source = """
from __future__ import annotations
import dataclasses, datetime, threading, quorate
app = quorate.App()
@dataclasses.dataclass
class Box:
    thing: Thing
@app.task
def totals(day: datetime.date, by: Mapping[str, int], box: Box = None, lock: threading.Thread = None) -> Mapping[str, int]:
    return by | {"day": day.day}
"""
    monkeypatch.setitem(sys.modules, "checked", module := ModuleType("checked"))
    exec(source, vars(module))
    with module.app.inline():
        module.app.worker()
        assert module.totals.add(date(2026, 1, 2), {"a": 1}).result() == {"a": 1, "day": 2}
        with pytest.raises(TypeError, match=r"argument `by`: .*name 'Mapping' is not defined"):
            module.totals.add(date(2026, 1, 2), {"a": date(2026, 1, 2)})


@pytest.mark.parametrize(
    ("payload", "call"),
    [
        (None, [1, 2, [], None, {}]),
        ({"b": 5}, [1, 5, [], None, {}]),
        ({"rest": [3]}, [1, 2, [3], None, {}]),
        ({"newer": 1, "more": {"a": 9}}, [1, 2, [], None, {"newer": 1, "a": 9}]),
        ({"more": {"day": "2026-01-02"}}, [1, 2, [], 2, {}]),
        ({"more": 4}, [1, 2, [], None, {"more": 4}]),
    ],
)
def test_a_payload_binds_as_a_call_does(payload, call):
    app = quorate.App()

    @app.task
    def build(a=1, b=2, /, *rest, day: date | None = None, **more):
        return [a, b, rest, day and day.day, more]

    with app.inline():
        assert app.client.add(payload, type="build").result() == call
        assert json.dumps(build.add(7, a=8, self=9).result()) == '[7, 2, [], null, {"a": 8, "self": 9}]'
