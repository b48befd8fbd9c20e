"""The command that releases a cluster after it was restored from a backup."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Annotated

import typer

from taskquorum.cli.output import SERVER, JsonOption, ServerOption, print_json, print_line, print_rows, say
from taskquorum.client.sync_client import Client

if TYPE_CHECKING:
    from taskquorum import responses


def confirm_restore(
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
    keep_tokens: Annotated[
        bool | None, typer.Option("--keep-tokens/--revoke-tokens", help="Decide about the tokens that the backup has stored.")
    ] = None,
    nothing_ran: Annotated[
        bool, typer.Option("--nothing-ran", help="Declare that no task ran after the backup, so that no effect is in doubt.")
    ] = False,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Show what a restored cluster will do, and release it.

    Stop the earlier cluster and its agents first. To keep only some tokens, revoke the others with `taskquorum token revoke`.
    """
    with Client(server) as client:
        shown = client.confirm_restore(dry_run=True)
        if not shown["on_hold"]:
            _finish(shown, "The cluster is not on hold.", json)
            return
        if not json:
            _describe(shown, nothing_ran)
        if shown["tokens"] and keep_tokens is None:
            keep_tokens = _ask("Keep these tokens? Otherwise they are revoked.", "--keep-tokens or --revoke-tokens", shown, json)
        if not yes and not _ask("Release the cluster?", "--yes", shown, json):
            raise typer.Exit(1)
        for token in () if keep_tokens else shown["tokens"]:
            client.revoke_token(token["id"])
        _finish(client.confirm_restore(keep_tokens=bool(keep_tokens), nothing_ran=nothing_ran), "The cluster is released.", json)


def _describe(shown: responses.RestoreShown, nothing_ran: bool) -> None:
    print_line(f"The backup has the state of {shown['backup_at']}. Later work is not in it.")
    print_line("Before you submit such work again, check what the earlier cluster has done, because no record shows that.")
    print_line(f"Unfinished tasks that will continue: {shown['unfinished_tasks']:,}. Those whose deadline has passed will fail.")
    if nothing_ran:
        print_line("They will make their effects without asking. Any that the earlier cluster has made will be repeated.")
    else:
        print_line("Each new effect of these tasks and their children will need `verify` or a person, who finds it in the inbox.")
    if shown["schedules"]:
        print_line("These due times will get no run. The earlier cluster may have run some. The newest 30 of each are listed:")
        rows = [[one["tenant"], one["id"], one["count"], " ".join(one["due_times"])] for one in shown["schedules"]]
        print_rows(("tenant", "schedule", "due_times", "newest"), rows)
    if shown["tokens"]:
        print_line("The backup has these tokens, including any that you have revoked since:")
        rows = [[one["id"], one["scopes"], one["tenant"], one["created_at"], one["note"]] for one in shown["tokens"]]
        print_rows(("id", "scopes", "tenant", "created_at", "note"), rows)


def _ask(question: str, options: str, shown: responses.RestoreShown, json: bool) -> bool:
    if sys.stdin.isatty() and not json:
        return typer.confirm(question, default=None, err=True)
    if json:
        print_json(shown)
    say(f"The cluster is still on hold. Add {options} to release it.")
    raise typer.Exit(1)


def _finish(shown: responses.RestoreShown, text: str, json: bool) -> None:
    if json:
        print_json(shown)
    else:
        print_line(text)
