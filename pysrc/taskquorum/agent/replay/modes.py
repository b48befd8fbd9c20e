"""Defines `Mode`, which decides how a call without a recorded outcome starts.

An agent uses `Live`. The check of a journal (runner/checked_replay.py) and a rerun (testing/reruns/mode.py) have modes of their
own. The engine starts no call by itself, so a step's function is called only if the mode passes the step to `Replay.run`.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Sequence
from typing import Protocol

from taskquorum.agent.replay.call import DurableCall
from taskquorum.agent.replay.history import Entry
from taskquorum.agent.replay.host import Holding, Requests
from taskquorum.agent.replay.journal import Journal
from taskquorum.agent.replay.matching import Match
from taskquorum.agent.replay.warnings import WarningSink


class Mode(ABC):
    """The engine calls these methods on its event loop. Apart from `start`, they do what an agent needs."""

    is_local = False
    """True if the run has no next attempt, and cannot read the cluster's keys."""
    is_rerun = False
    """True if outcomes come from another run's records, whose tool calls may have had other ids."""
    notes_lines = False
    """Whether each call notes the line that has made it."""
    reports_unreached = True
    """Whether the engine reports the records that the function has passed without calling them."""

    @abstractmethod
    def start(self, call: DurableCall) -> None:
        """Handles a call that has no outcome in the journal."""

    def open_journal(
        self, requests: Requests, hold: Holding, on_change: Callable[[Sequence[Entry]], None], restart: Callable[[], None]
    ) -> Journal:
        return Journal(requests, hold, on_change, restart)

    def warning_sink(self) -> WarningSink | None:
        """Returns the receiver of the run's warnings, or None to attach them to the task."""
        return None

    def records_of_other_run(self) -> Iterable[Entry]:
        """Returns the records outside the journal that later calls may still get."""
        return ()

    def takes_refusal(self, code: str, message: str) -> bool:
        """Returns True if the mode handles this error, with which the engine would fail the task."""
        return False

    def on_claim(self, call: DurableCall, match: Match) -> None:
        """Is called before the engine gives a record to a call and compares them."""
        return

    def on_claimed(self) -> None:
        """Is called after that comparison."""
        return

    def may_deliver(self, call: DurableCall, entry: Entry) -> bool:
        """Returns False if the function must not get this outcome. The mode must then have ended the run."""
        return True

    def on_idle(self) -> float | None:
        """Is called when the engine has nothing to do. Returns the seconds after which to call it again, or None."""
        return None

    def check_may_run(self, what: str, allowed_as: str | None = None) -> None:
        """Adapters call this before work that no step guards. A rerun stops here, unless it allows that name. Thread-safe."""
        return


class _Engine(Protocol):
    """The methods of `Replay` that this part may call."""

    def prepare(self, call: DurableCall) -> bool: ...
    def run(self, call: DurableCall) -> None: ...


class Live(Mode):
    """Runs every new call."""

    def __init__(self, engine: _Engine) -> None:
        self._engine = engine

    def start(self, call: DurableCall) -> None:
        if self._engine.prepare(call):
            self._engine.run(call)
