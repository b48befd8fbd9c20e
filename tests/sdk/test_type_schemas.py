"""Tests that the schema of a type accepts and rejects the same data as a typed task function does."""

import enum
from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal
from typing import Annotated, Any, Generic, Literal, NamedTuple, NotRequired, Self, TypedDict, TypeVar

import jsonschema
import msgspec
import pydantic
import pytest

from taskquorum import Blob
from taskquorum.common.type_schemas import schema_of
from taskquorum.common.typed_values import WrongTypeError, convert

T = TypeVar("T")


class Colour(enum.Enum):
    RED = "red"


@dataclass
class Order:
    """An order to ship."""

    item: Annotated[str, "The item's name."]
    count: int = 1
    colour: Colour = Colour.RED
    notes: list[str] = field(default_factory=list)
    total: int = field(default=0, init=False)


@dataclass
class Tree:
    children: list[Self]


@dataclass
class Box(Generic[T]):
    content: T


class Options(TypedDict):
    name: str
    depth: NotRequired[int]


class Point(NamedTuple):
    x: int
    y: int


class Model(pydantic.BaseModel):
    size: int = pydantic.Field(gt=0)
    parent: "Model | None" = None
    file: Blob | None = None


class Struct(msgspec.Struct, rename="camel"):
    first_name: Annotated[str, msgspec.Meta(min_length=1)]
    model: Model | None = None


OtherModel = pydantic.create_model("Model", text=(str, ...), inner=(pydantic.create_model("Order", id=(int, ...)), ...))


@dataclass
class Mixed:
    order: Order
    model: Model
    other: OtherModel
    struct: Struct


MIXED = {"order": {"item": "a"}, "model": {"size": 1}, "other": {"text": "", "inner": {"id": 1}}, "struct": {"firstName": "a"}}


@pytest.mark.parametrize(
    ("kind", "right", "wrong"),
    [
        (str, ["a"], [1, None]),
        (int | None, [1, None], ["a", True, 1.5]),
        (Decimal, [1.5, "1.5"], [None]),
        (date, ["2026-01-02"], ["soon"]),
        (Literal["a", 1], ["a", 1], ["b"]),
        (dict[str, set[float]], [{"a": [1, 2.5]}], [{"a": 1}, []]),
        (tuple[int, str], [[1, "a"]], [[1], ["a", 1]]),
        (tuple[()], [[]], [[1]]),
        (Point, [[1, 2]], [{"x": 1, "y": 2}]),
        (Order, [{"item": "a", "unknown": 1}], [{}, {"item": "a", "colour": "blue"}]),
        (Tree, [{"children": [{"children": []}]}], [{"children": [{}]}]),
        (tuple[Box[int], Box[str]], [[{"content": 1}, {"content": "a"}]], [[{"content": 1}, {"content": 1}]]),
        (Options, [{"name": "a"}], [{"depth": 1}]),
        (Model, [{"size": 1, "parent": {"size": 2}}], [{"size": 1, "parent": {"size": 0}}]),
        (Annotated[int, pydantic.Field(le=3)], [3], [4]),
        (Struct, [{"firstName": "a", "model": {"size": 1}}], [{"first_name": "a"}, {"firstName": "a", "model": {}}]),
        (Mixed, [MIXED], [MIXED | {"other": {"text": "", "inner": {"item": "a"}}}, MIXED | {"order": {"id": 1}}]),
    ],
)
def test_the_schema_agrees_with_the_converter(kind: Any, right: list[Any], wrong: list[Any]) -> None:
    jsonschema.Draft202012Validator.check_schema(schema := schema_of(kind))
    validator = jsonschema.Draft202012Validator(schema, format_checker=jsonschema.FormatChecker())
    for value in right:
        convert(value, kind)
        validator.validate(value)
    for value in wrong:
        assert not validator.is_valid(value)
        with pytest.raises(WrongTypeError):
            convert(value, kind)


@pytest.mark.parametrize("kind", [Order, Tree, Options, Model, Struct, Mixed, Box[int]])
def test_a_class_is_an_object_at_the_root(kind: Any) -> None:
    assert schema_of(kind)["type"] == "object"


def test_descriptions_and_defaults_are_included() -> None:
    assert schema_of(Order) == {
        "type": "object",
        "description": "An order to ship.",
        "properties": {
            "item": {"type": "string", "description": "The item's name."},
            "count": {"type": "integer", "default": 1},
            "colour": {"type": "string", "enum": ["red"], "default": "red"},
            "notes": {"type": "array", "items": {"type": "string"}},
        },
        "required": ["item"],
    }
    assert "description" not in schema_of(Tree)


def test_a_type_that_json_cannot_represent_is_refused() -> None:
    with pytest.raises(TypeError, match="cannot be converted to bytes"):
        schema_of(list[bytes])
