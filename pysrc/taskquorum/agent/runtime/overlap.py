"""Decides when a sender of batches may start another request."""

from __future__ import annotations

import math
from typing import Final

IMMEDIATE_MAX: Final = 2
OVERLAP_S: Final = 0.01
IN_FLIGHT_MAX: Final = 32


class Overlap:
    """Items wait for a batch while two requests are in flight.

    On a distant cluster, that would add a large part of a round trip, so a further request starts once the latest is `OVERLAP_S`
    old. A cluster that has ever responded within that time is slow only because it is busy, and needs large batches.
    """

    def __init__(self) -> None:
        self.is_near = False

    def note_response(self, duration_s: float) -> None:
        """Call this after a request whose items have gone through the cluster's log."""
        self.is_near |= duration_s < OVERLAP_S

    def next_request_at(self, in_flight: int, latest_began_at: float) -> float:
        """Returns the earliest time for the next request. It is infinite if another request must end first."""
        if in_flight < IMMEDIATE_MAX:
            return -math.inf
        return math.inf if self.is_near or in_flight >= IN_FLIGHT_MAX else latest_began_at + OVERLAP_S
