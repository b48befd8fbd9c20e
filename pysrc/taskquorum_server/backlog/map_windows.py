"""Refills the window of each running map with children, as far as the nodes have room for them. Only the leader does this."""

from __future__ import annotations

from asyncio import AbstractEventLoop
from collections.abc import Sequence
from typing import Final

from taskquorum.common.protocol import BATCH_ITEMS_MAX, MAP_WINDOW, SAFE_DEFAULTS_VERSION
from taskquorum_server.backlog.room import Room
from taskquorum_server.http.disk import Disk
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Node, Outcome
from taskquorum_server.process.timers import RepeatingTimer

LOOK_S: Final = 0.1
"""How often the leader looks for maps while it knows of none."""
CHECK_S: Final = 0.02
STALLED_S: Final = 1.0
"""The pause of a map for whose next child its tenant has no room, once it has no live child either."""


class MapWindows:
    """Proposes the children of one page at a time, so that the memory is measured between two pages."""

    def __init__(self, node: Node, loop: AbstractEventLoop, room: Room, disk: Disk) -> None:
        self._node = node
        self._room = room
        self._disk = disk
        self._clock = loop.time
        self._timer = RepeatingTimer(loop, CHECK_S, self.check)
        self._is_proposing = False
        self._asked: dict[int, _Asked] = {}
        """The last proposal for each round of a map."""

    def check(self) -> None:
        """Call it every `LOOK_S`."""
        if self._is_proposing:
            return
        may_decide = self._node.is_leader and self._node.has_machine_version(SAFE_DEFAULTS_VERSION)
        maps = self._node.native.unstarted_maps() if may_decide else []
        self._asked = {round_: self._asked.get(round_) or _Asked() for _, round_, _, _ in maps}
        if not maps or self._disk.full():
            self._timer.stop()
            return
        self._timer.start()
        has_reserve = self._room.has_reserve()
        commands: list[cmd.AdvanceMap] = []
        free = BATCH_ITEMS_MAX
        for task_id, round_, live, left in sorted(maps, key=lambda one: (one[2], one[1])):
            asked = self._asked[round_]
            # Without a reserve, each map keeps one child, because the waiting parents may be what fills the memory.
            window = MAP_WINDOW if has_reserve else 1
            wanted = min(left, window, asked.portion)
            if free > 0 and live + wanted <= window and asked.is_worth_repeating(live, left, self._clock()):
                commands.append(cmd.AdvanceMap(task_id, round_, wanted))
                asked.note(live, left, self._clock())
                free -= wanted
        if commands:
            self._is_proposing = True
            self._node.propose(commands, lambda outcomes: self._on_applied(commands, outcomes), lambda problem: self._on_failed())

    def _on_applied(self, commands: Sequence[cmd.AdvanceMap], outcomes: Sequence[Outcome]) -> None:
        for command, outcome in zip(commands, outcomes, strict=True):
            asked = self._asked[command.round]
            asked.portion = max(1, asked.portion // 2) if outcome.refusal else min(BATCH_ITEMS_MAX, asked.portion * 2)
        self._is_proposing = False
        self._timer.run_in(0)

    def _on_failed(self) -> None:
        self._is_proposing = False


class _Asked:
    """What a map looked like when the leader last proposed children for it."""

    def __init__(self) -> None:
        self.portion = BATCH_ITEMS_MAX
        """Shrinks while the children are refused as too large."""
        self._counts = -1, -1
        self._at = 0.0

    def note(self, live: int, left: int, now: float) -> None:
        self._counts = live, left
        self._at = now

    def is_worth_repeating(self, live: int, left: int, now: float) -> bool:
        return (live, left) != self._counts or now >= self._at + STALLED_S
