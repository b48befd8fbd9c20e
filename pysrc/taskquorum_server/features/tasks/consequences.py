"""Asks the state machine which tasks a command would change, without changing them (`rust/machine/src/dispatch/preview.rs`)."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, Literal, NamedTuple, cast

import msgspec
from msgspec import Struct

from taskquorum.common.ids import uuid_bytes, uuid_text
from taskquorum.errors import ProblemError
from taskquorum_server.http import problems, reads
from taskquorum_server.http.call import Call
from taskquorum_server.http.caller import Caller, until
from taskquorum_server.http.problem_answers import TaskStatus
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome

AFFECTED_SHOWN_MAX: Final = 1_000

Change = Literal["cancelled", "failed", "skipped", "interrupted", "loses_claims", "continues", "starts_anew", "reopened"]
RESTARTS: Final = ("continues", "starts_anew", "reopened")
type Previewable = cmd.Retry | cmd.Fork | cmd.ResolveConflict | cmd.FireSchedule


class AffectedTask(Struct):
    """A task that an action changes. `status` is its present status. A task is `cancelled` together with its children."""

    task_id: str
    task_name: str | None
    task_type: str
    status: TaskStatus
    change: Change


class Consequences(Struct):
    """The existing tasks that an action would change. Send `preview` with the action.

    `affected` has up to 1,000 of them, and is empty for a token without the `read` scope.
    """

    affected: list[AffectedTask]
    affected_count: int
    preview: str


class Rehearsal(NamedTuple):
    mark: str
    changes: Mapping[str, Change]


class _Named(Struct):
    name: str | None
    task_type: str
    status: TaskStatus


def is_preview(outcome: Outcome) -> bool:
    """Returns whether a command was rejected only because it lacks the mark of its consequences."""
    return outcome.reason is not None and outcome.reason[0] == "preview_outdated"


async def rehearse_all(call: Call, commands: Sequence[Previewable]) -> list[Rehearsal | ProblemError]:
    """Returns, for each command, what it would change or why it would be rejected. The audit log gets no record."""
    unmarked = [msgspec.structs.replace(command, preview="") for command in commands]
    outcomes: Sequence[Outcome] = await until(lambda then: Caller.propose_all(call, unmarked, then, call.fail))
    return [_rehearsal(outcome) if is_preview(outcome) else problems.from_outcome(outcome) for outcome in outcomes]


def _rehearsal(outcome: Outcome) -> Rehearsal:
    assert outcome.reason is not None
    changes = zip(map(uuid_text, outcome.ids), cast("list[Change]", outcome.names), strict=True)
    return Rehearsal(outcome.reason[1][0], dict(changes))


async def describe(call: Call, changes: Mapping[str, Change]) -> list[AffectedTask]:
    """Returns the first of the tasks with their names. An id gives access to a task's data, so this needs the `read` scope."""
    state = call.state

    def read() -> list[AffectedTask]:
        affected = []
        for task_id, change in list(changes.items())[:AFFECTED_SHOWN_MAX]:
            if (text := state.task(uuid_bytes(task_id), False, False)[1]) is not None:
                task = msgspec.json.decode(text, type=_Named)
                affected.append(AffectedTask(task_id, task.name, task.task_type, task.status, change))
        return affected

    return await reads.result(call, read) if call.principal.holds("read") else []


async def show_consequences(call: Call, command: Previewable) -> None:
    """Responds with the tasks that the command would change."""
    (found,) = await rehearse_all(call, [command])
    if isinstance(found, ProblemError):
        raise found
    call.object(Consequences(await describe(call, found.changes), len(found.changes), found.mark))
