"""The data that the parts of the replay engine share. It decides nothing, and knows none of those parts."""

from __future__ import annotations

import asyncio
from enum import Enum, auto
from typing import Any

from taskquorum.agent.exceptions import LeaseLost, Suspended
from taskquorum.agent.replay.call import DurableCall, Outcome, Positions, Stage
from taskquorum.agent.replay.history import Entry, History, StepId
from taskquorum.agent.replay.journal import Journal
from taskquorum.agent.replay.matching import Matcher
from taskquorum.agent.replay.records import Mark, Status


class Phase(Enum):
    """How far a run has got through its journal."""

    LOADING = auto()
    REPLAYING = auto()
    LIVE = auto()
    """The journal was empty, or new work has been started."""


class Life(Enum):
    """Whether a run goes on. It can stop in any phase."""

    ACTIVE = auto()
    STOPPING = auto()
    """The engine has decided to end the attempt, and nothing new starts."""
    CLOSED = auto()
    """The task function has returned or raised."""


class Ledger:
    """The calls of one run of a task function, and how far the run has got."""

    def __init__(self, loop: asyncio.AbstractEventLoop, journal: Journal, *, has_steps: bool) -> None:
        self.loop = loop
        self.journal = journal
        self.cancel_before: StepId | None = None
        """The recorded call that the function makes only after the task's cancellation, if the replay must repeat that."""
        self.ending: BaseException | None = None
        """The reason why the attempt is stopping, or None while it continues."""
        self.phase = Phase.LOADING if has_steps else Phase.LIVE
        self.life = Life.ACTIVE
        self.pending: dict[DurableCall, None] = {}
        self.running: dict[DurableCall, None] = {}
        """The steps and effects that have started and are not recorded yet."""
        self.began_at = self.moved_at = self.loop.time()
        self.dropped_call = ""
        """The error message for a call that the function has discarded without awaiting it."""
        self.calls: list[DurableCall] = []
        self.opened: set[DurableCall] = set()
        """The running steps that have a record already."""
        self.sequence = 0

    def begin(self, matcher: Matcher) -> None:
        """Starts from the entries that are now in `history`."""
        self.matcher = matcher
        self.positions = Positions()
        self.late: set[Entry] = set()
        """The outcomes that have arrived after a timer was due."""
        self.is_holding = False
        """True while the replay delays outcomes, because it is waiting for the function to repeat a call or a cancellation.

        The wait is needed if a timer or I/O triggered that call or cancellation in the original attempt.
        """
        self._release_calls()
        self.delivered = 0
        """The journal position (`order`) of the latest outcome that has been delivered to the task function."""
        self.skipped_until = 0
        """The position of the latest outcome that a framework has restored from its state log, instead of receiving it."""
        self.recorded_until = self.history.last_number
        if self.phase is not Phase.LOADING:
            self.on_loaded()

    @property
    def cost_counted_until(self) -> int:
        """The journal position up to which costs reported outside steps have been charged.

        A replay repeats the function's `ctx.add_cost` calls. Those at or before this position are not charged again.
        """
        return int(max(self.delivered, self.history.notes.get("cost_counted_until", 0)))

    def release(self) -> None:
        self._release_calls()
        self.matcher.release(self.history)
        self.positions = Positions()
        self.late = set()
        self.go_live()

    def _release_calls(self) -> None:
        for call in self.calls:
            if call.stage is Stage.OVER and call not in self.running:
                call.release()
        self.calls = []
        self.outcomes: list[Outcome] = []

    def on_loaded(self) -> None:
        self.phase = Phase.REPLAYING if self.history.entries else Phase.LIVE

    def go_live(self) -> None:
        if self.phase is Phase.REPLAYING:
            self.phase = Phase.LIVE

    def stop(self, cause: BaseException) -> None:
        self.ending = cause
        if self.life is Life.ACTIVE:
            self.life = Life.STOPPING

    def close(self) -> None:
        self.life = Life.CLOSED

    @property
    def history(self) -> History:
        return self.journal.history

    def next_sequence(self) -> int:
        self.sequence += 1
        return self.sequence

    @property
    def is_working(self) -> bool:
        """Whether any step is running that is not just waiting for a nested call."""
        return any(not call.inner for call in self.running)

    def interruption(self) -> BaseException:
        """Returns the exception that unwinds the function. It does not derive from `Exception` unless the attempt is lost."""
        if isinstance(self.ending, LeaseLost):
            return self.ending
        return Suspended(self.ending.question if isinstance(self.ending, Suspended) else {"await": {}})

    def record_of(self, call: DurableCall, status: Status | Mark) -> dict[str, Any]:
        """Returns the journal record for a call. Enclosing steps are recorded first, so that they keep their identity in a
        replay.
        """
        outer = call.outer
        if outer is not None and outer not in self.opened:
            self.opened.add(outer)
            if outer.id not in self.history.entries:
                self.journal.mark(self.record_of(outer, "open"))
        return call.to_wire(status)
