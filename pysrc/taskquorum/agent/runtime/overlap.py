"""Decides when a sender of batches may start another request.

Items wait for a batch while two requests are in flight. On a distant or slow cluster that would add a large part of a round trip,
so a further request starts once the latest is `OVERLAP_S` old.
"""

from __future__ import annotations

import math
from typing import Final

IMMEDIATE_MAX: Final = 2
OVERLAP_S: Final = 0.01
IN_FLIGHT_MAX: Final = 32


def next_request_at(in_flight: int, latest_began_at: float) -> float:
    """Returns the earliest time for the next request. It is infinite if another request must end first."""
    if in_flight < IMMEDIATE_MAX:
        return -math.inf
    return latest_began_at + OVERLAP_S if in_flight < IN_FLIGHT_MAX else math.inf
