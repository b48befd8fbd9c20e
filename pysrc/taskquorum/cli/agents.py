"""The `taskquorum agents` command, which lists agents and resets their statistics."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Annotated, Any, Final

import typer

from taskquorum.agent.worker.registration import cordoned
from taskquorum.cli.output import SERVER, JsonOption, ServerOption, print_json, print_rows, say
from taskquorum.client.sync_client import Client
from taskquorum.common.urls import SERVER_VARIABLE

app = typer.Typer(help="List the connected agents, or reset one.", invoke_without_command=True)

_COLUMNS: Final = ("agent_id", "status", "node_id", "held", "slots", "completed", "failed", "leases_lost")


@app.callback()
def listing(context: typer.Context, server: ServerOption = SERVER, json: JsonOption = False) -> None:
    """List the agents, except for those that have deregistered."""
    if context.invoked_subcommand is not None:
        os.environ[SERVER_VARIABLE] = server  # Passes `agents --server URL` on to the subcommand.
        return
    with Client(server) as client:
        page = client.agents()
        items = list(page.items)
        while page.next_cursor is not None:
            page = client.agents(cursor=page.next_cursor)
            items += page.items
    if json:
        print_json(items)
        return
    print_rows(_COLUMNS, [_row(agent) for agent in items])
    for agent in items:
        if cordoned_ms := agent.get("cordoned_ms"):
            say(cordoned(agent["agent_id"], cordoned_ms))


@app.command()
def reset(
    agent_id: Annotated[str, typer.Argument(metavar="ID")], server: ServerOption = SERVER, json: JsonOption = False
) -> None:
    """Clear an agent's statistics and lost leases, so that a cordoned agent gets tasks again."""
    with Client(server) as client:
        answer = client.reset_agent(agent_id)
    if json:
        print_json(answer)


@app.command()
def versions(server: ServerOption = SERVER, json: JsonOption = False) -> None:
    """Count the unfinished tasks of each agent version. Bound tasks are pinned to it, or another version has handed them back."""
    with Client(server) as client:
        found = client.versions()
    if json:
        print_json(found)
        return
    columns = ("version", "tasks", "bound")
    print_rows(columns, [[one.get(name) for name in columns] for one in found["items"]])
    if not found["is_complete"]:
        say("There are too many unfinished tasks to count them all.")


def _row(agent: Mapping[str, Any]) -> list[Any]:
    shown = {**agent, "held": len(agent["held"]), "slots": agent["resources"].get("slots")}
    return [shown[column] for column in _COLUMNS]
