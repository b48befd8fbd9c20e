"""Answers about agents and to them, for OpenAPI: the bytes themselves are rendered by the node."""

from __future__ import annotations

from datetime import datetime
from typing import Any, Literal

from msgspec import UNSET, Struct, UnsetType

from taskquorum_server.features.human_input.answers import Answer, Call
from taskquorum_server.http.problem_answers import Problem, TaskStatus


class Registered(Struct):
    agent_id: str
    agent_epoch: int
    lease_ms: int
    heartbeat_ms: int
    revision: int


class Assignment(Struct):
    task_id: str
    epoch: int
    attempt: int
    task_type: str
    tenant: str
    task_data: Any
    inputs: dict[str, Any]
    checkpoint: Any
    deadline: datetime | None
    run_ms: int
    quota: str | None
    """Whose allowance the attempt uses."""
    traceparent: str | UnsetType = UNSET
    """W3C Trace Context, where traces are exported."""
    after: list[str] | UnsetType = UNSET
    """Fetched ahead: it begins when one of these tasks has ended at the agent. Only for agents with `prefetch`."""
    answers: list[Answer] | UnsetType = UNSET
    """To what earlier attempts asked, oldest first."""
    has_steps: bool | UnsetType = UNSET
    """Earlier attempts have recorded steps: `GET /tasks/{id}/steps`."""
    clone_of: str | UnsetType = UNSET
    confirm_start: bool | UnsetType = UNSET
    """The attempt before it ended without a word from its agent: this one's function is called once a report that lists it under
    `begun` has been answered."""


class AgentCommand(Struct):
    kind: Literal["cancel", "drain", "revoke", "reconcile", "budget"]
    reason: str
    task_id: str | UnsetType = UNSET
    epoch: int | UnsetType = UNSET


class ResultAnswer(Struct):
    """`accepted: true`, or the problem."""

    task_id: str
    epoch: int
    accepted: bool
    problem: Problem | UnsetType = UNSET
    conflict: str | UnsetType = UNSET
    """The result was taken and does not count, as it rests on keys that have changed: the id of the conflict."""


class PollAnswer(Struct):
    assignments: list[Assignment]
    commands: list[AgentCommand]
    results: list[ResultAnswer]
    lease_ms: int
    calls: list[Call] | UnsetType = UNSET
    """Tasks to bid for: answered with `bids` of a later poll."""


class HeldAnswer(Struct):
    task_id: str
    epoch: int


class HeartbeatAnswer(Struct):
    held: list[HeldAnswer]
    commands: list[AgentCommand]
    lease_ms: int
    heartbeat_ms: int


class HeldTask(HeldAnswer):
    status: TaskStatus


class Agent(Struct):
    agent_id: str
    node_id: str | None
    agent_epoch: int
    status: Literal["up", "suspect", "cordoned", "draining", "lost", "left"]
    """`suspect` where the leader was asked about one agent."""
    capabilities: dict[str, float]
    resources: dict[str, int]
    labels: dict[str, str]
    task_types: list[str]
    version: str | None
    registered_at: datetime | None
    changed_at: datetime | None
    revision: int
    completed: int
    failed: int
    leases_lost: int
    cordoned_ms: int | None
    """How long it still gets no work, for it has lost its lease three times within ten minutes; null for not."""
    success: float | None
    bid_trust: float
    """How far its bids are taken at their word: falls when awarded tasks end later than promised, or not at all."""
    held: list[HeldTask]
    fetched_ahead: list[HeldTask]


class ClassLearned(Struct):
    """How an agent does with one kind of task: type and hard needs."""

    task_type: str
    capabilities: dict[str, float]
    success: float
    outcomes: int
    p50_ms: float | None
    p90_ms: float | None


class Learned(Struct):
    """Levels as scores use them, and the chance of success, both moved by outcomes; `load` as reported lately."""

    capabilities: dict[str, float]
    success: float
    outcomes: int
    load: dict[str, float]
    suspected: bool
    """Its beats are late for this agent: it gets no new work until the next one."""
    classes: list[ClassLearned]


class AgentLearned(Agent):
    """`learned` is null where no leader was asked."""

    learned: Learned | None


class AgentReset(Struct):
    agent_id: str
    agent_epoch: int
    revision: int


class AgentList(Struct):
    items: list[Agent]
    next_cursor: str | None
    revision: int
    count: int | UnsetType | None = UNSET


class AgentState(Struct):
    agent_id: str
    status: str
    revision: int
