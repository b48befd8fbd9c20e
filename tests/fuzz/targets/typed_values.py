"""Fuzzes typed values. Any JSON must either raise WrongTypeError or become an object that survives storage unchanged."""

import re
from collections import deque
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time
from decimal import Decimal
from enum import Enum, Flag
from pathlib import PurePosixPath
from typing import Any, Literal, NamedTuple, NotRequired, TypedDict
from uuid import UUID

import msgspec
import pydantic

from taskquorum.common.json_values import NotJsonError, decode, encode
from taskquorum.common.typed_values import WrongTypeError, convert
from tests.fuzz.inputs import join, split

WORDS = (b"NaN", b"sNaN", b"Infinity", b"1e999", b"T24:00", b"+23:59", b"Z", b"_", b"\\ud800", b"\xc2\xb2")


class Colour(Enum):
    RED = "red"
    TWO = 2


class Rights(Flag):
    READ = 1
    WRITE = 2


class Point(NamedTuple):
    x: float
    y: int = 0


class Options(TypedDict):
    mode: Literal["a", 1, None]
    note: NotRequired[str]


@dataclass
class Tree:
    value: int | str | None
    children: list["Tree"] = field(default_factory=list)


class Model(pydantic.BaseModel):
    count: int = pydantic.Field(alias="n")
    when: datetime | None = None


class Record(msgspec.Struct, rename="camel"):
    item_ids: list[int]
    price: Decimal = Decimal(0)


_EXAMPLES: dict[str, tuple[Any, Any]] = {
    "numbers": (tuple[int, float, bool, Decimal], (2**70, 1.5, True, Decimal("1.10"))),
    "times": (tuple[datetime, date, time], (datetime(2030, 1, 1, tzinfo=UTC), date(2030, 1, 1), time(1, 2))),
    "names": (tuple[UUID, PurePosixPath, Colour, Rights], (UUID(int=1), PurePosixPath("a/b"), Colour.RED, Rights(3))),
    "keys": (
        tuple[dict[int, str], dict[float, int], dict[Colour, int], dict[bool, int]],
        ({1: "a"}, {1.5: 1}, {Colour.TWO: 1}, {}),
    ),
    "collections": (tuple[frozenset[int], set[Any], deque[str]], (frozenset({1}), {"a"}, deque("a"))),
    "classes": (tuple[Point, Options, Tree], (Point(1.0), {"mode": "a"}, Tree(1, [Tree("a")]))),
    "libraries": (list[Model | Record], [Model(n=1), Record([1])]),
}


def seeds() -> list[bytes]:
    return [join(name, encode(value, "seed")) for name, (_, value) in _EXAMPLES.items()]


def check(data: bytes) -> None:
    name, text = split(data)
    if name not in _EXAMPLES:
        return
    kind = _EXAMPLES[name][0]
    try:
        decoded = decode(text)
    except ValueError:
        return
    try:
        value = convert(decoded, kind)
        stored = encode(value, "value")
    except WrongTypeError, NotJsonError:
        return
    again = convert(decode(stored), kind)
    # Two kinds of value do not come back equal. NaN is never equal to itself. A huge number (an integer beyond 64 bits, or a
    # number too large for a float) is stored as a string, and stays one if the type allows strings (docs/guides/types.md).
    has_nan = b"nan" in stored.lower()
    has_huge_number = re.search(rb'"-?([0-9]{19}|[0-9.]+E\+[0-9]{3})', stored) is not None
    allows_strings = name in ("classes", "collections")
    if not has_nan and not (has_huge_number and allows_strings):
        assert again == value, f"{value!r} came back as {again!r}"
