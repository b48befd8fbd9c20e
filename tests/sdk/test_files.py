"""Tests how commands parse files and arguments, and that errors show the position of the problem."""

from pathlib import Path
from typing import Any

import pytest

from taskquorum.cli import documents, files


@pytest.mark.parametrize(
    ("raw", "value"),
    [
        (b'{"a": 1}', {"a": 1}),
        (b"\xef\xbb\xbf[1]\r\n", [1]),
        ('{"é": "“”"}'.encode("utf-16"), {"é": "“”"}),
        ("\ufeff[1]".encode("utf-16-be"), [1]),
        (b"18446744073709551615", 18446744073709551615),
        (b'"123456789012345678901234567890"', "123456789012345678901234567890"),
    ],
)
def test_a_json_file_is_read_in_any_common_encoding(tmp_path: Path, raw: bytes, value: Any) -> None:
    (tmp_path / "a.json").write_bytes(raw)
    assert files.read_json(tmp_path / "a.json") == value


@pytest.mark.parametrize(
    ("raw", "said"),
    [
        (b'{"a": 1,\n "b": 2,}', "a.json is not valid JSON: trailing comma is not allowed: line 2 column 8"),
        ('{"é": NaN}'.encode(), "column 7"),
        (b"[1]\n\xe9", "a.json: line 2, column 1: the byte 0xE9 is not UTF-8"),
        (b"[123456789012345678901]", "a.json: the integer 123456789012345678901 has more than 64 bits"),
        (b"", "empty document"),
        (b"\xff\xfe[", "save the file as UTF-8"),
    ],
)
def test_an_invalid_file_is_rejected_with_the_position_of_the_error(tmp_path: Path, raw: bytes, said: str) -> None:
    (tmp_path / "a.json").write_bytes(raw)
    with pytest.raises(ValueError) as caught:
        files.read_json(tmp_path / "a.json")
    assert said in str(caught.value)


def test_an_argument_is_parsed_as_json_or_kept_as_a_string() -> None:
    assert [files.read_value(text) for text in ("1.5", "true", '{"a":1}', "30 2 * * *", "NaN", "")] == [
        1.5, True, {"a": 1}, "30 2 * * *", "NaN", "",
    ]  # fmt: skip
    with pytest.raises(ValueError, match="in quotes"):
        files.read_value("123456789012345678901")


def test_a_leading_at_sign_means_a_file_unless_it_is_a_cron_name_or_quoted() -> None:
    assert documents._pairs(["cron=@daily", "every_ms=5"]) == [("cron", "@daily"), ("every_ms", 5)]
    with pytest.raises(ValueError, match="put it in JSON quotes"):
        documents._pairs(["reason=@oncall knows"])
    assert documents._pairs(['reason="@oncall knows"']) == [("reason", "@oncall knows")]
