"""`taskquorum steps`: what a task has recorded."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import orjson
import typer

from taskquorum.cli.output import SERVER, JsonOption, ServerOption, amounts_text, on_terminal, print_json, print_rows, say
from taskquorum.cli.plain_output import as_shown
from taskquorum.cli.tasks import TaskArgument, whole_id
from taskquorum.client.sync_client import Client

OUTCOME_MAX: Final = 120
"""Characters of a result or an error that a terminal shows."""


def register(app: typer.Typer) -> None:
    """Adds the command to the application."""
    app.command()(steps)


def steps(task_id: TaskArgument, server: ServerOption = SERVER, json: JsonOption = False) -> None:
    """List a task's recorded steps in order, with their results or errors and what they cost."""
    with Client(server) as client:
        items = client.steps(whole_id(client, task_id))
    if json:
        print_json({"items": items})
    elif items:
        rows = [[step["number"], _name(step), step["status"], amounts_text(step.get("cost")), _outcome(step)] for step in items]
        print_rows(("number", "step", "status", "cost", "outcome"), rows)
    else:
        say("the task has no recorded steps")


def _name(step: Mapping[str, Any]) -> str:
    """With its key, and which of those with this name and key it is. Escaped as in JSON: a step stays one row."""
    name = step["name"] + (f" [{step['key']}]" if step["key"] else "") + (f" #{step['n'] + 1}" if step["n"] else "")
    return _one_line(name)


def _outcome(step: Mapping[str, Any]) -> str:
    if "error" in step:
        outcome = _one_line(f"{step['error']['code']}: {step['error']['message']}")
    elif "result" in step:
        outcome = orjson.dumps(step["result"], default=as_shown).decode()
    else:
        outcome = f"task {step['child_id']}" if "child_id" in step else ""
    return outcome[:OUTCOME_MAX] + "…" if on_terminal() and len(outcome) > OUTCOME_MAX else outcome


def _one_line(text: str) -> str:
    return "".join(orjson.dumps(character).decode()[1:-1] if character < " " else character for character in text)
