"""Tests the scanners in `_http` that check JSON and task ids without fully parsing them."""

import uuid

import pytest
from hypothesis import given
from hypothesis import strategies as st

from taskquorum.common.ids import is_uuid, uuid_bytes
from taskquorum_server._http import json_path, pack_uuids, scan_json


@pytest.mark.parametrize(
    ("text", "found"),
    [
        (b'{"a": [1, "x"]}', None),
        (b"[" * 64 + b"]" * 64, None),
        (b"[" * 65 + b"]" * 65, (1, 64)),
        (b'"' + b"[" * 100 + b'"', None),
        (b'"\\"' + b"[" * 100 + b'"', None),
        (b'"\\u0000"', None),
        (b'"\\ud83d\\ude00"', None),
        (b'"\\\\ud83d"', None),
        (b'["\\ud83d"]', (3, 2)),
        (b'"\\ude00"', (3, 1)),
        (b'"\\ud83d\\u0041"', (3, 1)),
        ('"é"'.encode(), None),
        (b'"\xff"', (4, 1)),
        (b'"\xed\xa0\x80"', (4, 1)),
        (b'"\\u', None),
        (b'"\\', None),
        (b"", None),
        (b"[18446744073709551615,-9223372036854775808]", None),
        (b"[1,18446744073709551616]", (2, 3)),
        (b"-9223372036854775809", (2, 1)),
        (b"1" * 310, (2, 0)),
        (b"[1.7976931348623157e308, 1E-400, -1e5, 1e+99]", None),
        (b"1.7976931348623159e308", (2, 0)),
        (b"1" * 310 + b".5", (2, 0)),
        (b"0." + b"1" * 400, None),
        (b'"1e999"', None),
    ],
)
def test_scan_json_finds_the_first_unsupported_value(text: bytes, found: tuple[int, int] | None) -> None:
    assert scan_json(text, 64) == found


def test_json_path_finds_the_path_to_an_offset() -> None:
    text = b'{"a,{": 1, "b" :[{}, [1,2], {"c\\"d":"]", "e": 3}]}'
    assert json_path(text, text.index(b"3")) == [b'"b"', 2, b'"e"']
    assert json_path(text, text.index(b"2")) == [b'"b"', 1, 1]
    assert json_path(text, text.index(b": 1")) == [b'"a,{"']
    assert json_path(text, len(text)) == json_path(b"}]", 2) == []
    assert json_path(b"[" * 1000, 1000) == [0] * 255


@given(st.uuids(), st.text("0123456789abcdefABCDEF-g\0é", max_size=2), st.integers(0, 36), st.integers(0, 2))
def test_pack_uuids_accepts_exactly_the_valid_uuids(value: uuid.UUID, put: str, at: int, dropped: int) -> None:
    """A UUID in upper or lower case becomes 16 bytes. A mutated string is accepted only if `is_uuid` accepts it."""
    assert pack_uuids([str(value), str(value).upper()]) == value.bytes * 2
    text = str(value)[:at] + put + str(value)[at + dropped :]
    assert pack_uuids([str(value), text]) == (value.bytes + uuid_bytes(text) if is_uuid(text) else None)
