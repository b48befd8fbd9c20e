"""Checks that a step's result is unchanged by a replay, with and without `returns=`."""

import dataclasses
import enum
import math
import random
import threading
from collections import OrderedDict, deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import cached_property
from typing import Annotated, Any, Generic, Literal, NamedTuple, Self, TypeVar
from uuid import UUID, uuid4

import msgspec
import numpy as np
import orjson
import pydantic
import pytest
from pydantic import AliasChoices, BaseModel, ConfigDict, Field, HttpUrl, Json

from taskquorum.agent.replay.values import decode_result, encode_result, result_converter
from taskquorum.common.blob import Blob
from taskquorum.common.json_values import NotJsonError, decode, encode
from taskquorum.common.offloading import load, offload
from taskquorum.common.typed_values import convert
from taskquorum.testing.memory_blobs import MemoryBlobs

T = TypeVar("T")
NAN, INF = math.nan, math.inf
WRAPPER = "$taskquorum.floats"


def replayed(value: Any, returns: Any = Any) -> Any:
    return result_converter(returns)(decode_result(decode(encode_result(value))), "step")


@dataclass
class Customer:
    name: str
    _id: str | None = None
    _rank: float = field(default=0.0, repr=False)


@dataclass(slots=True, frozen=True)
class Reading:
    value: float
    _unit: str = "m"


class Score(BaseModel):
    model_config = ConfigDict(extra="allow", strict=True)
    value: float
    optional: float | None = None
    anything: Any = None
    by_number: dict[int, Any] = {}


class Sample(msgspec.Struct, rename="camel", tag=True):
    mean_value: float
    taken_at: datetime
    counts: dict[int, float | None] = {}
    score: Score | None = None
    file: Blob | None = None


class Range(NamedTuple):
    low: float
    high: float


class Limit(enum.Enum):
    NONE = INF
    LOW = 1.5


@pydantic.dataclasses.dataclass
class Link:
    url: HttpUrl
    patience: timedelta
    weight: float = 1.0


@dataclass
class Box(Generic[T]):
    item: T


@dataclass
class ReadingBox(Box[Reading], Generic[T]):
    label: T


@dataclass
class CustomerBox(Box[Customer]):
    pass


@dataclass
class Chain:
    value: int
    rest: Self | None = None


class Renamed(BaseModel):
    model_config = ConfigDict(serialize_by_alias=True)
    count: int = Field(0, serialization_alias="total")
    kind: Literal["renamed"] = "renamed"


class Shifted(BaseModel):
    first: int = Field(alias="second")
    second: int = Field(validation_alias=AliasChoices("third", "fourth"))


class Embedded(BaseModel):
    model_config = ConfigDict(extra="forbid")
    numbers: Json[list[int]]
    text: Json[str]
    kind: Literal["embedded"] = "embedded"

    @pydantic.computed_field
    def total(self) -> int:
        return sum(self.numbers)


class Nest(BaseModel):
    tagged: list[Annotated[Renamed | Embedded, Field(discriminator="kind")]]
    untagged: dict[str, Shifted | Renamed | None]
    inner: "Nest | None" = None


EMBEDDED = Embedded(numbers="[1, 2]", text='"12"')
NOW = datetime(2026, 1, 2, 3, 4, 5, 6, UTC)
TYPED = [
    (NAN, float),
    (-INF, float | None),
    ({INF: 1, 2.5: 2}, dict[float, int]),
    ({1: NAN, 2: None}, dict[int, float | None]),
    ({INF}, set[float]),
    (deque([NAN]), deque[float]),
    (Range(-INF, INF), Range),
    (Limit.NONE, Limit),
    ([Decimal("NaN"), Decimal("-Infinity"), Decimal("1.10")], list[Decimal]),
    (Customer("Ada", "65f0", INF), Customer),
    ([Reading(NAN, "km")], list[Reading]),
    (Score(value=NAN, optional=INF, anything={"a": [-INF, None]}, by_number={1: NAN}, more=INF), Score),
    (Score(value=1.0, anything=NAN), Score),
    (Sample(NAN, NOW, {1: INF, 2: None}, Score(value=1.0, anything=[NAN]), Blob("a" * 64, 3, "default")), Sample),
    (Link("http://127.0.0.1/a", timedelta(seconds=3), INF), Link),
    (CustomerBox(Customer("Ada", "1")), CustomerBox),
    (ReadingBox(Reading(1.0), Customer("Ada")), ReadingBox[Customer]),
    (Chain(1, Chain(2)), Chain),
    (Renamed(count=3), Renamed),
    (Shifted(second=1, third=2), Shifted),
    (EMBEDDED, Embedded),
    (
        Nest(
            tagged=[Renamed(count=1), EMBEDDED],
            untagged={"a": Shifted(second=1, third=2), "b": Renamed(count=2), "c": None},
            inner=Nest(tagged=[Renamed(count=4)], untagged={}),
        ),
        Nest,
    ),
]


@pytest.mark.parametrize(("value", "kind"), TYPED, ids=lambda one: type(one).__name__)
def test_a_typed_result_round_trips(value: Any, kind: Any) -> None:
    # Compare with `repr`, because NaN is not equal to itself and `repr` also shows the types.
    assert repr(replayed(value, kind)) == repr(value)


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (Customer("Ada", "65f0", INF), {"name": "Ada", "_id": "65f0", "_rank": INF}),
        (Score(value=1.0, anything=(NAN,)), {"value": 1.0, "optional": None, "anything": [NAN], "by_number": {}}),
        (OrderedDict(a=NAN), {"a": NAN}),
        (np.array([[1.0, NAN], [-INF, 0.5]]), [[1.0, NAN], [-INF, 0.5]]),
        (np.array([[1.0, NAN], [-INF, 0.5]]).T, [[1.0, -INF], [NAN, 0.5]]),
        (np.array([0.1, INF], dtype=np.float32), [0.1, INF]),
        (np.array([None, NAN], dtype=object), [None, NAN]),
        ([np.float64("nan"), np.float32("inf"), np.float16("-inf")], [NAN, INF, -INF]),
        (Renamed(count=3), {"total": 3, "kind": "renamed"}),
    ],
)
def test_an_untyped_result_has_only_the_documented_conversions(value: Any, expected: Any) -> None:
    assert repr(replayed(value)) == repr(expected)


def generated(chance: random.Random, numbers: list[float], depth: int = 0) -> Any:
    """Returns random JSON whose strings and keys often resemble the wrapper that is used to encode NaN."""
    texts = [WRAPPER, "value", "$float:", "$float:nan", "$float:inf", "null", "NaN", '"', "é"]
    pick = chance.randrange(7 if depth < 4 else 3)
    if pick < 3:
        return chance.choice([texts, numbers, [None, True, 0, -(2**63)]][pick])
    if pick == 3:
        return {WRAPPER: chance.choice(texts), "value": generated(chance, numbers, depth + 1)}
    items = [generated(chance, numbers, depth + 1) for _ in range(chance.randrange(4))]
    return items if pick == 4 else {chance.choice(texts): item for item in items}


def test_generated_values_round_trip_alone_and_inside_objects() -> None:
    for seed in range(1_500):
        value = generated(random.Random(seed), [NAN, INF, -INF, -0.0, 1e308])
        assert repr(replayed(value)) == repr(value), seed
        for holder, kind in ((Box(value), Box[Any]), (Score(value=1.0, anything=value), Score)):
            assert repr(replayed(holder, kind)) == repr(holder), seed


def test_a_result_without_special_values_has_the_json_of_earlier_releases() -> None:
    for seed in range(500):
        value = [generated(random.Random(seed), [0.5, -0.0]), Box(seed), NOW, np.arange(3.0)]
        earlier = orjson.dumps(value, option=orjson.OPT_SERIALIZE_NUMPY)
        assert encode_result(value) == earlier
        recorded = decode(earlier)
        assert decode_result(recorded) is recorded


async def test_an_offloaded_result_keeps_its_numbers_and_blobs() -> None:
    blobs = MemoryBlobs()
    value = {"file": await blobs.upload(b"abc"), "rows": [NAN, "x" * 2_000_000, -INF]}
    reference = await offload(blobs, encode_result(value), "step")
    assert len(reference) < 1_000
    assert repr(decode_result(await load(blobs, decode(reference)))) == repr(value)


def test_a_field_that_the_constructor_does_not_take_is_restored_for_a_step_but_not_for_input() -> None:
    @dataclass(frozen=True)
    class Ticket:
        id: UUID = field(init=False, default_factory=uuid4)
        _lock: Any = field(init=False, default_factory=threading.Lock, compare=False)

    ticket = Ticket()
    assert replayed(ticket, Ticket) == ticket
    assert convert({"id": str(ticket.id)}, Ticket) != ticket


def test_private_fields_that_json_cannot_represent_are_left_out() -> None:
    @dataclass
    class Node:
        children: list["Node"]
        _parent: "Node | None" = None
        _client: Any = None

    root = Node([], _client=threading.Lock())
    root.children = [Node([], root) for _ in range(2)]
    leaf = {"children": [], "_client": None}
    assert replayed(root) == {"children": [leaf, leaf], "_parent": None}
    chain = None
    for _ in range(1_000):
        chain = Node([], chain)
    assert replayed(chain) == leaf


def test_a_private_field_with_the_wrong_type_keeps_its_default() -> None:
    assert replayed(Customer("Ada", 7), Customer) == Customer("Ada")


def test_a_cached_property_is_not_recorded_and_an_added_attribute_still_is() -> None:
    @dataclass
    class Square:
        side: int

        def __post_init__(self) -> None:
            self.outline = 4 * self.side

        @cached_property
        def area(self) -> int:
            return self.side**2

    square = Square(3)
    assert square.area == 9
    assert replayed(square) == {"side": 3, "outline": 12}


def test_a_task_result_keeps_private_fields_unless_they_have_repr_false() -> None:
    assert encode(Customer("Ada", "65f0", 2.0), "result") == b'{"name":"Ada","_id":"65f0"}'


def test_input_that_uses_field_aliases_is_accepted() -> None:
    assert convert({"second": 1, "third": 2}, Shifted) == Shifted(second=1, third=2)
    assert convert({"numbers": "[1, 2]", "text": '"12"'}, Embedded) == EMBEDDED
    assert convert({"count": 3}, Renamed) == Renamed(count=3)


def test_a_generator_in_a_model_is_read_once() -> None:
    class Stream(BaseModel):
        items: Iterable[int]
        rate: float

    assert replayed(Stream(items=iter([1, 2]), rate=INF)) == {"items": [1, 2], "rate": INF}


def test_a_non_json_value_is_rejected_with_its_path() -> None:
    with pytest.raises(NotJsonError, match="step at /1/item: bytes cannot be encoded as JSON"):
        encode_result([NAN, dataclasses.replace(Box(1), item=b"")])
