"""The `taskquorum inbox`, `input` and `signal` commands, which list and resume waiting tasks."""

from __future__ import annotations

from typing import Annotated

import typer

from taskquorum.cli.files import read_json
from taskquorum.cli.output import SERVER, JsonOption, ServerOption, amounts_text, print_fields, print_json, print_rows
from taskquorum.cli.tasks import TaskArgument, whole_id
from taskquorum.client.sync_client import Client

FileArgument = Annotated[str, typer.Argument(metavar="FILE|-", help="A JSON file with the value, or - for standard input.")]


def register(app: typer.Typer) -> None:
    """Adds the commands to the application."""
    app.command()(inbox)
    app.command(name="input")(give_input)
    app.command(name="signal")(send_signal)


def inbox(
    tenant: Annotated[str | None, typer.Option(metavar="NAME", help="The tenant. Default: the token's tenant.")] = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """List the open questions and budget requests."""
    with Client(server) as client:
        page = client.inbox(tenant=tenant, limit=1000)
        questions, budgets = list(page["questions"]), page["budget_requests"]
        while page["next_cursor"]:
            page = client.inbox(tenant=tenant, limit=1000, cursor=page["next_cursor"])
            questions += page["questions"]
    if json:
        print_json({"questions": questions, "budget_requests": budgets})
        return
    rows = []
    for item in questions:
        asked = item["question"]
        rows.append([item["task_id"], item["task_type"], asked["id"], asked["asked_at"], asked["prompt"], asked["schema"]])
    for budget in budgets:
        asked = budget["question"]
        missing = amounts_text({asked["unit"]: asked["missing"]}, budget.get("currency"))
        rows.append([budget["id"], "(budget)", asked["id"], asked["asked_at"], f"Raise the limit by {missing}?", None])
    print_rows(["task or budget", "type", "question", "asked", "prompt", "schema"], rows)


def give_input(
    task_id: TaskArgument,
    file: FileArgument,
    epoch: Annotated[int | None, typer.Option(min=0, help="Answer only if the task is still at this epoch.")] = None,
    question: Annotated[
        int | None,
        typer.Option(
            min=0,
            metavar="ID",
            help="The id of the question, as `get` lists it. Default: the question that the task is waiting for.",
        ),
    ] = None,
    by: Annotated[str | None, typer.Option(metavar="NAME", help="Your name, which the run records with the answer.")] = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Answer a task's question, for example to approve it."""
    value = read_json(file)
    with Client(server) as client:
        answer = client.give_input(whole_id(client, task_id), value, epoch=epoch, question=question, by=by)
    if json:
        print_json(answer)
    else:
        print_fields({"id": answer["id"], "status": answer["status"]})


def send_signal(
    name: Annotated[str, typer.Argument(metavar="NAME")],
    file: FileArgument,
    task: Annotated[str | None, typer.Option(metavar="ID", help="Queue the signal for this task only.")] = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Send a signal to tasks that wait for it.

    Without --task, the signal reaches every task that waits for it now or within the next 24 hours.
    """
    value = read_json(file)
    with Client(server) as client:
        answer = client.signal(name, value, task_id=None if task is None else whole_id(client, task))
    if json:
        print_json(answer)
    else:
        print_fields({"signal": name, "task": None if task is None else answer["id"], "revision": answer["revision"]})
