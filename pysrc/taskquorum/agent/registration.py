"""Registers an agent with the cluster, and waits while another process has its id."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from taskquorum.agent.config import AgentConfig
from taskquorum.client.transport import Link
from taskquorum.common.lease import lease_clock
from taskquorum.common.protocol import LABELS_MAX, STEPS_LABEL
from taskquorum.common.urls import segment
from taskquorum.errors import ProblemError, ServerUnreachableError, TaskquorumError

DEFAULT_LEASE_MS, DEFAULT_HEARTBEAT_MS = 4_000, 500
IN_USE_FIRST_S, IN_USE_MAX_S = 1.0, 5.0
"""Pauses while another process has the id: its lease ends 4 s after it died."""
AGAIN_FIRST_S, AGAIN_MAX_S = 0.5, 30.0
"""Pauses before a registration that follows a short-lived one: two processes with one id must not replace each other in a tight
loop."""
STABLE_S = 60.0
"""After a registration that lasted so long the next one follows at once."""

log = logging.getLogger("taskquorum.agent")

_process = (0, "")


def process_id() -> str:
    """Identifies this process, also among those that it forks."""
    global _process
    if _process[0] != os.getpid():
        _process = (os.getpid(), os.urandom(16).hex())
    return _process[1]


@dataclass(frozen=True, slots=True)
class Registered:
    """What a server granted."""

    agent_epoch: int
    sent_at: float
    """When the request was sent: the lease counts from then."""
    lease_ms: int
    heartbeat_ms: int
    has_streams: bool
    """The servers have streams and reports; else the agent polls."""


def cordoned(agent_id: str, left_ms: int) -> str:
    """For operators: why an agent that has lost too many leases gets no tasks, and what to do."""
    minutes = max(1, round(left_ms / 60_000))
    return (
        f"agent {agent_id} gets no new tasks for {minutes} min: it was lost again and again while it worked. See to what "
        "stopped it (killed, too little memory or CPU, a function that holds Python's interpreter lock, the network); "
        f"then `taskquorum agents reset {agent_id}` gives it work at once"
    )


class Registration:
    """Registers one agent, as often as it must be."""

    def __init__(self, config: AgentConfig, task_types: Iterable[str], link: Link) -> None:
        self._link = link
        self._id = config.id
        self._body: dict[str, Any] = {
            "id": config.id,
            "capabilities": dict(config.capabilities),
            "resources": {"slots": config.slots, **config.resources},
            "labels": _with_steps_label(config.labels),
            "task_types": sorted(task_types),
            "prefetch": 1,
        }
        if config.version:
            self._body["version"] = config.version
        if config.node_id is not None:
            self._body["node_id"] = config.node_id
        self._short_lived = 0
        self._at = 0.0

    async def register(self) -> Registered:
        """Returns once a server has registered the agent. Raises ProblemError when none ever will."""
        await self._pause()
        own = {"process": process_id(), "request": os.urandom(16).hex()}
        in_use = 0
        while True:
            sent_at = lease_clock()
            try:
                answer = (await self._link.call("POST", "/agents", json=self._body | own, safe=True)).body
            except ServerUnreachableError as error:
                log.warning("registration failed, retrying: %s", error)
            except ProblemError as problem:
                if own and _is_unknown_field(problem):
                    own = {}  # A server of an older release.
                elif problem.code == "agent_id_in_use":
                    in_use += 1
                    await self._wait_for_id(problem, in_use)
                else:
                    raise
            else:
                self._at = lease_clock()
                return Registered(
                    int(answer["agent_epoch"]),
                    sent_at,
                    int(answer.get("lease_ms") or DEFAULT_LEASE_MS),
                    int(answer.get("heartbeat_ms") or DEFAULT_HEARTBEAT_MS),
                    bool(answer.get("stream")),
                )

    async def warn_if_cordoned(self) -> None:
        """Logs why the agent gets no tasks for a while, if it has lost too many leases before."""
        with contextlib.suppress(TaskquorumError):
            answer = await self._link.call("GET", f"/agents/{segment(self._id)}", params={"consistency": "local"})
            if answer.body.get("cordoned_ms"):
                log.warning("%s", cordoned(self._id, answer.body["cordoned_ms"]))

    async def _pause(self) -> None:
        """Before another registration, longer each time that one did not last."""
        if not self._at:
            return
        lasted = lease_clock() - self._at
        self._short_lived = self._short_lived + 1 if lasted < STABLE_S else 0
        pause = min(AGAIN_MAX_S, AGAIN_FIRST_S * 2 ** (self._short_lived - 2)) if self._short_lived > 1 else 0.0
        log.warning("registering agent %s again%s", self._id, f" in {pause:g} s" if pause else "")
        await asyncio.sleep(pause)

    async def _wait_for_id(self, problem: ProblemError, times: int) -> None:
        pause = min(IN_USE_MAX_S, max(float(problem.retry_after_s or 0), IN_USE_FIRST_S * 1.5 ** (times - 1)))
        if times == 1:
            log.warning(
                "another process works as agent %s (%s): waiting until it has left or its lease is over; "
                "to run both, give each an id of its own (--id)",
                self._id,
                problem.detail,
            )
        else:
            log.info("agent id %s is still in use: retrying in %.1f s", self._id, pause)
        await asyncio.sleep(pause)


def _with_steps_label(labels: Mapping[str, str]) -> dict[str, str]:
    """An agent that has all the labels that it may have keeps them, and gets no tasks with steps."""
    return {**labels, STEPS_LABEL: "true"} if len(labels) < LABELS_MAX else dict(labels)


def _is_unknown_field(problem: ProblemError) -> bool:
    return problem.status in (400, 422) and (
        problem.code == "unknown_field" or (problem.field or "").strip("/") in ("process", "request")
    )
