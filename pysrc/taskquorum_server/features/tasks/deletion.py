"""Deletes a finished task with its descendants."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import Final

from taskquorum.common.ids import uuid_bytes
from taskquorum.common.protocol import STATUSES
from taskquorum.errors import BusyError
from taskquorum_server._native import Refusal
from taskquorum_server.http import problems
from taskquorum_server.http.call import Call
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome

PORTIONS_MAX: Final = 1_000
"""Maximum number of commands for one request. Each deletes up to 1,000 tasks."""


def delete(call: Call) -> None:
    """Deletes a finished task with its descendants, steps and output. No unfinished task may need one of them."""
    task_id = call.task_id()
    portions = itertools.count(1)

    def applied(outcomes: Sequence[Outcome]) -> None:
        outcome = outcomes[0]
        number = next(portions)
        if outcome.refusal and (number == 1 or outcome.refusal != Refusal.NOT_FOUND):
            raise problems.from_outcome(outcome)
        if outcome.refusal or call.state.task(uuid_bytes(task_id), False, True)[1] is None:
            call.object({"revision": outcome.revision}, outcome.revision)
        elif STATUSES[outcome.status] == "completed":
            call.object({"revision": outcome.revision, "evicted": True}, outcome.revision)
        elif number == PORTIONS_MAX:
            raise BusyError(
                "only some of the task's descendants have been deleted so far. Send the request again", retry_after_s=1
            )
        else:
            call.is_audited = False  # The first proposal has written the audit record.
            call.propose_all((cmd.DeleteTask(task_id),), applied, call.fail)

    call.propose_all((cmd.DeleteTask(task_id),), applied, call.fail)
