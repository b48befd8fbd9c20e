"""Holds the requests that are waiting on this node for a concurrency slot in a quota.

After each applied batch, one waiter is woken per free slot, oldest first. If a waiter on another node takes the slot first, the
request proposes one extra command and waits again.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from taskquorum_server.http.call import Call
from taskquorum_server.node.node import Node, guarded

QuotaName = tuple[str, str]
"""Identifies a quota by tenant and id."""


class _Places(msgspec.Struct):
    concurrency: int
    running: int


class QuotaWaits:
    """The requests waiting for quota slots. Use it only from the event loop's thread."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._waiting: dict[QuotaName, dict[Call, Callable[[bool], None]]] = {}
        self._unwatch: Callable[[], None] | None = None

    def wait(self, call: Call, quota: QuotaName, timeout_s: float, then: Callable[[bool], None]) -> None:
        """Waits for a slot, then calls `then` once unless the client disconnects.

        The argument is True if the quota has a free slot or was deleted, and False after the timeout.
        """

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
        """Ends all waits because the node is stopping. The clients retry on another node."""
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
