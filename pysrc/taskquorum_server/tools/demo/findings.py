"""Collects the observations of a demo run, and decides whether it passed."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, TypeVar

from taskquorum_server.tools.demo.board import Board, percentile
from taskquorum_server.tools.demo.provider import Call, Ledger
from taskquorum_server.tools.plural import counted

T = TypeVar("T")

NOTES_MAX = 100
KEY_CAVEAT = "Without idempotency keys, a provider would charge twice for the one call that was in flight."


@dataclass(slots=True)
class Findings:
    """The observations of one run. Times are from the monotonic clock, and both times and durations are in seconds."""

    folder: str = ""
    files: int = 0
    bytes: int = 0
    board: Board = field(default_factory=lambda: Board({}))
    agents: dict[str, dict[str, float]] = field(default_factory=dict)
    leader: str | None = None
    tasks: int = 0
    """Number of tasks in the job. Unlike the board's total, it does not include the parent task."""
    ledger: Ledger = field(default_factory=Ledger)
    calls_needed: int = 0
    """Number of model calls that the job needs if nothing fails."""
    calls_before_kill: list[Call] = field(default_factory=list)
    """The model calls that the killed agent's unfinished task had already made."""
    summaries: dict[str, str] = field(default_factory=dict)
    """The model's last reply for each file."""
    started_at: float = 0.0
    ended_at: float = 0.0
    killed_agent: str = ""
    leader_recovery_s: float | None = None
    """Time from killing the leader until the cluster accepted a write that was sent afterwards."""
    agent_recovery_s: float | None = None
    """Time from killing the agent until all of its tasks were running on other agents."""
    rejoined_s: float | None = None
    lost: int = 0
    duplicates_refused: int = 0
    duplicates_accepted: int = 0
    different: list[str] | None = None
    """Names of the tasks whose result differs from a single-process run. It is None before the comparison."""
    local_s: float = 0.0
    result: Mapping[str, Any] = field(default_factory=dict)
    state_hash: Mapping[str, Any] = field(default_factory=dict)
    write_latencies: list[float] = field(default_factory=list)
    notes: list[tuple[float, str]] = field(default_factory=list)
    marks: list[tuple[float, str]] = field(default_factory=list)
    began_at: float = field(default_factory=time.monotonic)
    _change: asyncio.Event = field(default_factory=asyncio.Event)

    def note(self, text: str) -> None:
        """Adds a line to the event log on the screen."""
        self.notes.append((time.monotonic() - self.began_at, text))
        del self.notes[:-NOTES_MAX]

    def mark(self, text: str, moment: float) -> None:
        """Adds a labeled marker to the report's chart."""
        self.marks.append((moment - self.started_at, text))

    def changed(self) -> None:
        """Wakes up the callers of `until`, so that they check their conditions again."""
        self._change.set()

    async def until(self, reached: Callable[[], T | None]) -> T:
        """Waits until `reached()` returns a true value, and returns that value. It is called again after every change."""
        while not (value := reached()):
            self._change.clear()
            await self._change.wait()
        return value

    def elapsed(self) -> float:
        """Returns the job's duration, or the time so far if it is still running."""
        if not self.started_at:
            return 0.0
        return (self.ended_at or time.monotonic()) - self.started_at

    def write_p99_ms(self) -> float | None:
        value = percentile(self.write_latencies, 0.99)
        return None if value is None else value * 1000

    def spared_by_steps(self) -> int:
        """Returns the number of the killed agent's calls that the next attempt did not repeat."""
        return self.ledger.requested_once(self.calls_before_kill)

    def failures(self) -> list[str]:
        """Returns a description of each check that failed."""
        ledger = self.ledger
        charges = self.ledger.charges.total()
        checks = [
            (self.lost, f"{counted(self.lost, 'task')} lost"),
            (self.different is None, "results not compared"),
            (self.different, f"wrong results for {', '.join((self.different or [])[:5])}"),
            (self.duplicates_accepted, "a late result from the killed agent was accepted"),
            (ledger.paid_twice, f"{counted(ledger.paid_twice, 'call')} paid twice"),
            (charges != self.calls_needed, f"{counted(charges, 'charge')} for {counted(self.calls_needed, 'call')}"),
            (ledger.repeated_after_recorded, f"{counted(ledger.repeated_after_recorded, 'recorded call')} sent again"),
        ]
        return [text for failed, text in checks if failed]

    def passed(self) -> bool:
        return not self.failures()

    def verdict(self) -> str:
        if self.passed():
            return "Nothing was lost, and nothing was paid twice"
        return f"The demo did NOT pass: {'; '.join(self.failures())}"

    def bill(self) -> list[tuple[int, str]]:
        """Returns the rows of the provider's bill, including the calls that steps and idempotency keys saved."""
        ledger = self.ledger
        rows = [
            (ledger.requests.total(), "requests received"),
            (ledger.charges.total(), f"charged, for a job that needs {self.calls_needed} calls"),
            (ledger.paid_twice, "paid twice"),
        ]
        if self.killed_agent or ledger.answered_by_key:
            rows.append((self.spared_by_steps(), "not repeated: the new attempt read their results from recorded steps"))
            rows.append((ledger.answered_by_key, "repeated but not charged: the provider recognized the idempotency key"))
        return rows

    def summary(self) -> dict[str, Any]:
        """Returns the output for `--json`. Durations are in seconds."""
        board = self.board
        return {
            "passed": self.passed(),
            "folder": self.folder,
            "files": self.files,
            "bytes": self.bytes,
            "tasks": board.total,
            "completed": board.completed,
            "seconds": round(self.elapsed(), 3),
            "leader_recovery_s": _rounded(self.leader_recovery_s),
            "agent_recovery_s": _rounded(self.agent_recovery_s),
            "tasks_moved": sum(victim.elsewhere_at is not None for victim in board.victims.values()),
            "lost": self.lost,
            "duplicates_refused": self.duplicates_refused,
            "duplicates_accepted": self.duplicates_accepted,
            "different": self.different,
            "write_p99_ms": _rounded(self.write_p99_ms()),
            "writes": len(self.write_latencies),
            "one_process_seconds": round(self.local_s, 3),
            "completed_by_agent": dict(board.by_agent),
            "failures": self.failures(),
            "provider": {
                "calls_needed": self.calls_needed,
                "requests": self.ledger.requests.total(),
                "charges": self.ledger.charges.total(),
                "paid_twice": self.ledger.paid_twice,
                # The two fields with "checkpoint" in their names count steps. Scripts rely on the names.
                "spared_by_checkpoints": self.spared_by_steps(),
                "answered_by_key": self.ledger.answered_by_key,
                "repeated_after_checkpoint": self.ledger.repeated_after_recorded,
            },
        }

    def lines(self) -> list[str]:
        """Returns the closing lines that the demo prints."""
        equal = self.tasks - len(self.different or [])
        return [
            "",
            "The provider's own count:",
            *(f"{count:7}  {label}" for count, label in self.bill()),
            *([KEY_CAVEAT] if self.killed_agent else []),
            "",
            f"{self.lost} of {self.tasks} tasks were lost, and {equal} results match those of a single-process run.",
        ]


def _rounded(value: float | None) -> float | None:
    return None if value is None else round(value, 3)
