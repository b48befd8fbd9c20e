"""The `taskquorum steps` command, which lists a task's recorded steps or shows one of them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import Annotated, Any, Final

import typer

from taskquorum.cli.output import (
    SERVER,
    JsonOption,
    ServerOption,
    amounts_text,
    on_terminal,
    print_fields,
    print_json,
    print_rows,
    say,
)
from taskquorum.cli.plain_output import json_text
from taskquorum.cli.step_text import question_text, step_name
from taskquorum.cli.tasks import TaskArgument, cost_of, whole_id
from taskquorum.client.sync_client import Client
from taskquorum.common.money import MONEY
from taskquorum.errors import NotFoundError

OUTCOME_MAX: Final = 120
"""Maximum number of characters of a result or an error that are shown on a terminal."""

NumberArgument = Annotated[
    int | None, typer.Argument(metavar="[NUMBER]", min=1, help="Show this step in full.", show_default=False)
]


def register(app: typer.Typer) -> None:
    """Adds the command to the application."""
    app.command()(steps)


def steps(task_id: TaskArgument, number: NumberArgument = None, server: ServerOption = SERVER, json: JsonOption = False) -> None:
    """List a task's recorded steps, with their results and costs, or show one in full."""
    with Client(server) as client:
        task_id = whole_id(client, task_id)
        items: list[Mapping[str, Any]] = list(client.steps(task_id))
        if number is not None:
            items = [_whole(client, items, number)]
        has_money = not json and any(MONEY in step.get("cost", ()) for step in items)
        currency = cost_of(client, client.get(task_id).raw).get("currency") if has_money else None
    if json:
        print_json({"items": items} if number is None else items[0])
    elif number is not None:
        print_fields(_details(items[0], currency))
    elif items:
        columns = ["number", "step", "status", "cost", "outcome"]
        rows = [
            [step["number"], step_name(step), _status(step), amounts_text(step.get("cost"), currency), _outcome(step)]
            for step in items
        ]
        if on_terminal():  # Scripts rely on the five columns of piped output, and get the kind from --json.
            columns.insert(2, "kind")
            for row, step in zip(rows, items, strict=True):
                row.insert(2, _kind(step))
        print_rows(columns, rows)
    else:
        say("the task has no recorded steps")


def _whole(client: Client, items: Sequence[Mapping[str, Any]], number: int) -> Mapping[str, Any]:
    """Returns the step with this number. A result that the SDK has moved into a blob is fetched."""
    step = next((one for one in items if one["number"] == number), None)
    if step is None:
        raise NotFoundError(
            f"the task has no step {number}. A step gets a new number when it changes, so list the steps again", field="number"
        )
    return {**step, "result": client.load(step["result"])} if "result" in step else step


def _details(step: Mapping[str, Any], currency: str | None) -> dict[str, Any]:
    notes = step.get("notes", {})
    error = step.get("error", {})
    answered_by = step.get("answered_by") or {}
    start_ms = notes.get("start_ms")
    details = error.get("details")
    started = datetime.fromtimestamp(start_ms / 1000, UTC) if isinstance(start_ms, int) else None
    return {
        "number": step["number"],
        "step": step_name(step),
        "kind": _kind(step),
        "status": _status(step),
        "started": started and started.isoformat(timespec="milliseconds").replace("+00:00", "Z"),
        "recorded": step["at"],
        **{name: notes.get(name) for name in ("duration_ms", "waited_ms", "retries", "model", "input_tokens", "output_tokens")},
        "cost": amounts_text(step.get("cost"), currency),
        "child": step.get("child_id"),
        "question": question_text(step["question"]) if "question" in step else None,
        "answered_by": ", ".join(
            filter(None, [answered_by.get("name"), answered_by.get("token") and f"token {answered_by['token']}"])
        ),
        "signed_in_as": answered_by.get("person"),
        "replaced": notes.get("replaced"),
        "input (shortened)" if notes.get("input_cut") else "input": notes.get("input"),
        "result": _whole_text(step["result"]) if "result" in step else None,
        "error": error and f"{error['code']}: {error['message']}",
        "traceback": details.get("traceback") if isinstance(details, dict) else None,
    }


def _whole_text(value: Any) -> str:
    """Returns text as it is, and any other value as JSON, so that an empty result is still shown."""
    return value if isinstance(value, str) and value else json_text(value)


def _kind(step: Mapping[str, Any]) -> str:
    """Returns the step's kind. Steps that an older release recorded have none."""
    return str(step.get("kind", "child" if "child_id" in step else ""))


def _status(step: Mapping[str, Any]) -> str:
    marks = ["cancelled"] * ("cancelled_after" in step) + ["reopened"] * bool(step.get("reopened"))
    return ", ".join([step["status"], *marks])


def _outcome(step: Mapping[str, Any]) -> str:
    if "error" in step:
        outcome = f"{step['error']['code']}: {step['error']['message']}"
    elif "result" in step:
        outcome = json_text(step["result"])
    elif "question" in step:
        outcome = question_text(step["question"])
    else:
        outcome = f"task {step['child_id']}" if "child_id" in step else ""
    return outcome[:OUTCOME_MAX] + "…" if on_terminal() and len(outcome) > OUTCOME_MAX else outcome
