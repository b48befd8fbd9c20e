"""Tracks the state of the demo's job from watch events. It does no I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from taskquorum.client.task import WatchEvent
from taskquorum.common.protocol import END_STATUSES

HELD = frozenset({"assigned", "running", "cancelling"})


@dataclass(slots=True)
class TaskView:
    """The state of a task according to its latest event."""

    status: str
    agent: str | None = None
    epoch: int = 0
    changed_at: float = 0.0


@dataclass(slots=True)
class Victim:
    """A task that the killed agent was running, and when and by which agent it was taken over."""

    task_id: str
    epoch: int
    elsewhere_at: float | None = None
    by: str | None = None
    finished_before: bool = False
    """True if the task's result had already been sent when the agent was killed."""


@dataclass(slots=True)
class Board:
    """The statuses of the job's tasks, and what happened to those of the killed agent."""

    ids: Mapping[str, str]
    """Maps the id of each task, including the parent, to its name."""
    tasks: dict[str, TaskView] = field(default_factory=dict)
    history: list[tuple[float, int]] = field(default_factory=list)
    """One entry for each completion, with its time and the number of tasks completed so far."""
    victims: dict[str, Victim] = field(default_factory=dict)
    revoked: int = 0
    by_agent: Counter[str] = field(default_factory=Counter)
    """Number of tasks that each agent has completed."""
    _killed: str = ""

    def apply(self, event: WatchEvent, now: float) -> None:
        """Updates the board from an event. Events of tasks outside the job are ignored."""
        if event.kind != "task" or event.id not in self.ids:
            return
        status = str(event.object.get("status") or event.type)
        agent = event.object.get("assigned_agent_id") or event.object.get("agent_id")
        epoch = int(event.object.get("epoch") or 0)
        before = self.tasks.get(event.id)
        if status == "completed" and (before is None or before.status != "completed"):
            self.history.append((now, len(self.history) + 1))
            holder = agent or (before.agent if before else None)
            if holder:
                self.by_agent[str(holder)] += 1
        if event.type == "revoked":
            self.revoked += 1
        self.tasks[event.id] = TaskView(status, str(agent) if agent else None, epoch, now)
        self._follow_victim(event.id, now, before)

    def _follow_victim(self, task_id: str, now: float, before: TaskView | None) -> None:
        victim = self.victims.get(task_id)
        if victim is None or victim.elsewhere_at is not None or victim.finished_before:
            return
        task = self.tasks[task_id]
        agent = task.agent or (before.agent if before else None)
        if task.epoch <= victim.epoch:
            victim.finished_before = task.status in END_STATUSES
        elif task.status in ("running", "completed") and agent != self._killed:
            victim.elsewhere_at = now
            victim.by = agent

    def killed(self, agent: str) -> None:
        """Records that an agent was killed, and marks the tasks that it holds as victims."""
        self._killed = agent
        for task_id, task in self.tasks.items():
            if task.status in HELD and task.agent == agent:
                self.victims[task_id] = Victim(task_id, task.epoch)

    def victims_left(self) -> int:
        """Returns the number of the killed agent's tasks that no other agent has taken over yet."""
        return sum(victim.elsewhere_at is None and not victim.finished_before for victim in self.victims.values())

    def holder(self, task_id: str) -> str | None:
        """Returns the agent that currently holds the task, or None."""
        task = self.tasks.get(task_id)
        return task.agent if task is not None and task.status in HELD else None

    @property
    def completed(self) -> int:
        return len(self.history)

    @property
    def total(self) -> int:
        return len(self.ids)


def percentile(values: Iterable[float], share: float) -> float | None:
    """Returns the nearest-rank percentile for a `share` between 0 and 1, or None if there are no values."""
    ranked = sorted(values)
    if not ranked:
        return None
    return ranked[min(len(ranked) - 1, int(share * len(ranked)))]
