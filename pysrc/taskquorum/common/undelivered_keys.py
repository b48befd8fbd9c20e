"""Keeps the idempotency keys of MCP calls whose response never arrived, so that a retry joins the task that they started."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final, NamedTuple

KEEP_S: Final = 600.0
"""How long an identical call counts as a retry."""
KEYS_MAX: Final = 10_000
OWNER_KEYS_MAX: Final = 500
"""Maximum number of keys of one owner. At either limit, the oldest key is dropped."""


class _Kept(NamedTuple):
    owner: str
    digest: str
    expires_s: float


class UndeliveredKeys:
    """Hands each kept key to one later call that has the same owner and the same digest of its arguments."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._oldest_first: dict[str, _Kept] = {}
        self._by_owner: dict[str, list[str]] = {}

    def keep(self, owner: str, digest: str, key: str) -> None:
        if len(own_keys := self._by_owner.get(owner, [])) >= OWNER_KEYS_MAX:
            self._drop(own_keys[0])
        elif len(self._oldest_first) >= KEYS_MAX:
            self._drop(next(iter(self._oldest_first)))
        self._oldest_first[key] = _Kept(owner, digest, self._clock() + KEEP_S)
        self._by_owner.setdefault(owner, []).append(key)

    def take(self, owner: str, digest: str) -> str | None:
        """Removes and returns the oldest key of an identical call, or returns None if there is none."""
        now_s = self._clock()
        for key in list(self._by_owner.get(owner, ())):
            kept = self._oldest_first[key]
            if kept.expires_s <= now_s:
                self._drop(key)
            elif kept.digest == digest:
                self._drop(key)
                return key
        return None

    def _drop(self, key: str) -> None:
        owner = self._oldest_first.pop(key).owner
        self._by_owner[owner].remove(key)
        if not self._by_owner[owner]:
            del self._by_owner[owner]
