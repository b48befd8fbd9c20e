"""Requests that wait at this node for a place among a quota's calls at once.

What always holds: after each applied batch, as many of a quota's waiters go on as it has places, the oldest first. A place that
another node's waiter took costs one more command and one more wait.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from taskquorum_server.http.call import Call
from taskquorum_server.node.node import Node, guarded

QuotaName = tuple[str, str]
"""Tenant and id."""


class _Places(msgspec.Struct):
    concurrency: int
    running: int


class QuotaWaits:
    """Belongs to the event loop's thread."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._waiting: dict[QuotaName, dict[Call, Callable[[bool], None]]] = {}
        self._unwatch: Callable[[], None] | None = None

    def wait(self, call: Call, quota: QuotaName, timeout_s: float, then: Callable[[bool], None]) -> None:
        """Calls `then` once, unless the client leaves: with whether the quota has a place, or is gone."""

        def leave() -> None:
            call.request.on_gone = None
            cancel_timer()
            waiting = self._waiting[quota]
            del waiting[call]
            if not waiting:
                del self._waiting[quota]
            if not self._waiting and self._unwatch is not None:
                self._unwatch()
                self._unwatch = None

        def end(has_room: bool) -> None:
            leave()
            guarded(then, call.fail, has_room)

        cancel_timer = call.call_later(timeout_s, lambda: end(False))
        call.request.on_gone = leave
        self._waiting.setdefault(quota, {})[call] = end
        self._unwatch = self._unwatch or self._node.watch_events(self._on_applied)
        self._wake(quota)

    def stop(self) -> None:
        """The node ends: all ask again elsewhere."""
        for end in [end for waiting in self._waiting.values() for end in waiting.values()]:
            end(False)

    def _on_applied(self, _: int) -> None:
        for quota in list(self._waiting):
            self._wake(quota)

    def _wake(self, quota: QuotaName) -> None:
        waiting = list(self._waiting.get(quota, {}).values())
        _, text, _ = self._node.native.budget_or_quota("quota", *quota)
        places = None if text is None else msgspec.json.decode(text, type=_Places)
        for end in (
            waiting if places is None or not places.concurrency else waiting[: max(0, places.concurrency - places.running)]
        ):
            end(True)
