"""Handlers for a task's steps. Anyone who may read the task can read them, but only the attempt that holds it can write them."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, Final

import msgspec
from msgspec import UNSET

from taskquorum.common.ids import new_task_id, uuid_bytes
from taskquorum.common.protocol import BATCH_ITEMS_MAX
from taskquorum.errors import InvalidError, ProblemError
from taskquorum_server.auth import tenancy
from taskquorum_server.backlog.room import Room
from taskquorum_server.features.agents.commands import bounded
from taskquorum_server.features.steps import records, redaction
from taskquorum_server.features.steps.quota_waits import QuotaWaits
from taskquorum_server.features.steps.schema import (
    AwaitBody,
    BeginBody,
    CallBody,
    ForgetBody,
    RecordBody,
    RecordsBody,
    StepsChanged,
)
from taskquorum_server.features.tasks import normalize
from taskquorum_server.features.tasks.allowance import Allowance
from taskquorum_server.features.tasks.fields import AppliedFields
from taskquorum_server.features.tasks.planning_context import NodeContext
from taskquorum_server.features.tasks.schema import TaskSubmit
from taskquorum_server.features.tasks.specs import SPEC_FIELDS, task_spec
from taskquorum_server.features.tasks.transitions import change
from taskquorum_server.features.tasks.wait import unknown_task
from taskquorum_server.http import problems, reads
from taskquorum_server.http.call import Call
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome, StepOutcome
from taskquorum_server.process.turns import paced

_record: Final = msgspec.json.Decoder(RecordBody)
_records: Final = msgspec.json.Decoder(RecordsBody)
_begin: Final = msgspec.json.Decoder(BeginBody)
_call: Final = msgspec.json.Decoder(CallBody)
_await: Final = msgspec.json.Decoder(AwaitBody)
_forget: Final = msgspec.json.Decoder(ForgetBody)

_AWAITED: Final = AppliedFields(
    SPEC_FIELDS - {"dependencies"},
    "an awaited child task cannot set {name}. Remove the field; the child is identified by the step that calls it",
    {
        "dependencies": "an awaited child task cannot have dependencies. Await those tasks first, and pass their results in "
        "task_data"
    },
)


def listing(call: Call) -> None:
    """Lists a task's steps in the order in which they were recorded, with at most 8 MiB per page."""
    raw = uuid_bytes(call.task_id())
    may_replay = redaction.may_replay(call.principal)

    def read() -> tuple[int, bytes | None]:
        revision, page = call.state.task_steps(raw, call.query.get("after", 0))
        if may_replay or page is None:
            return revision, page
        return revision, redaction.redacted(page)

    def show(found: tuple[int, bytes | None]) -> None:
        revision, page = found
        if page is None:
            raise unknown_task()
        call.json(page, revision)

    call.read(lambda: reads.run(call, read, show))


def _changed(outcome: Outcome) -> StepsChanged:
    step: Any = outcome.step  # A plain tuple with the fields of `StepOutcome`.
    calls_ended, held_back, wait_ms, cluster_us, last_number, _, _, reserved, is_share = step
    progress = calls_ended, cluster_us, last_number, outcome.revision
    return StepsChanged(
        outcome.replayed, held_back or None, wait_ms, *progress, dict(reserved) if reserved else UNSET, is_share or UNSET
    )


def show_change(call: Call, outcome: Outcome) -> None:
    call.object(_changed(outcome), outcome.revision)


def record(call: Call) -> None:
    """Records a task's steps.

    Unlike submits, steps are accepted even if the disk is nearly full, because rejecting them would lose work that is already
    done.
    """
    task_id = call.task_id()

    def on_applied(outcomes: Sequence[Outcome]) -> None:
        if outcomes[0].refusal:
            raise problems.from_outcome(outcomes[0])
        show_change(call, outcomes[0])

    if (usual := records.UsualRecords.of(call.request.body, task_id)) is not None:
        call.propose_all(usual, on_applied, call.fail)
        return
    command = records.command_of(call.node, task_id, call.decode(_record))
    call.propose_all((command,), on_applied, call.fail)


def record_many(call: Call) -> None:
    """Records the steps of several of an agent's tasks in one proposal."""
    usual = records.UsualRecords.of(call.request.body, None)
    if usual is None or usual.agent_id != call.name("id"):
        _record_each(call)
        return

    def answer(outcomes: Sequence[Outcome]) -> None:
        call.object({"items": [None if one.refusal else _changed(one) for one in outcomes]}, outcomes[-1].revision)

    def propose(refusals: Sequence[ProblemError | None]) -> None:
        _record_each(call) if any(refusals) else call.node.propose(usual, answer, call.fail)

    tenancy.authorize_commands(call, usual, propose)


def _record_each(call: Call) -> None:
    agent_id = call.name("id")
    items = call.decode(_records).items
    commands = dict[int, cmd.RecordSteps]()
    if (count := sum([len(item.steps) for item in items])) > BATCH_ITEMS_MAX:
        raise InvalidError(f"a request can record at most {BATCH_ITEMS_MAX} steps, got {count}. Split it", field="/items")
    for index, item in enumerate(paced(items)):
        if item.agent_id != agent_id:
            raise InvalidError("agent_id must equal the id in the path", field=f"/items/{index}/agent_id")
        try:
            commands[index] = records.command_of(call.node, item.task_id.lower(), item)
        except ProblemError:
            continue

    def propose(refusals: Sequence[ProblemError | None]) -> None:
        allowed = [index for index, refusal in zip(commands, refusals, strict=True) if refusal is None]

        def answer(outcomes: Sequence[Outcome]) -> None:
            changed = {index: _changed(one) for index, one in zip(allowed, outcomes, strict=True) if not one.refusal}
            call.object({"items": list(map(changed.get, range(len(items))))}, outcomes[-1].revision if outcomes else None)

        if allowed:
            call.node.propose([commands[index] for index in allowed], answer, call.fail)
        else:
            answer(())

    tenancy.authorize_commands(call, list(commands.values()), propose)


def begin(call: Call, quota_waits: QuotaWaits) -> None:
    """Reserves quota and budget for a step. With `wait_ms`, waits up to that long for a free concurrency slot in the quota."""
    task_id = call.task_id()
    body = call.decode(_begin)
    quota = "" if body.quota is UNSET else body.quota
    step = cmd.StepId(body.name, key=body.key, n=body.n)
    command = cmd.BeginStep(
        task_id,
        body.epoch,
        body.agent_id,
        body.generation,
        step,
        round=body.round,
        quota=quota,
        estimate=body.estimate,
        borrows=body.borrows,
    )
    if body.ceiling:
        command.ceiling = body.ceiling
        command.enclosing = body.enclosing
    if body.least_share:
        command.share = cmd.BudgetShare(body.least_share, body.siblings, body.spared)
    until = call.loop.time() + call.query.get("wait_ms", 0) / 1000

    def on_applied(outcome: Outcome) -> None:
        left_s = until - call.loop.time()
        step = StepOutcome.of(outcome)
        if step.held_back != "quota" or step.wait_ms or left_s <= 0:
            show_change(call, outcome)
            return
        tenant = call.tenancy.tenant_of_task(task_id) or ""
        quota_waits.wait(
            call,
            (tenant, quota),
            left_s,
            lambda has_room: call.propose(command, on_applied) if has_room else show_change(call, outcome),
        )

    call.propose(command, on_applied)


async def call_tasks(call: Call, planning: NodeContext, room: Room) -> None:
    task_id = call.task_id()
    body = call.decode(_call)
    await room.check_children(call, task_id, body, call.request.body, len(body.calls), is_replayed=True)
    estimator = normalize.CostEstimator(*call.state.task_budget(uuid_bytes(task_id)), planning)
    tasks = estimator.with_estimates([one.task for one in body.calls])
    Allowance().charge_requirements("/calls", tasks)
    specs = [child_spec(task, new_task_id(), f"/calls/{position}/task") for position, task in enumerate(paced(tasks))]
    steps = [cmd.StepId(one.name, key=one.key, n=one.n) for one in body.calls]
    command = cmd.CallTasks(task_id, body.epoch, body.agent_id, body.generation, steps, specs, reads=body.read_revisions)
    if any(records.entry_of(one, f"/calls/{position}") is not None for position, one in enumerate(body.calls)):
        command.entries = [records.call_entry(one, f"/calls/{position}") for position, one in enumerate(paced(body.calls))]

    def on_applied(outcomes: Sequence[Outcome]) -> None:
        [outcome] = outcomes
        if outcome.refusal:
            field = re.sub(r"^/tasks$", "/calls", re.sub(r"^/tasks(/\d+)", r"/calls\1/task", outcome.field))
            raise problems.from_outcome(outcome, field or None)
        show_change(call, outcome)

    call.propose_all((command,), on_applied, call.fail)


def child_spec(task: TaskSubmit, task_id: str, where: str) -> cmd.TaskSpec:
    _AWAITED.check(task, where)
    return task_spec(task, task_id, (), where)


def await_steps(call: Call) -> None:
    task_id = call.task_id()
    body = call.decode(_await)
    command = cmd.AwaitSteps(task_id, body.epoch, body.agent_id, needs=body.needs, cost=body.cost)
    command.calls_ended = body.calls_ended
    command.until_cluster_us = body.until_cluster_us
    command.seen_number = None if body.seen_number is UNSET else body.seen_number
    command.notes = records.task_notes(body.notes)
    command.ceiling = body.ceiling
    command.least_share = body.least_share
    if body.hand_back is not UNSET:
        command.hand_back = cmd.HandBack(body.hand_back.code, body.hand_back.message, body.hand_back.wait_ms)
    change(call, task_id, command)


def forget(call: Call) -> None:
    task_id = call.task_id()
    body = call.decode(_forget)
    notes = records.task_notes(body.notes)
    command = cmd.ForgetSteps(
        task_id, body.epoch, body.agent_id, body.generation, bounded(body.checkpoint, "/checkpoint"), notes=notes
    )
    call.propose(command, lambda outcome: show_change(call, outcome))
