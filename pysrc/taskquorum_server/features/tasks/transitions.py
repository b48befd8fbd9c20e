"""Builds the response that every command on a single task shares: the task's new status."""

from __future__ import annotations

from typing import Any

from taskquorum.common.protocol import STATUSES
from taskquorum_server.http.call import Call
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome


def task_state(task_id: str, outcome: Outcome) -> dict[str, Any]:
    """Returns a task's status after a command, in the form of `answers.TaskState`."""
    shown = {"id": task_id, "status": STATUSES[outcome.status], "epoch": outcome.epoch, "revision": outcome.revision}
    if outcome.conflict:
        shown["conflict"] = outcome.conflict
    return shown


def show_state(call: Call, task_id: str, outcome: Outcome) -> None:
    """Responds with a task's status after a command."""
    call.object(task_state(task_id, outcome), outcome.revision)


def change(call: Call, task_id: str, command: cmd.Command) -> None:
    """Proposes a command for one task and responds with the task's new status."""
    call.propose(command, lambda outcome: show_state(call, task_id, outcome))
