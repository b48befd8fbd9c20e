"""Registers an agent with the cluster. If another process is using the agent's id, registration waits until the id is free."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import socket
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from taskquorum.agent.config import AgentConfig
from taskquorum.agent.runner.executor import TaskType
from taskquorum.client.transport import Link
from taskquorum.common.json_values import printable
from taskquorum.common.lease import lease_clock
from taskquorum.common.protocol import (
    JOURNAL_LABEL,
    LABELS_MAX,
    MACHINE_VERSION_FLOOR,
    OPTIONAL_LABELS,
    PIN_LABEL,
    SDK_LABELS,
    VERSION_LABEL,
)
from taskquorum.common.urls import segment
from taskquorum.errors import ProblemError, ServerUnreachableError, TaskquorumError

IN_USE_FIRST_S, IN_USE_MAX_S = 1.0, 5.0
"""First and longest retry delay while another process is using the agent's id. That process's lease expires 4 s after it dies."""
AGAIN_FIRST_S, AGAIN_MAX_S = 0.5, 30.0
"""First and longest delay before registering again after a short-lived registration.

The delay keeps two processes with the same id from replacing each other in a tight loop.
"""
UPGRADE_FIRST_S, UPGRADE_MAX_S = 1.0, 15.0
"""First and longest delay before registering again while the machine version is too low. Each try writes to the log."""
STABLE_S = 60.0
"""If a registration lasted at least this many seconds, the agent registers again without a delay."""

log = logging.getLogger("taskquorum.agent")

_process = (0, "")


def process_id() -> str:
    """Returns a random id for this process. A forked process gets a new one."""
    global _process
    if _process[0] != os.getpid():
        _process = (os.getpid(), os.urandom(16).hex())
    return _process[1]


@dataclass(frozen=True, slots=True)
class Registered:
    """The terms of a successful registration."""

    agent_epoch: int
    sent_at: float
    """The time at which the registration request was sent. The lease is measured from this time."""
    lease_ms: int
    heartbeat_ms: int
    machine_version: int


def cordoned(agent_id: str, left_ms: int) -> str:
    """Returns a message that explains why a cordoned agent gets no tasks and what the operator can do."""
    minutes = max(1, round(left_ms / 60_000))
    return (
        f"agent {agent_id} gets no new tasks for {minutes} min because it repeatedly lost its lease while running tasks. "
        "Check whether it was killed, ran short of memory or CPU, was blocked by a function holding the GIL, or lost its "
        f"network. Then run `taskquorum agents reset {agent_id}` to give it tasks again immediately."
    )


class Registration:
    """Registers one agent, and registers it again whenever its registration ends."""

    def __init__(self, config: AgentConfig, task_types: Mapping[str, TaskType], link: Link) -> None:
        self._link = link
        self._id = config.id
        self._body: dict[str, Any] = {
            "id": config.id,
            "capabilities": dict(config.capabilities),
            "resources": {"slots": config.slots, **config.resources},
            "labels": _with_sdk_labels(config),
            "task_types": sorted(task_types),
            "prefetch": 1,
        }
        if defaults := {name: wire for name, kind in task_types.items() if (wire := kind.defaults.to_wire())}:
            self._body["defaults"] = defaults
        if config.max_tasks is not None:
            # Offer no more capacity than the agent will use, so that tasks are not assigned only to be handed back.
            self._body["resources"]["slots"] = min(self._body["resources"]["slots"], config.max_tasks)
            self._body["prefetch"] = 0
        if config.version:
            self._body["version"] = config.version
        if config.node_id is not None:
            self._body["node_id"] = config.node_id
        elif len(set(link.servers)) > 1 or _is_pod_of_a_pool(config):
            # The server would assume that the agent runs on its machine. No node can have this id, because it has a colon.
            self._body["node_id"] = f"host:{printable(socket.gethostname(), 64)}"
        self._short_lived = 0
        self._at = 0.0

    async def register(self) -> Registered:
        """Retries until a server has registered the agent. Raises ProblemError if the registration is rejected permanently."""
        await self._pause()
        registered = await self._request()
        if registered.machine_version < MACHINE_VERSION_FLOOR:
            log.warning(
                "the cluster has machine version %s, but this agent needs %d. Upgrade all nodes to release 0.8.0 or newer. The "
                "agent takes no tasks until then.",
                registered.machine_version or "unknown",
                MACHINE_VERSION_FLOOR,
            )
        pause_s = UPGRADE_FIRST_S
        while registered.machine_version < MACHINE_VERSION_FLOOR:
            # Deregister, so that no task waits for this agent.
            with contextlib.suppress(TaskquorumError):
                await self._link.call("DELETE", f"/agents/{segment(self._id)}", safe=True)
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, UPGRADE_MAX_S)
            registered = await self._request()
        self._at = lease_clock()
        return registered

    async def _request(self) -> Registered:
        body = self._body | {"process": process_id(), "request": os.urandom(16).hex()}
        in_use = 0
        while True:
            sent_at = lease_clock()
            try:
                answer = (await self._link.call("POST", "/agents", json=body, safe=True)).body
            except ServerUnreachableError as error:
                log.warning("the agent could not register and will keep retrying: %s", error)
                await asyncio.sleep(AGAIN_FIRST_S)
            except ProblemError as problem:
                if problem.code == "agent_id_in_use":
                    in_use += 1
                    await self._wait_for_id(problem, in_use)
                elif self._link.is_outage(problem):
                    log.warning("the agent could not register and will keep retrying: %s", problem)
                    await asyncio.sleep(AGAIN_FIRST_S)
                else:
                    raise
            else:
                machine_version = answer.get("machine_version", 0)
                return Registered(answer["agent_epoch"], sent_at, answer["lease_ms"], answer["heartbeat_ms"], machine_version)

    async def warn_if_cordoned(self) -> None:
        """Logs a warning if the agent is cordoned because it has lost too many leases."""
        with contextlib.suppress(TaskquorumError):
            answer = await self._link.call("GET", f"/agents/{segment(self._id)}", params={"consistency": "local"})
            if answer.body.get("cordoned_ms"):
                log.warning("%s", cordoned(self._id, answer.body["cordoned_ms"]))

    async def _pause(self) -> None:
        """Waits before registering again. The delay doubles with each consecutive short-lived registration."""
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
                "another process is already registered as agent %s (%s). Waiting until it exits or its lease expires. To "
                "run both, give each its own id with Agent(id=...) or --id.",
                self._id,
                problem.detail,
            )
        else:
            log.info("agent id %s is still in use; retrying in %.1f s", self._id, pause)
        await asyncio.sleep(pause)


def _with_sdk_labels(config: AgentConfig) -> dict[str, str]:
    """Adds the labels that show the cluster which features this agent supports, if they fit within the limit on labels.

    If the user's own labels fill the limit, they are all kept, and the agent cannot record steps.
    """
    labels = config.labels
    own = dict(SDK_LABELS)
    if config.version:  # In a requirement, these two characters have a meaning of their own.
        own[VERSION_LABEL] = str(config.version).replace("|", "_").replace("!", "_")
        own |= {PIN_LABEL: "true"} if config.pin else {}
    added = [item for item in (own | OPTIONAL_LABELS).items() if item[0] not in labels]
    labels = {**labels, **dict(added[: max(0, LABELS_MAX - len(labels))])}
    if JOURNAL_LABEL not in labels:
        log.warning(
            "agent %s has %d labels, which leaves no room for the SDK's. Its tasks will fail at their first step. Remove labels "
            "until at most %d are left.",
            config.id,
            len(config.labels),
            LABELS_MAX - len(own),
        )
    return labels


def _is_pod_of_a_pool(config: AgentConfig) -> bool:
    """Such an agent has one address, that of a Service, which leads to any of the nodes."""
    return "taskquorum.pool" in config.labels and "KUBERNETES_SERVICE_HOST" in os.environ
