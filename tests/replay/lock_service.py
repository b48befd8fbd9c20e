"""Simulates the cluster's locks for one task, with a rival that takes every lock as soon as it is free."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from taskquorum.errors import ConflictError, StaleEpochError


@dataclass
class _Hold:
    token: int
    owner: Mapping[str, Any]
    keep: str
    """How long the lock is held: "attempt" ends with the attempt, "waits" survives suspensions, and "retries" also survives
    failures and crashes.
    """
    was_kept: bool
    is_kept: bool = False


class LockService:
    def __init__(self) -> None:
        self.rival_visits: Counter[str] = Counter()
        """Number of times that the rival has held each lock."""
        self._holds: dict[str, _Hold] = {}
        self._last_token = 0

    def request(self, path: str, body: Mapping[str, Any] | None, epoch: int | None) -> dict[str, Any]:
        """Handles a request whose path starts with `/locks`. `epoch` identifies the running attempt, if there is one."""
        name, _, action = path.removeprefix("/locks/").partition("/")
        hold = self._holds.get(name)
        if body is None:
            return {"holders": [] if hold is None or hold.is_kept else [{**hold.owner, "token": hold.token}]}
        if action == "acquire":
            if body["epoch"] != epoch:
                raise StaleEpochError("the attempt is over")
            if hold is None or hold.is_kept:
                self._last_token += 1
                owner = {"task_id": body["task_id"], "epoch": epoch}
                hold = self._holds[name] = _Hold(self._last_token, owner, body.get("keep", "attempt"), hold is not None)
        elif hold is None or hold.token != body["token"] or body["epoch"] != epoch:
            raise ConflictError("the lock is not held with this token", code="stale_token")
        elif action == "release" and body.get("keep"):
            hold.is_kept = True
        elif action == "release":
            self._free(name)
        return {"token": hold.token, "expires_in_ms": None, "keep": hold.keep, "kept": hold.was_kept}

    def end_attempt(self, is_suspended: bool) -> None:
        for name, hold in list(self._holds.items()):
            if (hold.keep != "attempt" and not hold.is_kept) if is_suspended else hold.keep == "retries":
                hold.is_kept = True
            else:
                self._free(name)

    def free_all(self) -> None:
        for name in list(self._holds):
            self._free(name)

    def _free(self, name: str) -> None:
        del self._holds[name]
        self.rival_visits[name] += 1
