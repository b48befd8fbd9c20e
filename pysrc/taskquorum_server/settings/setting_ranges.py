"""Checks the ranges and units of the numbers in the `[alerts]` and `[node]` tables.

A value in the wrong unit, such as a percentage for a fraction or seconds for milliseconds, would otherwise start a node that
misbehaves. The Rust core checks the remaining limits of `[node]` and the relations between its settings.
"""

from __future__ import annotations

import math
from typing import Final, NamedTuple

_DAY_S: Final = 86_400
_YEAR_S: Final = 365 * _DAY_S
_UNITS: Final = (
    ("bytes_per_s", "bytes per second"), ("bytes", "bytes"), ("_ms", "milliseconds"), ("_days", "days"), ("_ticks", "ticks"),
)  # fmt: skip


class Range(NamedTuple):
    """The inclusive range of a setting's valid values."""

    low: float
    high: float


SHARE: Final = Range(0, 1)
RANGES: Final = {
    "alerts": {
        "availability": SHARE,
        "node_failure_rate": SHARE,
        "disk_free": SHARE,
        "backlog": SHARE,
        "open_files": SHARE,
        "certificate_days": Range(0, 3_650),
    },
    "node": {
        "election_ticks_max": Range(2, 1_000_000),
        "lease_ms": Range(100, _DAY_S * 1000),
        "self_fence_ms": Range(50, _DAY_S * 1000),
        "heartbeat_ms": Range(10, _DAY_S * 1000),
        "quorum_fresh_ms": Range(10, _DAY_S * 1000),
        "flush_dirty_ms": Range(100, _YEAR_S * 1000),
        "replace_dead_ms": Range(0, _YEAR_S * 1000),
        "flush_log_bytes": Range(4 << 10, 1 << 40),
        "keep_bytes": Range(1 << 20, 1 << 40),
        "verify_bytes_per_s": Range(4 << 10, 1 << 40),
    },
}


def unit_of(name: str) -> str:
    """Returns the unit that a setting's name implies, or "" for a plain count."""
    return next((unit for part, unit in _UNITS if part in name), "seconds" if name.endswith("_s") else "")


def problem(table: str, name: str, value: object) -> str | None:
    """Returns an error message if the value of a numeric setting is invalid, and None otherwise."""
    bounds = RANGES[table].get(name)
    unit = unit_of(name)
    if bounds is SHARE:
        return _share_problem(name, value)
    if bounds is None and not unit:
        return None
    kinds = int if table == "node" else (int, float)
    if isinstance(value, bool) or not isinstance(value, kinds) or not math.isfinite(value):
        kind = "a whole number" if table == "node" else "a finite number"
        return f"{name} must be {kind} of {unit or 'items'}, without quotes or a unit, got {value!r}"
    if bounds is not None and not bounds.low <= value <= bounds.high:
        return f"{name} must be between {bounds.low:,} and {bounds.high:,} {unit}, got {value!r}"
    return None


def _share_problem(name: str, value: object) -> str | None:
    if isinstance(value, int | float) and not isinstance(value, bool) and 0 <= value <= 1:
        return None
    text = f"{name} must be a fraction between 0 and 1, got {value!r}"
    try:
        number = float(str(value).removesuffix("%"))
    except ValueError:
        return text
    is_percent = 1 < number <= 100 or (str(value).endswith("%") and 0 <= number <= 100)
    return f"{text}; for {number:g}% write {name} = {number / 100:g}" if is_percent else text
