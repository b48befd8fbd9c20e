"""Agents that hold each task for the duration in its data, and a ledger of their attempts.

A result counts only if the cluster accepted it.
"""

import asyncio
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from bench.agent import Attempt, Message, RawAgent

START_AFTER_S = 0.05
"""Like the SDK, an agent reports the start of an attempt only if the attempt takes longer than this."""


@dataclass(slots=True)
class Run:
    """One attempt that an agent held. Times come from `time.perf_counter`."""

    task_id: str
    epoch: int
    tenant: str
    agent: str
    start: float
    end: float
    accepted: bool = False


@dataclass
class Ledger:
    """Records the attempts of all agents in one measurement."""

    runs: list[Run] = field(default_factory=list)
    refused: dict[str, int] = field(default_factory=dict)
    """Number of rejected results by error code."""

    def accepted(self) -> list[Run]:
        """Returns the attempts whose results were accepted, ordered by start time."""
        return sorted((run for run in self.runs if run.accepted), key=lambda run: run.start)

    def while_waiting(self, submitted: Mapping[str, float], slots: int) -> float:
        """Returns the utilisation of `slots` during the times when some task was waiting, which is when idle slots are wasted.

        `submitted` maps task ids to their submit times.
        """
        moves = sorted((min(submitted[run.task_id], run.start), run.start) for run in self.runs if run.task_id in submitted)
        spans: list[list[float]] = []
        for since, until in moves:
            if spans and since <= spans[-1][1]:
                spans[-1][1] = max(spans[-1][1], until)
            else:
                spans.append([since, until])
        whole = sum(until - since for since, until in spans)
        return sum(self.busy_s(since, until) for since, until in spans) / (slots * whole) if whole else 0.0

    def busy_s(self, since: float, until: float) -> float:
        """Returns the slot-seconds that were in use between two times."""
        return sum(max(0.0, min(run.end, until) - max(run.start, since)) for run in self.runs)


class WorkingAgent(RawAgent):
    """An agent with `slots` slots. Task data has `seconds` and maybe `tenant`."""

    def __init__(self, name: str, ports: Sequence[int], ledger: Ledger, slots: int = 1, task_type: str = "work") -> None:
        super().__init__(name, ports, slots, task_type)
        self._ledger = ledger
        self._runs: dict[Attempt, Run] = {}
        """All attempts that have been started. A lagging node may deliver them again, and the agent then ignores them."""
        self._timers: dict[Attempt, asyncio.Handle] = {}

    def assigned(self, attempt: Attempt, assignment: Message) -> None:
        if attempt in self._runs:
            self.held.discard(attempt)
            return
        data, now = assignment["task_data"], time.perf_counter()
        run = self._runs[attempt] = Run(*attempt, data.get("tenant", ""), self.name, now, now + data["seconds"])
        self._ledger.runs.append(run)
        self._timers[attempt] = asyncio.get_running_loop().call_later(data["seconds"], self._finish, attempt)
        if data["seconds"] > START_AFTER_S:
            self.start(attempt)

    def revoked(self, attempt: Attempt) -> None:
        if (timer := self._timers.pop(attempt, None)) is not None:
            timer.cancel()
            self._runs[attempt].end = time.perf_counter()

    def settled(self, attempt: Attempt, problem: str | None) -> None:
        self._runs[attempt].accepted = problem is None
        if problem is not None:
            self._ledger.refused[problem] = self._ledger.refused.get(problem, 0) + 1

    def _finish(self, attempt: Attempt) -> None:
        del self._timers[attempt]
        self.complete(attempt)
