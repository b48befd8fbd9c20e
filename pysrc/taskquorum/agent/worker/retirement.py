"""Decides when an agent has reached `max_tasks` or `max_idle_s`. departure.py then takes it out of the cluster."""

from __future__ import annotations

import asyncio

from taskquorum.agent.config import AgentConfig


class Retirement:
    """Counts an agent's attempts and measures its idle time. Use it only on the agent's event loop."""

    def __init__(self, config: AgentConfig) -> None:
        self._config = config
        self._started = 0
        self._timer: asyncio.TimerHandle | None = None
        self.idle = asyncio.Event()
        """Set while no attempt is running and the cluster has acknowledged every result."""
        self.due = asyncio.Event()
        """Set once a limit has been reached. It is never cleared."""
        self.reason = ""
        """Why the agent is leaving, such as "it was idle for 5 s". Empty until `due` is set."""
        self.is_for_idleness = False
        """Whether the agent is leaving because of `max_idle_s`. An agent that cannot reach the cluster is idle too."""

    def has_room(self, waiting: int = 0) -> bool:
        """Returns whether the agent may start another attempt, in addition to `waiting` attempts that it has accepted."""
        return self._config.max_tasks is None or self._started + waiting < self._config.max_tasks

    def note_start(self) -> None:
        self._started += 1
        self.idle.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if not self.has_room():
            self._reach(f"it has reached its limit of {self._config.max_tasks} task{'s' if self._config.max_tasks != 1 else ''}")

    def note_idle(self) -> None:
        self.idle.set()
        if self._config.max_idle_s is not None and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(self._config.max_idle_s, self._on_idle_limit)

    def _on_idle_limit(self) -> None:
        if not self.due.is_set():
            self._reach(f"it was idle for {self._config.max_idle_s:g} s", is_for_idleness=True)

    def _reach(self, reason: str, *, is_for_idleness: bool = False) -> None:
        self.reason = reason
        self.is_for_idleness = is_for_idleness
        self.due.set()
