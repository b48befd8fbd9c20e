"""The rule for values: what JSON each Python value becomes, and what is refused where."""

from __future__ import annotations

import dataclasses
import enum
import json
import uuid
from collections import Counter, deque, namedtuple
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import PurePosixPath
from typing import Any

import numpy as np
import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

from taskquorum.common.json_values import (
    NotJsonError,
    decode,
    encode,
    printable,
)


class Colour(enum.Enum):
    RED = "red"


class Order(pydantic.BaseModel):
    price: Decimal


@dataclasses.dataclass
class Page:
    words: dict[int, str]


Point = namedtuple("Point", "x y")


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ({1: "a", None: 2, False: 3, 1.5: 4}, {"1": "a", "null": 2, "false": 3, "1.5": 4}),
        (Counter(len(word) for word in ("one", "two", "three")), {"3": 2, "5": 1}),
        ([float("nan"), float("-inf")], [None, None]),
        ([Decimal("1.10"), 2**70, 2**64 - 1], ["1.10", str(2**70), 2**64 - 1]),
        ([date(2030, 1, 2), datetime(2030, 1, 2, tzinfo=UTC)], ["2030-01-02", "2030-01-02T00:00:00+00:00"]),
        ([uuid.UUID(int=1), Colour.RED, PurePosixPath("/a/b")], [str(uuid.UUID(int=1)), "red", "/a/b"]),
        ([Page({1: "x"}), Order(price=Decimal("2.5"))], [{"words": {"1": "x"}}, {"price": "2.5"}]),
        ([{3, 1, 2}, frozenset("ba"), deque([1]), range(2), Point(1, 2)], [[1, 2, 3], ["a", "b"], [1], [0, 1], [1, 2]]),
        ([np.int64(3), np.float32(0.5), np.arange(6).reshape(2, 3)[:, ::2]], [3, 0.5, [[0, 2], [3, 5]]]),
        ({np.int64(7): np.bool_(True), Colour.RED: 1}, {"7": True, "red": 1}),
        ("\\u0000 is six characters", "\\u0000 is six characters"),
        ({"output": "a\0b"}, {"output": "a\0b"}),
        (["[" * 200, "{" * 200], ["[" * 200, "{" * 200]),
    ],
)
def test_values_become_json(value: Any, expected: Any) -> None:
    assert json.loads(encode(value, "result")) == expected


@pytest.mark.parametrize(
    ("value", "message"),
    [
        (b"raw", "result: bytes are no text"),
        ({"a/b": {"~": "\ud800"}}, "result at /a~1b/~0: the text holds half of a surrogate pair at character 0"),
        ([object()], "result at /0: object is no JSON value"),
        ({1: "a", "1": "b"}, "result: two of its keys are '1' as text"),
        ({(1, 2): 3}, r"result: the key \(1, 2\) is no text"),
        ([iter([1])], "result at /0: list_iterator can be read only once"),
        ([10**5000], "result at /0: Exceeds the limit"),
    ],
)
def test_what_json_cannot_hold_is_refused_with_its_place(value: Any, message: str) -> None:
    with pytest.raises(NotJsonError, match=message):
        encode(value, "result")


def nested(levels: int) -> Any:
    value: Any = 1
    for level in range(levels):
        value = [value] if level % 2 else {"in": value, "beside": []}
    return value


def test_64_levels_are_taken_and_no_more() -> None:
    assert json.loads(encode(nested(63), "result")) == nested(63)
    endless: list[Any] = []
    endless.append(endless)
    for value in (nested(65), endless):
        with pytest.raises(NotJsonError, match="deeper than 64 levels"):
            encode(value, "result")


def test_all_that_the_cluster_holds_can_be_read() -> None:
    """Older servers took numbers that no double holds, and halves of surrogate pairs."""
    assert decode(b'{"limit": 1e400, "n": 1.5}') == {"limit": Decimal("1E+400"), "n": 1.5}
    assert decode(b"[" + b"9" * 400 + b"]") == [int("9" * 400)]
    assert decode(b"1" + b"0" * 5000) == Decimal("1E+5000")
    assert decode(b'"\\ud800"') == "\ud800"
    for text in (b"[NaN]", b"{", b""):
        with pytest.raises(ValueError):
            decode(text)


TEXT = st.text(st.characters(exclude_categories=("Cs",)))
PLAIN = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.floats(allow_nan=False, allow_infinity=False) | TEXT,
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(TEXT, inner, max_size=4),
    max_leaves=20,
)


@given(PLAIN)
def test_what_is_json_already_stays_as_it_is(value: Any) -> None:
    assert json.loads(encode(value, "result")) == value
    # A number among the keys takes the slow way: it must come to the same.
    assert json.loads(encode({1: value}, "result")) == {"1": value}


@given(st.text())
def test_text_for_people_can_always_be_stored(text: str) -> None:
    shown = printable(text, 20)
    assert len(shown) <= 20 and "\0" not in shown
    shown.encode()
