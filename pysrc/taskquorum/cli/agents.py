"""`taskquorum agents`: who works, how it has gone, and what keeps an agent from work."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any, Final

import typer

from taskquorum.agent.registration import cordoned
from taskquorum.cli.output import SERVER, JsonOption, ServerOption, print_json, print_rows, say
from taskquorum.client.sync_client import Client

app = typer.Typer(help="The agents, and what keeps them from work.", invoke_without_command=True)

_COLUMNS: Final = ("agent_id", "status", "node_id", "held", "slots", "completed", "failed", "leases_lost")


@app.callback()
def listing(context: typer.Context, server: ServerOption = SERVER, json: JsonOption = False) -> None:
    """List the agents, but for those that left."""
    if context.invoked_subcommand is not None:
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
        if agent.get("cordoned_ms"):
            say(cordoned(agent["agent_id"], agent["cordoned_ms"]))


@app.command()
def reset(
    agent_id: Annotated[str, typer.Argument(metavar="ID")], server: ServerOption = SERVER, json: JsonOption = False
) -> None:
    """Forget what was learned of an agent, its lost leases too: it gets work again at once."""
    with Client(server) as client:
        answer = client.reset_agent(agent_id)
    if json:
        print_json(answer)


def _row(agent: Mapping[str, Any]) -> list[Any]:
    shown = {**agent, "held": len(agent["held"]), "slots": agent["resources"].get("slots")}
    return [shown[column] for column in _COLUMNS]
