"""Proposes submits and turns their outcomes into responses, for single submits, arrays and transactions alike."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from taskquorum.common.ids import uuid_bytes, uuid_text
from taskquorum.common.protocol import STATUSES
from taskquorum_server._native import StateReader
from taskquorum_server.features.tasks.idempotency import Hashed, with_both_hashes
from taskquorum_server.features.tasks.normalize import Submit
from taskquorum_server.http.caller import Caller
from taskquorum_server.http.tracing import Tracing
from taskquorum_server.node.node import OnOutcomes, Outcome, Propose
from taskquorum_server.process.turns import paced


def propose_submits(call: Caller, tracing: Tracing, propose: Propose, items: Sequence[Submit], then: OnOutcomes) -> None:
    """Passes the submits to `propose`, in a trace if tracing is on."""
    propose_commands(call, tracing, propose, [item.command for item in items], [item.text for item in items], then)


def propose_commands(
    call: Caller, tracing: Tracing, propose: Propose, commands: Sequence[Any], texts: Sequence[bytes], then: OnOutcomes
) -> None:
    """Works like `propose_submits`, given each submit's command and the JSON from which its `body_hash` was computed."""
    propose = with_both_hashes(propose, lambda at: (Hashed(commands[at], texts[at]),))
    if tracing.is_on:
        tracing.submit(call, propose, commands, then)
    else:
        propose(commands, then, call.fail)


def submitted(state: StateReader, item: Submit, outcome: Outcome, warnings: Sequence[dict[str, Any]]) -> dict[str, Any]:
    """Returns the response to an accepted submit. If the submit is a retry, the response has the task ids from the original."""
    ids = [uuid_text(raw) for raw in paced(outcome.ids)] if outcome.replayed else ()
    shown: dict[str, Any] = {"id": ids[0] if ids else item.task_id, "status": STATUSES[outcome.status]}
    if ids and state.task_status(uuid_bytes(ids[0]))[1] < 0:
        shown["status"] = "deleted"  # The task was deleted, but its idempotency key still exists.
    if item.children is not None:
        children = item.children
        if ids and len(ids) == len(outcome.names):
            children = list(zip(outcome.names[1:], ids[1:], strict=True))
        shown["tasks"] = [{"name": name, "id": child} for name, child in children]
    if warnings:
        shown["warnings"] = warnings
    return shown


def body_field(item: Submit, field: str) -> str | None:
    """Converts the location of an error in a submit command to the matching JSON pointer in the request body.

    The two differ for a graph, because the command lists the parent as task 0, before the submitted tasks.
    """
    parts = field.split("/")
    if len(parts) < 3 or parts[1] != "tasks" or not parts[2].isdigit():
        return field and item.base + field
    rest = "".join("/" + part for part in parts[3:])
    position = int(parts[2])
    if item.children is None or position == 0:
        return item.base + rest
    return f"{item.base}/tasks/{position - 1}{rest}"
