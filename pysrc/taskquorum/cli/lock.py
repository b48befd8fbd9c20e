"""Commands on locks: lock acquire, renew, release, list, show, run."""

from __future__ import annotations

import os
import threading
from collections.abc import Mapping
from typing import Annotated, Any

import typer

from taskquorum.cli.output import SERVER, JsonOption, ServerOption, print_fields, print_json, print_rows, say
from taskquorum.cli.process_group import Job, forwarding
from taskquorum.client.lock_calls import LockMode
from taskquorum.client.locks import Lock, new_owner
from taskquorum.client.sync_client import Client

app = typer.Typer(help="Locks with fencing tokens.", no_args_is_help=True)
NameArgument = Annotated[str, typer.Argument(metavar="NAME")]
TtlOption = Annotated[float, typer.Option(help="Seconds after which it is free unless it is renewed.")]
TokenArgument = Annotated[int, typer.Argument(metavar="TOKEN")]
OwnerOption = Annotated[str | None, typer.Option(help="Who has it, where several share it under one token.")]
SharedOption = Annotated[bool, typer.Option(help="Together with others that share it.")]


@app.command()
def acquire(
    name: NameArgument,
    owner: Annotated[str | None, typer.Option(help="Who has it; the same owner gets the same token again.")] = None,
    ttl: TtlOption = 30.0,
    wait: Annotated[float, typer.Option(min=0, max=60, help="Seconds to wait for it.")] = 0.0,
    shared: SharedOption = False,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Take a lock and print its token."""
    owner = owner or new_owner()
    with Client(server) as client:
        answer = client.acquire_lock(name, owner, ttl=ttl, wait_ms=round(wait * 1000), mode="shared" if shared else "exclusive")
    shown = {"name": name, "owner": owner, "token": answer["token"], "expires_in_ms": answer["expires_in_ms"]}
    if json:
        print_json(shown)
    else:
        print_fields(shown)


@app.command()
def renew(
    name: NameArgument, token: TokenArgument, owner: OwnerOption = None, server: ServerOption = SERVER, json: JsonOption = False
) -> None:
    """Begin a lock's time anew."""
    with Client(server) as client:
        answer = client.renew_lock(name, token, owner=owner)
    shown = {"name": name, "token": token, "expires_in_ms": answer["expires_in_ms"]}
    if json:
        print_json(shown)
    else:
        print_fields(shown)


@app.command()
def release(
    name: NameArgument, token: TokenArgument, owner: OwnerOption = None, server: ServerOption = SERVER, json: JsonOption = False
) -> None:
    """Hand a lock on to the next."""
    with Client(server) as client:
        client.release_lock(name, token, owner=owner)
    if json:
        print_json({"name": name, "released": True})


def _who(party: Mapping[str, Any]) -> str:
    return str(party["owner"]) if "owner" in party else f"{party['task_id']} epoch {party['epoch']}"


@app.command("list")
def listing(server: ServerOption = SERVER, json: JsonOption = False) -> None:
    """List held locks."""
    with Client(server) as client:
        page = client.locks()
        items = list(page.items)
        while page.next_cursor is not None:
            page = client.locks(cursor=page.next_cursor)
            items += page.items
    if json:
        print_json(items)
        return
    holds = [(lock, hold) for lock in items for hold in lock["holders"]]
    rows = [(lock["name"], hold["token"], hold["mode"], _who(hold), len(lock["queue"])) for lock, hold in holds]
    print_rows(("name", "token", "mode", "holder", "waiting"), rows)


@app.command()
def show(name: NameArgument, server: ServerOption = SERVER, json: JsonOption = False) -> None:
    """Who has a lock, and who waits, in the order of their turns."""
    with Client(server) as client:
        lock = client.show_lock(name)
    if json:
        print_json(lock)
        return
    rows = [("holds", hold["token"], hold["mode"], _who(hold)) for hold in lock["holders"]]
    rows += [("waits", "", wait["mode"], _who(wait)) for wait in lock["queue"]]
    print_rows(("", "token", "mode", "owner"), rows)


@app.command()
def run(
    name: NameArgument,
    command: Annotated[list[str], typer.Argument(metavar="-- COMMAND…")],
    ttl: TtlOption = 30.0,
    wait: Annotated[float | None, typer.Option(min=0, help="Seconds to wait for it; for ever by default.")] = None,
    shared: SharedOption = False,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Run a command while holding a lock: one at a time, wherever it is started.

    The command finds the token in TASKQUORUM_LOCK_TOKEN. SIGTERM, SIGINT and SIGHUP go to all that it has started, and the lock
    is handed on when nothing of that runs any more. All of it ends, too, if this process is killed. If no server answers, it gets
    SIGTERM when a third of the lock's time is left, and SIGKILL when that is over. Exits as the command does, with 1 if the lock
    was not free in time or was lost.
    """
    if not hasattr(os, "killpg"):
        raise ValueError("`lock run` needs process groups, which Windows lacks")
    job = Job()
    mode: LockMode = "shared" if shared else "exclusive"
    with forwarding(job), Client(server) as client, client.lock(name, ttl=ttl, timeout_s=wait, mode=mode) as lock:
        try:
            job.start(command, {**os.environ, "TASKQUORUM_LOCK_TOKEN": str(lock.token)}, ttl / 3)
        except OSError as error:
            say(f"taskquorum: {command[0]}: {error.strerror}")
            raise typer.Exit(127 if isinstance(error, FileNotFoundError) else 126) from error  # As shells do.
        threading.Thread(target=_end_in_time, args=(lock, job, ttl / 3), daemon=True).start()
        code = job.wait()
    if json:
        print_json({"name": name, "token": lock.token, "exit_code": code})
    raise typer.Exit(code)


def _end_in_time(lock: Lock, job: Job, margin_s: float) -> None:
    """Ends a job whose lock is not renewed any more while it is still held."""
    lost = threading.Event()
    lock.when_lost(lost.set)
    while (left_s := lock.remaining_s - margin_s) > 0 and not lost.wait(left_s):
        pass
    if not job.has_ended:
        say(f"taskquorum: the lock {lock.name!r} is not renewed any more: its command is ended")
        job.end(lock.remaining_s)
