"""Commands with which attempts record steps, sleep and wait for child tasks."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from msgspec import Raw

from taskquorum_server.node.commands.command import Command, Part
from taskquorum_server.node.commands.human_input import Ask
from taskquorum_server.node.commands.tasks import Replacement, TaskSpec


class StepId(Part):
    name: str
    key: str = ""
    n: int = 0


class Entry(Part):
    kind: str = "unspecified"
    called_after: int | None = None
    parent: StepId | None = None
    notes: Raw | None = None
    may_repeat: bool = False


class TaskWarning(Part):
    code: str
    message: str = ""


class StepRecord(Part):
    id: StepId
    state: str = "completed"
    round: int = 0
    result: Raw | None = None
    code: str = ""
    message: str = ""
    cost: Mapping[str, int] = {}
    sleep_ms: int = 0
    retry_after_ms: int = 0
    entry: Entry | None = None
    error_details: Raw | None = None
    advances: bool = False
    until_wall_us: int = 0
    question: Ask | None = None
    cancelled_after: int = 0
    cancel_child: bool = False


class RecordSteps(Command):
    NAME = "record_steps"
    task_id: str
    epoch: int
    agent_id: str
    generation: int
    steps: Sequence[StepRecord]
    reads: Mapping[str, int] = {}
    notes: Raw | None = None
    warnings: Sequence[TaskWarning] = ()
    sequence: int = 0


class BudgetShare(Part):
    least: Mapping[str, int]
    siblings: int
    spared: Mapping[str, int]


class BeginStep(Command):
    NAME = "begin_step"
    task_id: str
    epoch: int
    agent_id: str
    generation: int
    id: StepId
    round: int = 0
    quota: str = ""
    estimate: Mapping[str, int] = {}
    borrows: bool = False
    ceiling: Mapping[str, int] = {}
    enclosing: Mapping[str, int] = {}
    share: BudgetShare | None = None


class CallTasks(Command):
    NAME = "call_tasks"
    task_id: str
    epoch: int
    agent_id: str
    generation: int
    steps: Sequence[StepId]
    tasks: Sequence[TaskSpec]
    reads: Mapping[str, int] = {}
    entries: Sequence[Entry] = ()


class HandBack(Part):
    code: str
    message: str
    wait_ms: int


class AwaitSteps(Command):
    NAME = "await_steps"
    task_id: str
    epoch: int
    agent_id: str
    calls_ended: int = 0
    until_cluster_us: int = 0
    needs: Mapping[str, int] = {}
    cost: Mapping[str, int] = {}
    seen_number: int | None = None
    notes: Raw | None = None
    ceiling: Mapping[str, int] = {}
    hand_back: HandBack | None = None
    least_share: Mapping[str, int] = {}


class ForgetSteps(Command):
    NAME = "forget_steps"
    task_id: str
    epoch: int
    agent_id: str
    generation: int
    checkpoint: Raw
    notes: Raw | None = None


class Fork(Command):
    NAME = "fork"
    task_id: str
    fork_id: str
    from_step: int
    payload: Raw | None = None
    idempotency_key: str = ""
    body_hash: str = ""
    replacement: Replacement | None = None
