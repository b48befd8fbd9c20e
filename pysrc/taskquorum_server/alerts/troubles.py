"""Describes failing task types, parked tasks and closed quotas across all tenants, as seen by this node."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec
from msgspec import Struct

REOPENED_S: Final = 5.0
"""A quota is closed when its provider rejects a call. If it closes again within this time after reopening, the alert treats it as
having been closed throughout.
"""


class Named(Struct, frozen=True, order=True):
    """A task type or a quota of one tenant."""

    tenant: str
    name: str

    def __str__(self) -> str:
        return f"{self.name!r} of tenant {self.tenant!r}"


class Failing(Named, frozen=True):
    """A task type whose latest `attempts` attempts have all failed. The last failure was `ago_ms` milliseconds ago."""

    attempts: int
    ago_ms: int


class Troubles(Struct, frozen=True):
    """The decoded result of `Native.troubles`."""

    failing: Sequence[Failing] = ()
    parked: int = 0
    parked_types: Sequence[Named] = ()
    closed_quotas: Sequence[Named] = ()


decode: Final = msgspec.json.Decoder(Troubles).decode


class _Closure(NamedTuple):
    since_s: float
    seen_s: float


class ClosedQuotas:
    """Tracks how long each quota has been closed, which means that its provider is not accepting calls."""

    def __init__(self) -> None:
        self._closures: dict[Named, _Closure] = {}

    def observe(self, closed: Sequence[Named], now_s: float) -> dict[Named, float]:
        """Records the quotas that are closed now, and returns how many seconds each has been closed."""
        for quota in closed:
            self._closures[quota] = _Closure(self._closures.get(quota, (now_s,))[0], now_s)
        self._closures = {quota: closure for quota, closure in self._closures.items() if now_s - closure.seen_s <= REOPENED_S}
        return {quota: now_s - self._closures[quota].since_s for quota in closed}
