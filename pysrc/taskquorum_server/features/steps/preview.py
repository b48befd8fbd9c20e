"""Shows what a retry or a fork would do to a task's steps and to other tasks, without changing anything."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from taskquorum.common import rewind
from taskquorum.common.ids import new_task_id
from taskquorum.common.protocol import SAFE_DEFAULTS_VERSION
from taskquorum.errors import ConflictError, InvalidError, ProblemError
from taskquorum_server._native import StateReader
from taskquorum_server.features.steps.recorded import Recorded, read_recorded
from taskquorum_server.features.steps.repeated_work import Action, RepeatedWork
from taskquorum_server.features.steps.schema import Preview, PreviewedStep
from taskquorum_server.features.tasks.consequences import RESTARTS, Change, Rehearsal, describe, rehearse_all
from taskquorum_server.http import reads
from taskquorum_server.http.call import Call
from taskquorum_server.node import commands as cmd


class _Request(NamedTuple):
    task_id: str
    number: int | None
    is_fork: bool
    replaces: bool
    has_new_data: bool


async def preview(call: Call) -> None:
    """Lists the steps and tasks that a retry or a fork would keep, and those that it would run again."""
    flags = (call.query.get(name, False) for name in ("fork", "replace", "new_data"))
    request = _Request(call.task_id(), call.query.get("from_step"), *flags)
    state = call.state
    if not call.may_read_now():
        await call.catch_up()
    # The mark is taken first. If the task changes before it is read, the mark is outdated and the action is rejected.
    (rehearsal,) = await rehearse_all(call, [_command(request)]) if _may_rehearse(call, request) else [None]
    changes = rehearsal.changes if isinstance(rehearsal, Rehearsal) else {}
    shown = await reads.result(call, lambda: _read(state, request, changes))
    if isinstance(rehearsal, ProblemError):
        raise rehearsal
    stopped = {task_id: change for task_id, change in changes.items() if change not in RESTARTS}
    shown.affected = await describe(call, stopped)
    shown.affected_count = len(stopped)
    shown.preview = None if rehearsal is None else rehearsal.mark
    call.object(shown, shown.revision)


def _may_rehearse(call: Call, request: _Request) -> bool:
    may_act = call.principal.holds("submit") or (call.principal.holds("operate") and not request.is_fork)
    return may_act and not call.is_local and call.node.has_machine_version(SAFE_DEFAULTS_VERSION)


def _command(request: _Request) -> cmd.Retry | cmd.Fork:
    if request.is_fork:
        return cmd.Fork(request.task_id, new_task_id(), request.number or 0)
    return cmd.Retry(request.task_id, from_step=request.number or 0)


def _read(state: StateReader, request: _Request, changes: Mapping[str, Change]) -> Preview:
    recorded = read_recorded(state, request.task_id, is_fork=request.is_fork, has_step=request.number is not None)
    rows = recorded.rows
    undone = _undone(recorded, request)
    actions = _actions(recorded, request, undone)
    work = RepeatedWork(state, changes)
    work.add_steps(request.task_id, rows, actions, _deleted(recorded, request, undone))
    work.add_reopened(request.task_id)
    replaceable = rewind.replaceable(rows)
    shown = [(entry, row) for entry, row in rows.items() if not rewind.is_input_row(row)]
    steps = [
        PreviewedStep(row["number"], *entry, row.get("kind"), row["status"], actions[entry], entry in replaceable)
        for entry, row in sorted(shown, key=lambda item: rewind.position(item[1]))
    ]
    again = [step for step in steps if step.action in ("run_again", "verify")]
    return Preview(
        steps=steps,
        kept=sum(step.action == "keep" for step in steps),
        run_again=len(again),
        effects_run_again=sum(step.kind == "effect" for step in again) + sum(len(task.effects) for task in work.tasks),
        effects_kept=sum(rows[entry].get("kind") == "effect" and actions[entry] == "keep" for entry in undone),
        cost_kept=dict(work.cost_kept),
        cost_run_again=dict(work.cost_run_again),
        cost_if_unchanged=dict(work.cost_if_unchanged),
        tasks=work.tasks,
        has_more_tasks=work.has_more_tasks,
        affected=[],
        affected_count=0,
        preview=None,
        revision=recorded.revision,
    )


def _undone(recorded: Recorded, request: _Request) -> set[rewind.EntryId]:
    """Returns the steps that the request deletes or resets. Raises ProblemError if it would be rejected."""
    rows = recorded.rows
    if request.number is None and (request.replaces or (request.is_fork and not recorded.without_step.starts_anew)):
        raise InvalidError("a fork or a replaced result needs a step. Add from_step with the step's number", field="from_step")
    start = None if request.number is None else rewind.numbered(rows, request.number, "from_step")
    if not request.is_fork:
        recorded.check_retry(start is not None)
    if recorded.has_new_inputs and (request.is_fork or request.replaces):
        detail = "the task's steps are outdated, because a dependency has been retried. Retry the task without a result"
        raise ConflictError(detail, code="wrong_state", task_status=recorded.status)
    undone = set() if start is None else set(rewind.rewound(rows, start))
    undone.update(rows if recorded.without_step.starts_anew else ())
    if tolerated := recorded.without_step.tolerated:
        undone.update(*rewind.rewound_to_calls(rows, tolerated))
    return undone | (rewind.based_on_inputs(rows) if recorded.has_new_inputs else set())


def _deleted(recorded: Recorded, request: _Request, undone: set[rewind.EntryId]) -> set[rewind.EntryId]:
    """Returns the steps that cannot continue their children. Those of a fork belong to the original."""
    if request.is_fork:
        return set(recorded.rows)
    tolerated = recorded.without_step.tolerated
    return undone.difference(rewind.rewound_to_calls(recorded.rows, tolerated)[1] if tolerated else ())


def _actions(recorded: Recorded, request: _Request, undone: set[rewind.EntryId]) -> dict[rewind.EntryId, Action]:
    rows = recorded.rows
    keeps_waits = recorded.status == "parked" and not request.is_fork
    actions: dict[rewind.EntryId, Action] = {}
    actions |= rewind.actions(rows, undone, has_returned=recorded.status == "completed", keeps_waits=keeps_waits)
    if request.has_new_data:
        done = rewind.with_nested(rows, (entry for entry, row in rows.items() if rewind.is_done_effect(row)))
        actions |= {entry: "if_unchanged" for entry, action in actions.items() if action == "keep" and entry not in done}
    if request.replaces and request.number is not None:
        replaced = recorded.replaceable(request.number, "replace", "from_step")
        actions |= dict.fromkeys(rows.keys() & rewind.with_nested(rows, [replaced]), "keep")
        actions[replaced] = "replace"
    return actions
