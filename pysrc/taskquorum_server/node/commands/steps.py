"""Commands of attempts that record steps, sleep and await children."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from msgspec import Raw

from taskquorum_server.node.commands.command import Command, Part
from taskquorum_server.node.commands.tasks import TaskSpec


class StepId(Part):
    name: str
    key: str = ""
    n: int = 0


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


class RecordSteps(Command):
    NAME = "record_steps"
    task_id: str
    epoch: int
    agent_id: str
    generation: int
    steps: Sequence[StepRecord]
    reads: Mapping[str, int] = {}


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


class CallTasks(Command):
    NAME = "call_tasks"
    task_id: str
    epoch: int
    agent_id: str
    generation: int
    steps: Sequence[StepId]
    tasks: Sequence[TaskSpec]
    reads: Mapping[str, int] = {}


class AwaitSteps(Command):
    NAME = "await_steps"
    task_id: str
    epoch: int
    agent_id: str
    calls_ended: int = 0
    until_cluster_us: int = 0
    needs: Mapping[str, int] = {}
    cost: Mapping[str, int] = {}


class ForgetSteps(Command):
    NAME = "forget_steps"
    task_id: str
    epoch: int
    agent_id: str
    generation: int
    checkpoint: Raw
