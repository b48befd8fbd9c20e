"""Runs a task again: a retry of the task itself, or a fork into a new task. Both can start from one of its steps."""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping
from typing import Final

import msgspec
from msgspec import UNSET, Raw, UnsetType

from taskquorum.common.ids import new_task_id, uuid_bytes, uuid_text
from taskquorum.common.protocol import STATUSES
from taskquorum.common.rewind import GENERATIONS_PER_REWIND, REPLACEMENT_BYTES_MAX
from taskquorum.errors import InvalidError, ProblemError
from taskquorum_server._native import TaskStatus
from taskquorum_server.backlog.room import Room
from taskquorum_server.features.agents.commands import bounded
from taskquorum_server.features.steps.recorded import Recorded, read_recorded
from taskquorum_server.features.steps.schema import ForkBody
from taskquorum_server.features.tasks import idempotency
from taskquorum_server.features.tasks.answers import KeptEffect, Retried, SubmittedStatus
from taskquorum_server.features.tasks.schema import RetryBody
from taskquorum_server.features.tasks.specs import cost_limits
from taskquorum_server.features.tasks.transitions import change
from taskquorum_server.features.tasks.wait import unknown_task
from taskquorum_server.http import reads
from taskquorum_server.http.call import Call
from taskquorum_server.http.routing import Router
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome, StepOutcome

_retry: Final = msgspec.json.Decoder(RetryBody)
_fork: Final = msgspec.json.Decoder(ForkBody)


def retry(call: Call, router: Router, room: Room) -> None:
    """Requeues a parked or failed task, or the unfinished tasks of a graph that has ended."""
    task_id = call.task_id()
    body = call.decode(_retry)
    is_in_backlog = call.state.task_status(uuid_bytes(task_id))[1] == TaskStatus.PARKED
    if not is_in_backlog:
        room.check_reserve()
    if body.budget:
        router.permissions["put_budget"].check(call.principal)
        call.is_audited = True
    if body.max_cost is UNSET:
        _retry_with(call, task_id, body, body.budget)
    elif body.budget:
        raise InvalidError("a retry can change either budget or max_cost, but not both. Remove one of them", field="/max_cost")
    else:
        call.node.await_read_index(lambda: _retry_with(call, task_id, body, _new_max_cost(call, task_id, body)), call.fail)


class _Limited(msgspec.Struct):
    max_cost: dict[str, int] = {}


def _new_max_cost(call: Call, task_id: str, body: RetryBody) -> Mapping[str, int]:
    """Returns the cost limits that a retry request sets, after checking that the task has its own `max_cost` for each unit.

    Without that check, the command would change the limits of a budget that the task shares with other tasks.
    """
    _, text = call.state.task(uuid_bytes(task_id), False, False)
    if text is None:
        raise unknown_task()
    limits = cost_limits(body.max_cost)
    current = msgspec.json.decode(text, type=_Limited).max_cost
    for unit in limits:
        if unit not in current:
            raise InvalidError(
                f"the task was not submitted with a max_cost for {unit[:100]!r}, so there is no limit to change. If an "
                "ancestor has the limit, retry that task",
                field="/max_cost",
            )
    return limits


def _retry_with(call: Call, task_id: str, body: RetryBody, limits: Mapping[str, int]) -> None:
    command = cmd.Retry(task_id, payload=_new_data(body.task_data), limits=limits, preview=body.preview)
    if body.from_step is UNSET and body.result is UNSET:
        change(call, task_id, command)
        return
    command.from_step = body.from_step or 0

    def propose() -> None:
        call.propose(command, lambda outcome: _show(call, task_id, outcome, 200))

    _with_replacement(call, command, body.result, propose)


def fork(call: Call, room: Room) -> None:
    """Creates a task that continues from one of this task's steps."""
    task_id = call.task_id()
    text = call.request.body
    body = call.decode(_fork)
    key = idempotency.idempotency_key(call)
    room.check_submit(text)
    command = cmd.Fork(task_id, new_task_id(), body.from_step or 0, payload=_new_data(body.task_data), idempotency_key=key)
    command.preview = body.preview
    hashed = idempotency.Hashed(command, text, b"fork %b " % task_id.encode())

    def propose() -> None:
        idempotency.propose(call, hashed, lambda outcome: _show(call, uuid_text(outcome.ids[0]), outcome, 202))

    _with_replacement(call, command, body.result, propose)


def _with_replacement(call: Call, command: cmd.Retry | cmd.Fork, result: Raw | UnsetType, then: Callable[[], None]) -> None:
    """Adds a replaced result to the command, if the request has one, and calls `then`.

    The agent reads the result with the task's steps, and records it instead of calling the step's function.
    """
    if result is UNSET:
        then()
        return
    if not command.from_step:
        raise InvalidError("result replaces the result of a step. Add from_step with that step's number", field="/result")
    if len(result) > REPLACEMENT_BYTES_MAX:
        detail = f"result must have at most {REPLACEMENT_BYTES_MAX} bytes, got {len(result)}"
        advice = "Use the SDK or the command line, which store a larger result as a blob"
        raise ProblemError(f"{detail}. {advice}", status=413, code="payload_too_large", field="/result")
    value = bounded(result, "/result")

    def on_read(recorded: Recorded) -> None:
        name, key, n = recorded.replaceable(command.from_step, "/result")
        if isinstance(command, cmd.Fork):
            generation = 0
        else:
            recorded.check_retry(has_step=True)
            generation = recorded.generation
        signal = {"name": name, "key": key, "n": n, "generation": generation, "result": value}
        # The step is deleted, so another call may get its id. These notes identify the call that the result is meant for.
        notes = recorded.rows[name, key, n].get("notes") or {}
        signal |= {"fingerprint": notes.get("fingerprint"), "position": notes.get("position", 0)}
        encoded = Raw(msgspec.json.encode(signal))
        command.replacement = cmd.Replacement(encoded, generation + GENERATIONS_PER_REWIND)
        then()

    read = functools.partial(read_recorded, call.state, command.task_id, is_fork=isinstance(command, cmd.Fork))
    call.read(lambda: reads.run(call, read, on_read))


def _new_data(task_data: Raw | UnsetType) -> Raw | None:
    return None if task_data is UNSET else bounded(task_data, "/task_data")


def _show(call: Call, task_id: str, outcome: Outcome, status: int) -> None:
    step = StepOutcome.of(outcome)
    kept = [KeptEffect(*effect) for effect in step.kept]
    # Report the status `deleted` if a retried request refers to a fork that no longer exists. An idempotency key can outlive the
    # fork that it created.
    is_deleted = outcome.replayed and call.state.task_status(uuid_bytes(task_id))[1] < 0
    task_status: SubmittedStatus = "deleted" if is_deleted else STATUSES[outcome.status]
    shown = Retried(task_id, task_status, outcome.epoch, outcome.revision, kept=kept, kept_count=step.kept_count)
    call.object(shown, outcome.revision, status)
