"""Tests typed task functions and the conversion of JSON to annotated types. Annotations here are strings, as in most programs."""

from __future__ import annotations

import pickle
import subprocess
import sys
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum, Flag
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Generic, Literal, NamedTuple, NewType, NotRequired, TypedDict, TypeVar
from uuid import UUID

import msgspec
import pydantic
import pytest

import taskquorum
from taskquorum import Agent, Dag, StepFailed, Task, TaskFailed, TaskState
from taskquorum.agent.runner.typed_function import with_types
from taskquorum.agent.runtime.callers import is_async
from taskquorum.common.json_values import NotJsonError, decode, encode
from taskquorum.common.typed_values import WrongTypeError, convert, converter
from taskquorum.testing import Crashed, TaskEnvironment

if TYPE_CHECKING:
    from taskquorum import Context

T = TypeVar("T")


@dataclass(frozen=True)
class Line:
    item: str
    count: int = 1

    def __post_init__(self):
        if self.count == 0:
            raise ValueError("a line has a count")


@dataclass(frozen=True)
class PricedLine:
    item: str
    count: int
    price: Decimal


@dataclass
class Order:
    lines: list[Line]
    total: int = field(init=False, default=0)


class Model(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(strict=True)
    user_name: str = pydantic.Field(alias="userName")
    born: date | None = None
    lines: list[Line] | int = 0


class Struct(msgspec.Struct, rename="camel", tag=True):
    user_name: str
    lines: list[Line] = []
    model: Model | None = None


@dataclass
class Mixed:
    model: Model
    struct: Struct


@dataclass
class Box(Generic[T]):
    items: list[T]


@dataclass
class Left:
    below: Left | Right | None
    left: int


@dataclass
class Right:
    below: Left | Right | None
    right: int


class Colour(Enum):
    RED = "red"


class Rights(Flag):
    READ = 1
    WRITE = 2


class Point(NamedTuple):
    x: int
    y: float


class Options(TypedDict):
    colour: Colour
    size: NotRequired[int]


MODEL = Model(userName="a", born=date(2000, 1, 2), lines=[Line("b")])
Positive = Annotated[int, pydantic.Field(gt=0)]


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Order, Order([Line("a", 2)])),
        (Model, MODEL),
        (Struct, Struct("a", [Line("b")], MODEL)),
        (Mixed, Mixed(MODEL, Struct("a"))),
        (list[Line | PricedLine], [Line("a"), PricedLine("a", 1, Decimal("0.10"))]),
        (list[Model | Struct | Line | None], [Struct("a"), None, MODEL, Line("a")]),
        (Box[Line], Box([Line("a")])),
        (Box[Model], Box([MODEL])),
        (Left, Left(Right(None, 1), 2)),
        (dict[int, set[Colour]], {1: {Colour.RED}}),
        (Mapping[UUID, Sequence[Path]], {UUID(int=1): [Path("a/b")]}),
        (tuple[datetime, date, Rights], (datetime(2020, 1, 2, tzinfo=UTC), date(2020, 1, 2), Rights.READ | Rights.WRITE)),
        (tuple[Point, ...], (Point(1, 2.5),)),
        (deque[Options], deque([{"colour": Colour.RED}])),
        (list[float | int | str], [1, 1.5, "1"]),
        (list[Literal[1, True, Colour.RED]], [True, 1, Colour.RED]),
        (NewType("Large", int), 1 << 70),
        (Annotated[dict[str, Any], "a note", []], {"a": [None]}),
        (list[Positive], [1]),
        (None, None),
    ],
)
def test_a_typed_value_round_trips(kind, value):
    back = convert(decode(encode(value, "value")), kind)
    assert back == value and repr(back) == repr(value)


@pytest.mark.parametrize(
    ("kind", "value", "place", "reason"),
    [
        (Order, {"lines": [{"item": "a"}, {"item": "b", "count": "2"}]}, "/lines/1/count", "expected a whole number, got '2'"),
        (Order, {"lines": [{}]}, "/lines/0/item", "is missing"),
        (Order, {"lines": [{"item": "a", "count": 0}]}, "/lines/0", "a line has a count"),
        (Order | None, [], "", "expected an object (Order), got an array"),
        (Order | int, {"lines": 1}, "/lines", "expected an array"),
        (list[int] | str, 1.5, "", "expected list[int] | str, got 1.5"),
        (int, True, "", "whole number"),
        (int, 1.5, "", "whole number"),
        (float, None, "", "got null"),
        (Decimal, "much", "", "decimal"),
        (dict[int, int], {"a/b": 1}, "/a~1b", "invalid key"),
        (Options, {"colour": "blue"}, "/colour", "one of 'red'"),
        (Point, [1], "", "expected 2 items"),
        (set[Any], [[]], "", "unhashable"),
        (Box[Line], {"items": [1]}, "/items/0", "Line"),
        (list[Model], [{"userName": "a", "lines": [{"item": 1}]}], "/0/lines/0/item", "valid string"),
        (Model, {}, "/userName", "required"),
        (Struct, {"userName": "a", "lines": [{"item": 1}]}, "/lines/0/item", "Expected `str`"),
        (Mixed, {"model": {"userName": "a"}, "struct": {}}, "/struct/userName", "is missing"),
        (Struct, {"userName": "a", "model": {}}, "/model", "required"),
        (list[Positive], [0], "/0", "greater than 0"),
        (Annotated[int, msgspec.Meta(gt=0)], 0, "", ">= 1"),
    ],
)
def test_a_conversion_error_has_a_path_and_a_reason(kind, value, place, reason):
    with pytest.raises(WrongTypeError) as raised:
        convert(value, kind)
    assert raised.value.place == place and reason in raised.value.reason


def test_nested_unions_are_not_tried_in_every_combination():
    value = "neither"
    for _ in range(60):
        value = {"below": value, "left": 1, "right": 1}
    with pytest.raises(WrongTypeError) as raised:
        convert(value, Left)
    assert raised.value.place == "/below" * 60


@pytest.mark.parametrize("kind", [bytes, list[Agent], "Order", Box[complex]])
def test_an_unsupported_type_is_rejected_before_any_value_is_converted(kind):
    with pytest.raises(TypeError, match="JSON cannot be converted to"):
        converter(kind)


def test_a_struct_with_a_non_json_field_is_rejected_with_its_path():
    with pytest.raises(NotJsonError, match="data at /0: object cannot be encoded as JSON"):
        encode([Struct(object())], "data")


def test_typed_dataclasses_and_testing_work_without_optional_packages():
    program = """
import sys
sys.modules.update(dict.fromkeys(["pydantic", "msgspec", "pytest", "taskquorum_server", "numpy"]))
from dataclasses import dataclass
from taskquorum.testing import LocalCluster, TaskEnvironment
@dataclass
class Point: x: int
def move(ctx, point: Point) -> list[Point]: return [ctx.step("move", lambda: {"x": point.x + 1}, returns=Point)]
print(TaskEnvironment(typed=True).run(move, Point(1)))
with LocalCluster(): pass
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60)
    assert done.stdout == "[Point(x=2)]\n" and "Install the taskquorum package" in done.stderr.splitlines()[-1]


def first(ctx: Context, order: Order) -> Line:
    return order.lines[0] if order.lines else Line(None)


async def first_async(ctx: Context, order: Order) -> Line:
    return first(ctx, order)


class First:
    async def __call__(self, ctx: Context, order: Order) -> Line:
        return first(ctx, order)


@pytest.mark.parametrize("function", [first, first_async, First(), First().__call__])
def test_data_or_a_result_of_the_wrong_type_fails_without_a_retry(function):
    assert TaskEnvironment(typed=True).run(function, {"lines": [{"item": "a"}]}) == Line("a")
    for data, code, message in [
        ({"lines": [{}]}, "data_wrong_type", "data at /lines/0/item: is missing"),
        ({"lines": []}, "result_wrong_type", "result at /item: expected text, got null"),
    ]:
        with pytest.raises(TaskFailed) as raised:
            TaskEnvironment(typed=True).run(function, data)
        assert (raised.value.code, raised.value.message, raised.value.attempt_retryable) == (code, message, False)
    assert is_async(with_types(function)) == is_async(function)


def test_a_typed_function_can_be_pickled():
    copy = pickle.loads(pickle.dumps(with_types(first)))
    assert copy(None, {"lines": [{"item": "a"}]}) == Line("a")


def test_the_typed_option_of_a_function_overrides_that_of_the_agent():
    def kind(ctx, data: Line):
        return type(data)

    for agent_says, task_says, expected in [(False, None, dict), (False, True, Line), (True, None, Line), (True, False, dict)]:
        agent = Agent(typed=agent_says)
        assert agent.task("kind", typed=task_says)(kind) is kind
        assert agent.prepared_functions()["kind"](None, {"item": "a"}) is expected


def test_an_annotation_that_cannot_be_resolved_keeps_the_agent_from_starting():
    agent = Agent("http://127.0.0.1:1", typed=True)

    @agent.task
    def work(ctx, data: Context): ...

    with pytest.raises(ValueError, match=r"task type 'work' has typed=True, .*'Context' is not defined"):
        agent.prepared_functions()


def test_a_planning_task_may_be_typed():
    def plan(ctx, line: Line) -> Dag:
        return Dag([Task("pack", line)])

    result = TaskEnvironment(typed=True).run(plan, {"item": "a"})
    assert result == {"tasks": [{"task_type": "pack", "task_data": {"item": "a", "count": 1}}]}


@taskquorum.step(typed=True)
async def look_up(name: str) -> Struct:
    return Struct(name)


def test_steps_and_children_give_the_same_objects_in_every_attempt():
    seen = []

    async def work(ctx, data):
        values = [
            await ctx.step("step", lambda: {"item": "a"}, returns=Line),
            await ctx.effect("effect", lambda: MODEL, returns=Model),
            await look_up("b"),
            await ctx.call(Task("line"), returns=Line),
            *await ctx.gather(Task("line"), Task("line"), returns=Line),
            *await ctx.gather(Task("line"), Task("point"), returns=[Line, Point]),
        ]
        seen.append(values)
        await ctx.step("last", int)

    task = TaskEnvironment(children={"line": Line("c"), "point": [1, 2]})
    with pytest.raises(Crashed):
        task.run(work, crash_after="last")
    task.run(work)
    assert seen == [[Line("a"), MODEL, Struct("b"), *[Line("c")] * 4, Point(1, 2.0)]] * 3


def test_a_step_with_a_result_of_the_wrong_type_runs_once_and_fails_in_every_attempt():
    paid, task = [], TaskEnvironment()
    for _ in range(2):
        with pytest.raises(StepFailed, match=r"step_wrong_type: result at /item: is missing \(step 'ask'\)"):
            task.run(lambda ctx, data: ctx.step("ask", lambda: paid.append(1) or {}, returns=Line))
    with pytest.raises(TypeError):
        task.run(lambda ctx, data: ctx.step("other", paid.append, 2, returns=bytes))
    assert paid == [1]


def test_gather_returns_an_exception_for_a_child_result_of_the_wrong_type():
    def work(ctx, data):
        ends = ctx.gather(Task("good"), Task("odd"), Task("bad"), returns=Line, return_exceptions=True)
        return [getattr(end, "code", end) for end in ends]

    task = TaskEnvironment(children={"good": Line("a"), "odd": 1, "bad": TaskFailed("broken")})
    assert task.run(work) == [{"item": "a", "count": 1}, "step_wrong_type", "broken"]


def test_result_as_on_a_failed_task_reports_its_error():
    state = TaskState({"id": "1", "status": "failed", "error": {"code": "c", "message": "m"}})
    with pytest.raises(ValueError, match=r"it is failed \(c: m\)"):
        state.result_as(Line | None)


def test_a_task_can_still_be_part_of_a_pydantic_model() -> None:
    class Plan(pydantic.BaseModel):
        first: Task

    assert Plan.model_validate({"first": {"task_type": "t", "run_ms": 5, "retry": {"max_attempts": 2}}}).first.run_ms == 5
