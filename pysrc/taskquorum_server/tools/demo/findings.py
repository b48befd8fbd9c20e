"""What a run of the demo found out."""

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
KEY_CAVEAT = "A provider without such keys charges a killed agent's call in flight twice."


@dataclass(slots=True)
class Findings:
    """Times are seconds of the monotonic clock, durations seconds."""

    folder: str = ""
    files: int = 0
    bytes: int = 0
    board: Board = field(default_factory=lambda: Board({}))
    agents: dict[str, dict[str, float]] = field(default_factory=dict)
    leader: str | None = None
    tasks: int = 0
    """Without their parent, which the board counts too."""
    ledger: Ledger = field(default_factory=Ledger)
    calls_needed: int = 0
    """Model calls of the job when nothing fails."""
    calls_before_kill: list[Call] = field(default_factory=list)
    """What the killed agent's unfinished task had requested."""
    summaries: dict[str, str] = field(default_factory=dict)
    """The model's last answer, by file."""
    started_at: float = 0.0
    ended_at: float = 0.0
    killed_agent: str = ""
    leader_recovery_s: float | None = None
    """Leader killed → first accepted write that was sent afterwards."""
    agent_recovery_s: float | None = None
    """Agent killed → the last of its tasks runs elsewhere."""
    rejoined_s: float | None = None
    lost: int = 0
    duplicates_refused: int = 0
    duplicates_accepted: int = 0
    different: list[str] | None = None
    """Names of tasks whose result differs from the one process's; None before the comparison."""
    local_s: float = 0.0
    result: Mapping[str, Any] = field(default_factory=dict)
    state_hash: Mapping[str, Any] = field(default_factory=dict)
    write_latencies: list[float] = field(default_factory=list)
    notes: list[tuple[float, str]] = field(default_factory=list)
    marks: list[tuple[float, str]] = field(default_factory=list)
    began_at: float = field(default_factory=time.monotonic)
    _change: asyncio.Event = field(default_factory=asyncio.Event)

    def note(self, text: str) -> None:
        """A line for the screen."""
        self.notes.append((time.monotonic() - self.began_at, text))
        del self.notes[:-NOTES_MAX]

    def mark(self, text: str, moment: float) -> None:
        """A point in the report's chart."""
        self.marks.append((moment - self.started_at, text))

    def changed(self) -> None:
        """Something that `until` may wait for has changed."""
        self._change.set()

    async def until(self, reached: Callable[[], T | None]) -> T:
        """Waits until `reached()` is true, looking at every change, and returns that value."""
        while not (value := reached()):
            self._change.clear()
            await self._change.wait()
        return value

    def elapsed(self) -> float:
        """Of the job, up to now while it runs."""
        if not self.started_at:
            return 0.0
        return (self.ended_at or time.monotonic()) - self.started_at

    def write_p99_ms(self) -> float | None:
        value = percentile(self.write_latencies, 0.99)
        return None if value is None else value * 1000

    def spared_by_checkpoints(self) -> int:
        """Calls of the killed agent's task that its next attempt did not send again."""
        return self.ledger.requested_once(self.calls_before_kill)

    def failures(self) -> list[str]:
        """Each check that did not hold."""
        ledger, charges = self.ledger, self.ledger.charges.total()
        checks = [
            (self.lost, f"{counted(self.lost, 'task')} lost"),
            (self.different is None, "results not compared"),
            (self.different, f"wrong results of {', '.join((self.different or [])[:5])}"),
            (self.duplicates_accepted, "a result of the dead agent was accepted"),
            (ledger.paid_twice, f"{counted(ledger.paid_twice, 'call')} paid twice"),
            (charges != self.calls_needed, f"{counted(charges, 'charge')} for {counted(self.calls_needed, 'call')}"),
            (ledger.repeated_after_checkpoint, f"{counted(ledger.repeated_after_checkpoint, 'checkpointed call')} sent again"),
        ]
        return [text for failed, text in checks if failed]

    def passed(self) -> bool:
        return not self.failures()

    def verdict(self) -> str:
        if self.passed():
            return "Nothing was lost, and nothing was paid twice"
        return f"The demo did NOT pass: {'; '.join(self.failures())}"

    def bill(self) -> list[tuple[int, str]]:
        """The provider's count, and which mechanism spared what."""
        ledger = self.ledger
        rows = [
            (ledger.requests.total(), "requests received"),
            (ledger.charges.total(), f"charged, for a job that needs {self.calls_needed} calls"),
            (ledger.paid_twice, "paid twice"),
        ]
        if self.killed_agent or ledger.answered_by_key:
            rows.append((self.spared_by_checkpoints(), "not sent again: taskquorum's checkpoint had the answers"))
            rows.append((ledger.answered_by_key, "sent again, but free: the provider knew the idempotency key"))
        return rows

    def summary(self) -> dict[str, Any]:
        """For `--json`; durations in seconds."""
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
                "spared_by_checkpoints": self.spared_by_checkpoints(),
                "answered_by_key": self.ledger.answered_by_key,
                "repeated_after_checkpoint": self.ledger.repeated_after_checkpoint,
            },
        }

    def lines(self) -> list[str]:
        """The end of the demo, for people."""
        equal = self.tasks - len(self.different or [])
        return [
            "",
            "The provider's own count:",
            *(f"{count:7}  {label}" for count, label in self.bill()),
            *([KEY_CAVEAT] if self.killed_agent else []),
            "",
            f"{self.lost} of {self.tasks} tasks lost; {equal} results equal those of one undisturbed process.",
        ]


def _rounded(value: float | None) -> float | None:
    return None if value is None else round(value, 3)
