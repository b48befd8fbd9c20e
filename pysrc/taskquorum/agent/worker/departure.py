"""Takes an agent out of the cluster, either because it was stopped or because it has reached a limit (see retirement.py)."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections.abc import Awaitable, Callable, Collection

from taskquorum.agent.config import AgentConfig
from taskquorum.agent.runner.agent_logs import announce
from taskquorum.agent.runner.running_attempt import Attempt
from taskquorum.agent.worker.registration import AGAIN_FIRST_S
from taskquorum.agent.worker.retirement import Retirement
from taskquorum.client.transport import Link
from taskquorum.common.protocol import STOP_LABEL
from taskquorum.common.urls import segment
from taskquorum.errors import ProblemError, ServerUnreachableError, TaskquorumError

CLOSE_S = 3.0
"""Timeout in seconds for each request that the agent sends while shutting down."""
UNREACHABLE_S = 10.0
"""Minimum number of seconds for which an idle agent tries to reach the cluster before it gives up, to outlast an election."""
NAMED_MAX = 5
"""Maximum number of tasks listed in one log line."""

OutlastEffects = Callable[[float], Awaitable[list[str]]]
"""Waits up to the given seconds for effect threads, and returns a label for each that is still running."""

log = logging.getLogger("taskquorum.agent")


class Departure:
    """Stops the assignment of tasks to one agent, waits for its remaining work, and deregisters it."""

    def __init__(self, config: AgentConfig, link: Link, retirement: Retirement) -> None:
        self._config = config
        self._link = link
        self._retirement = retirement
        self._path = f"/agents/{segment(config.id)}"
        self.is_draining = False
        """True once the agent accepts no more assignments."""
        self.has_left = False
        self.unassignable = asyncio.Event()
        """Set once the cluster has confirmed that it assigns no more tasks to this agent."""

    @property
    def patience_s(self) -> float | None:
        """Seconds after which an agent that cannot register gives up, or None if it keeps trying."""
        return None if self._config.max_idle_s is None else max(self._config.max_idle_s, UNREACHABLE_S)

    async def drain(
        self,
        running: Collection[Attempt],
        stop_functions: Callable[[float], Awaitable[None]],
        outlast: OutlastEffects,
        unregistered: asyncio.Task[bool],
    ) -> None:
        """Stops accepting tasks, waits up to the grace period for running attempts, and then deregisters.

        `running` is a live view of the agent's attempts. `stop_functions` interrupts them, and waits up to the given seconds.
        """
        self.is_draining = True
        if running:
            log.warning(
                "draining: waiting up to %g s for %s. Press Ctrl-C or send SIGTERM again to exit immediately.",
                self._config.drain_grace_s,
                _named(running),
            )
        with contextlib.suppress(TaskquorumError):
            await self._stop_assignments(CLOSE_S)
        until = time.monotonic() + self._config.drain_grace_s
        await self.wait_until_idle(self._config.drain_grace_s, unregistered)
        await self._wait_for_effects(outlast, until - time.monotonic())
        if running:
            log.warning(
                "drain timed out, requeued %s. Raise drain_grace_s to give tasks more time to finish.",
                _named(running),
            )
        # Deregistering releases the claims and concurrency keys of all attempts, so their functions must stop first.
        stop_ms = self._config.labels.get(STOP_LABEL, "")
        await stop_functions(int(stop_ms) / 1000 if stop_ms.isdecimal() else CLOSE_S)
        if unregistered.done():
            return  # Another process may have registered with this id, and deregistering would remove that process.
        await self._leave(CLOSE_S)

    async def wait_until_idle(self, timeout_s: float, *others: asyncio.Task[bool]) -> None:
        """Waits until every outcome has been reported, one of `others` has finished, or `timeout_s` has passed."""
        idle = asyncio.create_task(self._retirement.idle.wait())
        try:
            await asyncio.wait({idle, *others}, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
        finally:
            idle.cancel()

    async def retire(self) -> None:
        """Returns when a limit has been reached and the agent has no attempts left, however long they take.

        A task that was assigned just as the idle time ran out is still run. Raises ServerUnreachableError if the agent was idle
        only because it could not reach the cluster.
        """
        retirement = self._retirement
        await retirement.due.wait()
        while not self.unassignable.is_set():
            try:
                await self._stop_assignments(UNREACHABLE_S)
            except TaskquorumError as error:
                if isinstance(error, ProblemError) and not self._link.is_outage(error):
                    break
                if retirement.idle.is_set() and retirement.is_for_idleness:
                    raise ServerUnreachableError(f"the agent is giving up because {retirement.reason}: {error}") from error
                if retirement.idle.is_set():
                    break
                await asyncio.sleep(AGAIN_FIRST_S)
        while not retirement.idle.is_set():
            await retirement.idle.wait()
        self.is_draining = True
        announce(f"agent {self._config.id} is leaving because {retirement.reason}")

    async def leave_after_retiring(self, outlast: OutlastEffects) -> None:
        await self._wait_for_effects(outlast, self._config.drain_grace_s)
        await self._leave(UNREACHABLE_S)

    async def wait_until_unassignable(self) -> None:
        """Waits until the cluster assigns no more tasks to this agent, but at most for `UNREACHABLE_S`."""
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self.unassignable.wait(), UNREACHABLE_S)

    async def _wait_for_effects(self, outlast: OutlastEffects, timeout_s: float) -> None:
        """Waits for effects whose threads have outlived their timeout, because the end of the process would cut them off."""
        if running := await outlast(timeout_s):
            log.warning(
                "the agent is leaving while effects are still running: %s. Raise drain_grace_s to give them more time.",
                ", ".join(running[:NAMED_MAX]),
            )

    async def _stop_assignments(self, timeout_s: float) -> None:
        await self._link.call("POST", f"{self._path}/drain", safe=True, timeout_s=timeout_s)
        self.unassignable.set()

    async def _leave(self, timeout_s: float) -> None:
        """Deregisters, which requeues the tasks that are still assigned. If that fails, the lease expires instead."""
        self.has_left = True
        with contextlib.suppress(TaskquorumError):
            await self._link.call("DELETE", self._path, safe=True, timeout_s=timeout_s)


def _named(attempts: Collection[Attempt]) -> str:
    """Describes attempts for a log line, giving their count and the first few tasks."""
    titles = [f"{attempt.context.task_type} {attempt.context.task_id}" for attempt in attempts]
    more = f" and {len(titles) - NAMED_MAX} more" if len(titles) > NAMED_MAX else ""
    return f"{len(titles)} task{'s' if len(titles) != 1 else ''}: {', '.join(titles[:NAMED_MAX])}{more}"
