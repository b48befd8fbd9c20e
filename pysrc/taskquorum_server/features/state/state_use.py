"""Records that a task has used a key or a session through a client, after which equal tasks cannot reuse its result.

The state machine does not see reads. The SDK therefore names the task in a header, if the task or an ancestor has `reuse`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import msgspec

from taskquorum.common.ids import uuid_bytes
from taskquorum_server.http import problems
from taskquorum_server.http.call import Call, checked_task_id
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome


class _Reuse(msgspec.Struct):
    no_source: str | None


class _Placement(msgspec.Struct):
    tenant: str
    epoch: int
    reuse: _Reuse | None = None


def note_state_use(call: Call, header: str, then: Callable[[], None]) -> None:
    """Calls `then` once the cluster knows of the use. A task of another cluster or tenant is ignored."""
    task_id = checked_task_id(header)

    def recorded(outcomes: Sequence[Outcome]) -> None:
        if outcomes[0].refusal:
            raise problems.from_outcome(outcomes[0])
        then()

    def record() -> None:
        task = _placement(call, task_id)
        is_qualified = task is not None and task.reuse is not None and task.reuse.no_source is None
        if task is not None and is_qualified and call.principal.tenant in (None, task.tenant):
            call.node.propose((cmd.Txn(task.tenant, sender=task_id, sender_epoch=task.epoch),), recorded, call.fail)
        else:
            then()

    if _placement(call, task_id) is None:
        call.node.await_read_index(record, call.fail)
    else:
        record()


def _placement(call: Call, task_id: str) -> _Placement | None:
    text = call.state.task_placement(uuid_bytes(task_id))[1]
    return None if text is None else msgspec.json.decode(text, type=_Placement)
