"""Converts times and levels to the units that commands use."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Final

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_LAST_US: Final = 253_402_300_799_999_999


def wall_us(moment: datetime) -> int:
    """Returns microseconds since the Unix epoch, clamped between 1 and the end of the year 9999 (UTC).

    The lower limit exists because commands use 0 for "no time". The upper limit is the last time that RFC 3339 can express.
    """
    delta = moment - _EPOCH
    return min(max(1, (delta.days * 86_400 + delta.seconds) * 1_000_000 + delta.microseconds), _LAST_US)


def basis_points(level: float) -> int:
    """Converts a fraction from 0 to 1 to basis points (1/10,000)."""
    return round(level * 10_000)
