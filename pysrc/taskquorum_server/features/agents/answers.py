"""Response schemas of the agent endpoints. They are used only for OpenAPI; the native node renders the actual JSON."""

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
    machine_version: int
    revision: int


class EffectInDoubt(Struct):
    """The name and key of an effect that may already have happened. A missing field matches every name or every key.

    `digest` narrows the match to calls with the same key and inputs. An SDK ignores a digest that another SDK has computed.
    `key_marks` narrows it to the keys whose CRC-32, as zlib computes it from their UTF-8, is in the list.
    """

    name: str | UnsetType = UNSET
    key: str | UnsetType = UNSET
    digest: str | UnsetType = UNSET
    key_marks: list[int] | UnsetType = UNSET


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
    """The quota that this attempt counts against."""
    submit_revision: int | UnsetType = UNSET
    """The revision at which the task was submitted. If it rises for a known id, that task was deleted and this is a new one."""
    revision: int | UnsetType = UNSET
    """A revision that includes the task's steps and its session. Name it in `Taskquorum-Min-Revision` to read them sooner."""
    due_at: datetime | UnsetType = UNSET
    """The time at which the schedule was due, if a schedule has submitted the task or one of its ancestors."""
    may_be_reused: bool | UnsetType = UNSET
    """Present if the task or an ancestor has `reuse`. Its requests for keys and sessions must then name it in the header
    `Taskquorum-State-User`.
    """
    session: str | UnsetType = UNSET
    """The session of which the task is a turn."""
    forked_session: str | UnsetType = UNSET
    """The session of the turn from which the task was forked. A fork cannot read or change it."""
    traceparent: str | UnsetType = UNSET
    """The W3C Trace Context of the attempt. Present only if the node exports traces."""
    tracestate: str | UnsetType = UNSET
    after: list[str] | UnsetType = UNSET
    """Present if the task was prefetched. The agent starts it when one of the listed tasks finishes. Only agents that registered
    with `prefetch` receive such assignments.
    """
    answers: list[Answer] | UnsetType = UNSET
    """The answers to questions that earlier attempts asked, oldest first."""
    has_steps: bool | UnsetType = UNSET
    """True if earlier attempts recorded steps. Read them with `GET /tasks/{id}/steps`."""
    effects_in_doubt: list[EffectInDoubt] | UnsetType = UNSET
    """The effects that may already have happened but have no record in the journal.

    They belong to work that the cluster has discarded, for example because a dependency was retried. The agent must ask `verify`
    or a person before it calls one of them. The field is present, and often empty, once the task has had a child.
    """
    plan_faults: str | UnsetType = UNSET
    """For a planning task, the faults for which its last plan was refused."""
    cancel_requested: bool | UnsetType = UNSET
    """The task was cancelled while it was suspended. This attempt replays it so that it can clean up."""
    budget_units: list[str] | UnsetType = UNSET
    """The units that the task's budgets and `max_cost` limit. Present only if there are any."""
    currency: str | UnsetType = UNSET
    """The cluster's currency. Present only if it is not USD."""
    devices: dict[str, list[int]] | UnsetType = UNSET
    """The numbers of the attempt's devices for each divided resource, such as `{"gpu_milli": [0, 2]}`. Absent if it has none."""
    resources: dict[str, int] | UnsetType = UNSET
    """The amounts that the task needs, which say how much of each device it may use. Present only together with `devices`."""
    clone_of: str | UnsetType = UNSET
    confirm_start: bool | UnsetType = UNSET
    """True if the previous attempt ended without a report from its agent. The agent must list this attempt under `begun` in a
    report, and wait for the response, before it calls the task function.
    """


class AgentCommand(Struct):
    kind: Literal["cancel", "drain", "revoke", "reconcile", "budget"]
    reason: str
    task_id: str | UnsetType = UNSET
    epoch: int | UnsetType = UNSET


class ResultAnswer(Struct):
    """The outcome of one result: either `accepted` is true, or `problem` says why the result was rejected."""

    task_id: str
    epoch: int
    accepted: bool
    problem: Problem | UnsetType = UNSET
    conflict: str | UnsetType = UNSET
    """The id of a conflict. Present if the result was accepted but discarded because keys that the task read have changed."""


class PollAnswer(Struct):
    assignments: list[Assignment]
    commands: list[AgentCommand]
    results: list[ResultAnswer]
    lease_ms: int
    calls: list[Call] | UnsetType = UNSET
    """Tasks that the agent is invited to bid for. The agent responds in the `bids` field of a later poll."""


class HeldAnswer(Struct):
    task_id: str
    epoch: int


class HeartbeatAnswer(Struct):
    held: list[HeldAnswer]
    commands: list[AgentCommand]
    lease_ms: int
    heartbeat_ms: int
    stopping: list[HeldAnswer]
    """Revoked attempts that keep their resources until the agent confirms that they have stopped."""
    machine_version: int


class StoppedAnswer(Struct):
    agent_id: str


class HeldTask(HeldAnswer):
    status: TaskStatus
    task_name: str | None
    task_type: str


class Agent(Struct):
    agent_id: str
    node_id: str | None
    agent_epoch: int
    status: Literal["up", "suspect", "cordoned", "draining", "lost", "left"]
    """The agent's status. `suspect` appears only when a single agent is read from the leader."""
    stays_drained: bool
    """True if the agent is drained again whenever it registers, until somebody ends the drain."""
    node_is_draining: bool
    """True if the agent gets no new tasks because its node is being drained."""
    capabilities: dict[str, float]
    resources: dict[str, int]
    used: dict[str, int]
    """The amounts of `resources` that the tasks in `held` take."""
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
    """Remaining time during which the agent gets no new tasks because it lost its lease three times within ten minutes. Null if
    the agent is not cordoned.
    """
    success: float | None
    bid_trust: float
    """How much the scheduler trusts the agent's bids. It falls when awarded tasks finish later than promised or do not finish."""
    held: list[HeldTask]
    fetched_ahead: list[HeldTask]


class ClassLearned(Struct):
    """An agent's track record for one class of tasks. A class is a task type together with its required capabilities."""

    task_type: str
    capabilities: dict[str, float]
    success: float
    outcomes: int
    p50_ms: float | None
    p90_ms: float | None


class Learned(Struct):
    """The scheduler's estimates for an agent.

    `capabilities` (the levels used in scoring) and `success` (the probability of success) are adjusted by the outcomes of its
    tasks. `load` is the load that the agent reported recently.
    """

    capabilities: dict[str, float]
    success: float
    outcomes: int
    load: dict[str, float]
    suspected: bool
    """True if the agent's heartbeat is unusually late. The agent gets no new tasks until its next heartbeat arrives."""
    classes: list[ClassLearned]
    paused_task_types: list[str]
    """The task types that the agent keeps failing. For up to a minute, it gets them only if no other agent can run them."""


class AgentLearned(Agent):
    """An agent with the scheduler's estimates. `learned` is null if the response did not come from the leader."""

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
