"""Commands on keys of the replicated store: kv get, put, delete, list, lease, watch; and txn."""

from __future__ import annotations

import sys
from typing import Annotated, Any

import orjson
import typer

from taskquorum.cli.files import read_json, read_text, read_value
from taskquorum.cli.output import SERVER, JsonOption, ServerOption, print_fields, print_json
from taskquorum.cli.plain_output import as_shown
from taskquorum.client.sync_client import Client

app = typer.Typer(help="Keys of the replicated store.", no_args_is_help=True)
KeyArgument = Annotated[str, typer.Argument(metavar="KEY")]
PrefixArgument = Annotated[str, typer.Argument(metavar="[PREFIX]", help="All keys without one.")]
MatchOption = Annotated[int | None, typer.Option("--if-match", help="Only when the key is at this revision.")]
RevisionOption = Annotated[int | None, typer.Option("--revision", help="As it was then, until that is compacted.")]


def _text(value: Any) -> str:
    return value if isinstance(value, str) else orjson.dumps(value, default=as_shown).decode()


@app.command()
def get(
    key: KeyArgument,
    revision: RevisionOption = None,
    local: Annotated[bool, typer.Option(help="Read one node's own state; may be old.")] = False,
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
        sys.stdout.write(_text(found.value) + "\n")


@app.command()
def put(
    key: KeyArgument,
    value: Annotated[str, typer.Argument(metavar="VALUE|-", help="JSON; anything else is taken as a string.")],
    if_match: MatchOption = None,
    if_absent: Annotated[bool, typer.Option(help="Only when the key does not exist.")] = False,
    lease: Annotated[str | None, typer.Option(help="The key is deleted when this lease ends.")] = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Write a key."""
    # The end of the last line belongs to the shell's tools, as in `$(…)`.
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
    """Print the keys that begin with a prefix, one `KEY VALUE` a line."""
    cursor = None
    with Client(server) as client:
        while True:
            page = client.kv_list(prefix, revision=revision, limit=1000, cursor=cursor)
            revision = page.revision  # The pages that follow are of the same moment.
            for item in page.items:
                if json:
                    print_json(item)
                else:
                    sys.stdout.write(f"{item['key']} {_text(item['value'])}\n")
            cursor = page.next_cursor
            if cursor is None:
                return


@app.command()
def lease(
    id: Annotated[str | None, typer.Argument(metavar="[ID]", help="One that there is, to renew or end it.")] = None,
    ttl: Annotated[float, typer.Option(min=0.1, max=86_400, help="Seconds until it ends, and its keys with it.")] = 60.0,
    end: Annotated[bool, typer.Option(help="End it now.")] = False,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Grant a lease for `kv put --lease`, or renew or end one."""
    if end and id is None:
        raise ValueError("--end needs the lease's ID")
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
        sys.stdout.write(f"{id}\n")


@app.command()
def watch(
    prefix: PrefixArgument = "",
    from_revision: Annotated[int | None, typer.Option(help="Begin there instead of now.")] = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Print every change of the keys that begin with a prefix, until Ctrl-C."""
    with Client(server) as client:
        for event in client.watch(kinds=("kv",), prefix=prefix or None, from_revision=from_revision):
            if json:
                print_json({"revision": event.revision, "type": event.type, **event.object})
            else:
                value = " " + _text(event.object["value"]) if event.type == "put" else ""
                sys.stdout.write(f"{event.revision} {event.type} {event.id}{value}\n")
            sys.stdout.flush()


def register(parent: typer.Typer) -> None:
    """Adds `kv …` and `txn`."""
    parent.add_typer(app, name="kv")

    @parent.command()
    def txn(
        file: Annotated[str, typer.Argument(metavar="FILE|-", help='JSON: {"if": […], "then": […], "else": […]}')],
        server: ServerOption = SERVER,
        json: JsonOption = False,
    ) -> None:
        """Do one transaction, all of it or nothing, and print what it came to as JSON. Exits 1 when `else` was done."""
        with Client(server) as client:
            done = client.txn(read_json(file))
        print_json(done)
        if not done["succeeded"]:
            raise typer.Exit(1)
