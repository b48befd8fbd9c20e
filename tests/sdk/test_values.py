"""Tests how Python values are encoded as JSON, and which values are rejected."""

from __future__ import annotations

import dataclasses
import enum
import json
import uuid
from collections import Counter, deque, namedtuple
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import PurePosixPath
from typing import Any

import numpy as np
import pydantic
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from taskquorum.common.json_values import (
    NotJsonError,
    decode,
    encode,
    encode_each,
    printable,
)


class Colour(enum.Enum):
    RED = "red"


class Order(pydantic.BaseModel):
    price: Decimal


@dataclasses.dataclass
class Page:
    words: dict[int, str]


class Masked(str):
    def __str__(self) -> str:
        return "***"


NANOSECONDS = np.array(["2030-01-02T03:04:05", "NaT"], dtype="datetime64[ns]")
Point = namedtuple("Point", "x y")


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ({1: "a", None: 2, False: 3, 1.5: 4}, {"1": "a", "null": 2, "false": 3, "1.5": 4}),
        (Counter(len(word) for word in ("one", "two", "three")), {"3": 2, "5": 1}),
        ([Decimal("1.10"), 2**70, 2**64 - 1], ["1.10", str(2**70), 2**64 - 1]),
        ([date(2030, 1, 2), datetime(2030, 1, 2, tzinfo=UTC)], ["2030-01-02", "2030-01-02T00:00:00+00:00"]),
        (time(1, 2, 3, 50_000), "01:02:03.050000"),
        (datetime(1900, 1, 2, tzinfo=timezone(timedelta(seconds=3_599))), "1900-01-02T00:00:00+00:59:59"),
        ([NANOSECONDS, NANOSECONDS[::-1]], [["2030-01-02T03:04:05", None], [None, "2030-01-02T03:04:05"]]),
        ({Masked("key"): Masked("text")}, {"key": "text"}),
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
        (b"raw", "result: bytes cannot be encoded as JSON"),
        ({"a/b": {"~": "\ud800"}}, "result at /a~1b/~0: the string contains a lone surrogate at character 0"),
        (float("nan"), "result: JSON does not allow the number nan"),
        ({"a": [None, float("-inf")]}, "result at /a/1: JSON does not allow the number -inf"),
        ({"a": np.array([[0.5], [np.inf]], dtype=np.float32)}, "result at /a/1/0: JSON does not allow the number inf"),
        ([{float("nan")}], "result at /0/0: JSON does not allow the number nan"),
        ([object()], "result at /0: object cannot be encoded as JSON"),
        ({1: "a", "1": "b"}, "result: two keys both become the string '1'"),
        ({(1, 2): 3}, r"result: the key \(1, 2\) cannot be used in JSON"),
        ([iter([1])], "result at /0: list_iterator is an iterator and can be read only once"),
        ([10**5000], "result at /0: Exceeds the limit"),
    ],
)
def test_a_non_json_value_is_rejected_with_its_path(value: Any, message: str) -> None:
    with pytest.raises(NotJsonError, match=message):
        encode(value, "result")


def nested(levels: int) -> Any:
    value: Any = 1
    for level in range(levels):
        value = [value] if level % 2 else {"in": value, "beside": []}
    return value


def test_values_nested_deeper_than_64_levels_are_rejected() -> None:
    assert json.loads(encode(nested(63), "result")) == nested(63)
    endless: list[Any] = []
    endless.append(endless)
    for value in (nested(65), endless):
        with pytest.raises(NotJsonError, match="more than 64 levels deep"):
            encode(value, "result")


def test_every_value_that_a_cluster_may_hold_can_be_decoded() -> None:
    """Older servers accepted lone surrogates and numbers that do not fit in a double."""
    assert decode(b'{"limit": 1e400, "n": 1.5}') == {"limit": Decimal("1E+400"), "n": 1.5}
    assert decode(b"[" + b"9" * 400 + b"]") == [int("9" * 400)]
    assert decode(b"1" + b"0" * 5000) == Decimal("1E+5000")
    assert decode(b'"\\ud800"') == "\ud800"
    for text in (b"[NaN]", b"{", b"", b"[1e99999999999999999999]"):
        with pytest.raises(ValueError):
            decode(text)


TEXT = st.text(st.characters(exclude_categories=("Cs",)))
PLAIN = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.floats(allow_nan=False, allow_infinity=False) | TEXT,
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(TEXT, inner, max_size=4),
    max_leaves=20,
)


# Hypothesis builds a Unicode table when it draws the first string, which takes seconds on a busy machine.
@settings(deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(PLAIN)
def test_a_json_value_is_encoded_unchanged(value: Any) -> None:
    assert json.loads(encode(value, "result")) == value
    # A numeric key forces the slow path of the encoder, which must give the same result.
    assert json.loads(encode({1: value}, "result")) == {"1": value}


@given(st.text())
def test_printable_text_can_always_be_stored(text: str) -> None:
    shown = printable(text, 20)
    assert len(shown) <= 20 and "\0" not in shown
    shown.encode()


def _nested(depth: int) -> Any:
    return 1 if depth == 0 else [_nested(depth - 1)]


@pytest.mark.parametrize(
    "odd",
    [None, 2**64, "\udcff", "null", float("nan"), {1: 2}, Decimal("1.10"), np.datetime64("NaT", "ns"), _nested(63), _nested(64)],
    ids=lambda odd: ascii(odd)[:30],
)
def test_a_batch_is_encoded_and_rejected_like_its_single_values(odd: Any) -> None:
    values = [{"text": "["}, {"odd": odd}, {"text": "]"}]
    try:
        alone = [encode(value, f"item {at}") for at, value in enumerate(values)]
    except NotJsonError as error:
        with pytest.raises(NotJsonError) as together:
            encode_each(values, "item")
        assert str(together.value) == str(error)
    else:
        assert encode_each(values, "item") == alone
