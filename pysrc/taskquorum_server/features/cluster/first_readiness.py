"""Delays the first readiness of a process until every running voter has connected to it.

A restarted pod has a new address, and another node's DNS cache may still hold the old one. If a rolling update stopped the leader
then, the two remaining nodes could not elect another.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from taskquorum.errors import UnavailableError

WAIT_S_MAX: Final = 45.0
"""DNS caches in Kubernetes keep an entry for up to 30 s. A link that stays broken must not keep the node out of service."""


class FirstReadiness:
    """Remembers whether this process has been ready."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._waits_until = clock() + WAIT_S_MAX

    def check(self, unreached_by: Sequence[str]) -> None:
        """Raises UnavailableError while the node has to wait for these voters. Call it when the node is otherwise ready."""
        if unreached_by and self._clock() < self._waits_until:
            raise UnavailableError(
                f"this node is waiting for a connection from {', '.join(unreached_by)}, which may still know its old address. "
                f"It becomes ready within {WAIT_S_MAX:g} s of its start",
                code="starting",
            )
        self._waits_until = float("-inf")
