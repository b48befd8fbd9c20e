"""The `taskquorum follow` command. Standard output carries only the task's text, and all other events go to standard error."""

from __future__ import annotations

from typing import Annotated

import typer

from taskquorum.cli.output import SERVER, JsonOption, ServerOption, amounts_text
from taskquorum.cli.plain_output import json_text, on_terminal, print_json, print_text, say
from taskquorum.cli.tasks import TaskArgument, whole_id
from taskquorum.client.follow import TaskEvent
from taskquorum.client.sync_client import Client


def register(app: typer.Typer) -> None:
    """Adds the command to the application."""
    app.command()(follow)


def follow(
    task_id: TaskArgument,
    after: Annotated[str | None, typer.Option(metavar="EVENT", help="Continue after the event with this id.")] = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Show a task's text, questions and waits as they happen.

    It ends with the task's result, and exits with 1 unless the task completed. With --json, it prints one event per line.
    """
    is_line_open = False
    status = None
    with Client(server) as client:
        task_id = whole_id(client, task_id)
        for event in client.follow(task_id, after=after):
            status = event.data.get("status")
            if json:
                print_json({"id": event.id, **event.data}, on_one_line=True)
            elif event.type == "text":
                print_text(event.text)
                is_line_open = not event.text.endswith("\n")
            elif remark := _remark(event, task_id):
                # In a pipe no newline is added, so the text stays exactly as it was emitted.
                print_text("\n" * (is_line_open and on_terminal()))
                say(f"[{remark}]")
                is_line_open = False
    if status != "completed":
        raise typer.Exit(1)


def _remark(event: TaskEvent, task_id: str) -> str:
    match event.type:
        case "discard":
            return f"disregard the earlier text of step {event.step}" if event.step else "the task starts over"
        case "gap":
            return "output may be missing here" if event["dropped"] is None else f"{event['dropped']:,} bytes dropped"
        case "custom":
            return f"{event['kind']}: {json_text(event['value'])}"
        case "question":
            command = f"taskquorum input {task_id} FILE --question {event['question']}"
            return f"question {event['question']}: {event['prompt']} Answer with `{command}`"
        case "answered":
            return f"question {event['question']} is closed"
        case "waiting":
            return f"waiting: {event['detail']}" + (f" until {event['until']}" if event["until"] else "")
        case "end":
            error = event["error"]
            cost = amounts_text(event["cost"], event["currency"])
            outcome = f"{error['code']}: {error['message']}" if error else json_text(event["result"])
            return f"{event['status']}{cost and f' (cost: {cost})'}" + (f": {outcome}" if outcome != "null" else "")
    return ""
