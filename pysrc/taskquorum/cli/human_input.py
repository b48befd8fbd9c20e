"""Commands for people whom tasks wait for: input, signal."""

from __future__ import annotations

from typing import Annotated

import typer

from taskquorum.cli.files import read_json
from taskquorum.cli.output import SERVER, JsonOption, ServerOption, print_fields, print_json
from taskquorum.cli.tasks import TaskArgument, whole_id
from taskquorum.client.sync_client import Client

FileArgument = Annotated[str, typer.Argument(metavar="FILE|-", help="The answer as JSON.")]


def register(app: typer.Typer) -> None:
    """Adds the commands of this file."""
    app.command(name="input")(give_input)
    app.command(name="signal")(send_signal)


def give_input(
    task_id: TaskArgument,
    file: FileArgument,
    epoch: Annotated[int | None, typer.Option(min=0, help="Only while the task is at this epoch.")] = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Answer the question of a task that waits for input."""
    value = read_json(file)
    with Client(server) as client:
        answer = client.give_input(whole_id(client, task_id), value, epoch=epoch)
    if json:
        print_json(answer)
    else:
        print_fields({"id": answer["id"], "status": answer["status"]})


def send_signal(
    name: Annotated[str, typer.Argument(metavar="NAME")],
    file: FileArgument,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Answer every task that waits for a signal, or will within 24 hours."""
    value = read_json(file)
    with Client(server) as client:
        answer = client.signal(name, value)
    if json:
        print_json(answer)
    else:
        print_fields({"signal": answer["name"], "revision": answer["revision"]})
