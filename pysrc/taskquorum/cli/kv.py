"""The `taskquorum kv` and `taskquorum txn` commands for the replicated key-value store."""

from __future__ import annotations

from typing import Annotated, Any

import typer

from taskquorum.cli.files import read_json, read_text, read_value
from taskquorum.cli.output import SERVER, JsonOption, ServerOption, json_text, print_fields, print_json, print_line, print_text
from taskquorum.client.sync_client import Client

app = typer.Typer(help="Read and write keys in the replicated store.", no_args_is_help=True)
KeyArgument = Annotated[str, typer.Argument(metavar="KEY")]
PrefixArgument = Annotated[
    str, typer.Argument(metavar="[PREFIX]", help="Only keys that start with this prefix. Default: all keys.")
]
MatchOption = Annotated[int | None, typer.Option("--if-match", help="Apply only if the key is at this revision.")]
RevisionOption = Annotated[
    int | None, typer.Option("--revision", help="Read the state at this past revision, unless it has been compacted.")
]


def _text(value: Any) -> str:
    return value if isinstance(value, str) else json_text(value)


@app.command()
def get(
    key: KeyArgument,
    revision: RevisionOption = None,
    local: Annotated[bool, typer.Option(help="Read from the responding node's own copy, which may be out of date.")] = False,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Print a key's value."""
    with Client(server) as client:
        found = client.kv_get(key, local=local, revision=revision)
    if json:
        fields = ("key", "value", "revision", "create_revision", "version", "lease")
        print_json({name: getattr(found, name) for name in fields})
    else:
        print_text(_text(found.value) + "\n")


@app.command()
def put(
    key: KeyArgument,
    value: Annotated[
        str,
        typer.Argument(
            metavar="VALUE|-", help="The value as JSON, or - for standard input. Anything that is not JSON is stored as a string."
        ),
    ],
    if_match: MatchOption = None,
    if_absent: Annotated[bool, typer.Option(help="Write only if the key does not exist.")] = False,
    lease: Annotated[str | None, typer.Option(help="Delete the key when this lease expires.")] = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Write a key."""
    # The trailing newline is removed, as the shell does for `$(…)`.
    text = read_text("-").decode().removesuffix("\n").removesuffix("\r") if value == "-" else value
    parsed = read_value(text)
    with Client(server) as client:
        answer = client.kv_put(key, parsed, if_match=if_match, if_absent=if_absent, lease=lease)
    if json:
        print_json(answer)
    else:
        print_fields({"key": key, "revision": answer["revision"]})


@app.command()
def delete(key: KeyArgument, if_match: MatchOption = None, server: ServerOption = SERVER, json: JsonOption = False) -> None:
    """Delete a key."""
    with Client(server) as client:
        client.kv_delete(key, if_match=if_match)
    if json:
        print_json({"key": key, "deleted": True})


@app.command("list")
def listing(
    prefix: PrefixArgument = "",
    revision: RevisionOption = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Print the keys that start with a prefix, as one `KEY VALUE` per line."""
    cursor = None
    with Client(server) as client:
        while True:
            page = client.kv_list(prefix, revision=revision, limit=1000, cursor=cursor)
            revision = page.revision  # Later pages are read at the same revision, so the list is consistent.
            for item in page.items:
                if json:
                    print_json(item)
                else:
                    print_line(item["key"], _text(item["value"]), separator=" ")
            cursor = page.next_cursor
            if cursor is None:
                return


@app.command()
def lease(
    id: Annotated[
        str | None, typer.Argument(metavar="[ID]", help="An existing lease to renew or end. Without it, a new lease is created.")
    ] = None,
    ttl: Annotated[
        float, typer.Option(min=0.1, max=86_400, help="Seconds until a new lease expires and its keys are deleted.")
    ] = 60.0,
    end: Annotated[bool, typer.Option(help="End the lease now, and delete its keys.")] = False,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Create a lease for `kv put --lease`, or renew or end one."""
    if end and id is None:
        raise ValueError("--end needs the lease's ID. Run `taskquorum kv lease ID --end`")
    with Client(server) as client:
        if end:
            client.revoke_lease(str(id))
        elif id is not None:
            client.renew_lease(id)
        else:
            id = client.grant_lease(round(ttl * 1000))
    if json:
        print_json({"id": id, "ended": end})
    else:
        print_line(str(id))


@app.command()
def watch(
    prefix: PrefixArgument = "",
    from_revision: Annotated[int | None, typer.Option(help="Start at this revision. Default: only new changes.")] = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Print every change to the keys that start with a prefix, until Ctrl-C."""
    with Client(server) as client:
        for event in client.watch(kinds=("kv",), prefix=prefix or None, from_revision=from_revision):
            if json:
                print_json({"revision": event.revision, "type": event.type, **event.object})
            else:
                value = [_text(event.object["value"])] if event.type == "put" else []
                print_line(str(event.revision), event.type, event.id, *value, separator=" ")


def register(parent: typer.Typer) -> None:
    """Adds the `kv` and `txn` commands to the application."""
    parent.add_typer(app, name="kv")

    @parent.command()
    def txn(
        file: Annotated[str, typer.Argument(metavar="FILE|-", help='JSON: {"if": […], "then": […], "else": […]}')],
        server: ServerOption = SERVER,
        json: JsonOption = False,
    ) -> None:
        """Run an atomic transaction on keys and tasks.

        Prints the outcome as JSON. Exits with 1 if the conditions were not met and the `else` operations ran.
        """
        with Client(server) as client:
            done = client.txn(read_json(file))
        print_json(done)
        if not done["succeeded"]:
            raise typer.Exit(1)
