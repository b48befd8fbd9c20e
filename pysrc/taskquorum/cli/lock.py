"""The `taskquorum lock` commands for distributed locks."""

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

app = typer.Typer(help="Acquire and release distributed locks with fencing tokens.", no_args_is_help=True)
NameArgument = Annotated[str, typer.Argument(metavar="NAME")]
TtlOption = Annotated[float, typer.Option(help="Seconds after which the lock is freed unless it is renewed.")]
TokenArgument = Annotated[int, typer.Argument(metavar="TOKEN", help="The fencing token that `lock acquire` printed.")]
OwnerOption = Annotated[
    str | None, typer.Option(help="The holder's name. It is needed if several holders of a shared lock have the same token.")
]
SharedOption = Annotated[bool, typer.Option(help="Allow other shared holders at the same time.")]


@app.command()
def acquire(
    name: NameArgument,
    owner: Annotated[
        str | None, typer.Option(help="The holder's name. The same owner gets the same token again. Default: a unique name.")
    ] = None,
    ttl: TtlOption = 30.0,
    wait: Annotated[float, typer.Option(min=0, max=60, help="Seconds to wait if the lock is held.")] = 0.0,
    shared: SharedOption = False,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Acquire a lock and print its fencing token."""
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
    """Reset a lock's time to live."""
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
    """Release a lock, so that the next waiter can acquire it."""
    with Client(server) as client:
        client.release_lock(name, token, owner=owner)
    if json:
        print_json({"name": name, "released": True})


def _who(party: Mapping[str, Any]) -> str:
    return str(party["owner"]) if "owner" in party else f"{party['task_id']} epoch {party['epoch']}"


@app.command("list")
def listing(server: ServerOption = SERVER, json: JsonOption = False) -> None:
    """List the locks that are currently held."""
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
    """Show the holders of a lock, and its waiters in order."""
    with Client(server) as client:
        lock = client.show_lock(name)
    if json:
        print_json(lock)
        return
    rows: list[tuple[object, ...]] = [("holds", hold["token"], hold["mode"], _who(hold)) for hold in lock["holders"]]
    rows += [("waits", "", wait["mode"], _who(wait)) for wait in lock["queue"]]
    print_rows(("", "token", "mode", "owner"), rows)


@app.command()
def run(
    name: NameArgument,
    command: Annotated[list[str], typer.Argument(metavar="-- COMMAND…")],
    ttl: TtlOption = 30.0,
    wait: Annotated[float | None, typer.Option(min=0, help="Seconds to wait for the lock. Default: no limit.")] = None,
    shared: SharedOption = False,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Run a command while holding a lock, so that only one copy runs at a time.

    The command receives the fencing token in TASKQUORUM_LOCK_TOKEN. SIGTERM, SIGINT and SIGHUP are forwarded to all of its
    processes, and the lock is released when all of them have exited. They are also stopped if this process is killed.

    If the lock cannot be renewed, the command gets SIGTERM when a third of the TTL is left, and SIGKILL when the lock expires.

    The exit code is the command's, or 1 if the lock was not acquired in time or was lost.
    """
    if not hasattr(os, "killpg"):
        raise ValueError(
            "`lock run` needs process groups, which Windows lacks. Use `lock acquire` and `lock release`, or run it in WSL"
        )
    job = Job()
    mode: LockMode = "shared" if shared else "exclusive"
    with forwarding(job), Client(server) as client, client.lock(name, ttl=ttl, timeout_s=wait, mode=mode) as lock:
        try:
            job.start(command, {**os.environ, "TASKQUORUM_LOCK_TOKEN": str(lock.token)}, ttl / 3)
        except OSError as error:
            say(f"taskquorum: {command[0]}: {error.strerror}")
            raise typer.Exit(127 if isinstance(error, FileNotFoundError) else 126) from error  # Same codes as a shell.
        threading.Thread(target=_end_in_time, args=(lock, job, ttl / 3), daemon=True).start()
        code = job.wait()
    if json:
        print_json({"name": name, "token": lock.token, "exit_code": code})
    raise typer.Exit(code)


def _end_in_time(lock: Lock, job: Job, margin_s: float) -> None:
    """Stops the job before its lock expires, if renewals are failing."""
    lost = threading.Event()
    lock.when_lost(lost.set)
    while (left_s := lock.remaining_s - margin_s) > 0 and not lost.wait(left_s):
        pass
    if not job.has_ended:
        say(
            f"taskquorum: the lock {lock.name!r} could not be renewed, so its command is being stopped. Check the "
            "connection to the cluster"
        )
        job.end(lock.remaining_s)
