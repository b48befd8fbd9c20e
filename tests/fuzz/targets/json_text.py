"""Fuzzes the Cython scanners for JSON and UUIDs. They must stay inside their buffers and agree with Python's parsers."""

import json
import math
from typing import Any

from taskquorum.common.ids import is_uuid, uuid_bytes
from taskquorum_server._http import json_digest, json_parts, json_path, json_runs, pack_uuids, scan_json
from tests.fuzz.inputs import join, split

DEPTH_MAX = 8
WORDS = (b'"', b"\\", b"\\u", b"\\ud83d", b"\\ude00", b"[", b"]", b"{", b"}", b",", b":", b"e308", b"E-", b"18446744073709551615")


def seeds() -> list[bytes]:
    values = [{"a": [1, -2.5e300, None], 'b"\\': {"c": "😀é"}}, [[[[[[[[1]]]]]]]], [2**64 - 1, -(2**63)], "a"]
    return [join("json", value) for value in values] + [join("uuids", b"0189abcd-ABCD-7000-8000-00000000000f")]


def check(data: bytes) -> None:
    _, text = split(data)
    texts = text.decode(errors="replace").split(",")
    assert pack_uuids(texts) == (b"".join(map(uuid_bytes, texts)) if all(map(is_uuid, texts)) else None)
    found, parts = scan_json(text, DEPTH_MAX), json_parts(text)
    json_path(text, len(text) if found is None else found[1])
    digest, runs = json_digest(text), json_runs(text, 16)
    assert found is None or 0 <= found[1] < len(text)
    try:
        value = _loads(text)
    except ValueError, RecursionError:
        return
    assert (found is None) == _survives(value, DEPTH_MAX), found
    if isinstance(value, list):
        assert parts is not None and [_loads(part) for part in parts] == value
        assert [item for start, end, _ in runs for item in _loads(b"[%b]" % text[start:end])] == value
    assert json_digest(b" %b\n" % text) == digest


def _loads(text: bytes) -> Any:
    """Reads an object as a tuple of its names and values, which keeps duplicate names."""
    return json.loads(text.decode(), object_pairs_hook=lambda pairs: sum(pairs, ()), parse_constant=int)


def _survives(value: Any, depth_left: int) -> bool:
    """Whether every JSON reader gets this value back unchanged."""
    if isinstance(value, list | tuple):
        return depth_left > 0 and all(_survives(item, depth_left - 1) for item in value)
    if isinstance(value, str):
        return not any("\ud800" <= character <= "\udfff" for character in value)
    if isinstance(value, float):
        return math.isfinite(value)
    return value is None or -(2**63) <= value < 2**64
