"""Tracks an agent's limits `max_tasks` and `max_idle_s`. departure.py leaves the cluster in a different way for each."""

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
            self.due.set()

    def note_idle(self) -> None:
        self.idle.set()
        if self._config.max_idle_s is not None and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(self._config.max_idle_s, self.due.set)

    @property
    def reason(self) -> str:
        """Explains why the agent is leaving. Valid once `due` is set."""
        if self.has_room():
            return f"it was idle for {self._config.max_idle_s:g} s"
        return f"it has reached its limit of {self._config.max_tasks} task{'s' if self._config.max_tasks != 1 else ''}"
