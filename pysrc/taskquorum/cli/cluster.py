"""The `taskquorum cluster` commands, which show the cluster's status and manage its nodes."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Mapping
from typing import Annotated, Any, Literal

import typer

from taskquorum.cli.output import (
    SERVER,
    JsonOption,
    ServerOption,
    on_terminal,
    print_fields,
    print_json,
    print_line,
    print_rows,
    say,
)
from taskquorum.cli.restore import confirm_restore
from taskquorum.client.sync_client import Client
from taskquorum.errors import ForbiddenError, NotFoundError

app = typer.Typer(help="Show the cluster's status, and add, remove or drain nodes.", no_args_is_help=True)
NodeArgument = Annotated[str, typer.Argument(metavar="NODE", help="The node's id.")]
_VERIFY_COLUMNS = ("node_id", "agrees", "computed", "kept", "rows", "bytes", "error")
_NODE_COLUMNS = ("node_id", "node_role", "state", "status", "parent", "address", "match_index", "lag", "load_factor", "agents")


@app.command()
def status(server: ServerOption = SERVER, json: JsonOption = False) -> None:
    """Show whether the cluster is available, and the state of its nodes.

    Exits with 1 if there is no leader or no quorum.
    """
    with Client(server) as client:
        answer: dict[str, Any] = dict(client.cluster_status())
        # A token for one tenant sees only this node's alerts.
        with contextlib.suppress(ForbiddenError, NotFoundError):
            alerts = client.alerts()
            answer |= {"alerts": alerts["items"], "alerts_unknown": alerts["unreachable"]}
    if json:
        print_json(answer)
    elif on_terminal():
        _print_summary(answer)
    else:
        print_fields({name: value for name, value in answer.items() if name != "nodes"})
        _print_nodes(answer.get("nodes") or [])
    if not answer.get("leader") or not answer.get("quorum", {}).get("has_quorum", True):
        raise typer.Exit(1)


def _print_summary(cluster: Mapping[str, Any]) -> None:
    """Prints whether the cluster works and what needs attention, followed by its nodes."""
    quorum = cluster.get("quorum") or {}
    leader = cluster.get("leader")
    voters = f"{quorum.get('healthy', '?')} of {quorum.get('voters', '?')} voting nodes are healthy"
    if leader and quorum.get("has_quorum", True):
        print_line(f"The cluster is available. The leader is {leader}, and {voters}.")
    else:
        print_line(f"The cluster is unavailable, because it has no {'quorum' if leader else 'leader'}. {voters}.")
    agrees = (cluster.get("state_hash") or {}).get("agrees")
    states = {True: "identical on all compared nodes", False: "DIFFERS between nodes. Run `taskquorum cluster verify`"}
    print_fields(
        {
            "writes stopped": cluster.get("writes_stopped"),
            "fenced": cluster.get("fenced"),
            "agents": cluster.get("live_agents"),
            "unfinished tasks": cluster.get("live_tasks"),
            "state": None if agrees is None else states[agrees],
            "term": cluster.get("term"),
            "version": cluster.get("version"),
        }
    )
    for alert in cluster.get("alerts") or ():
        where = f" on {alert['node_id']}" if alert.get("node_id") else ""
        print_line(f"Alert {alert['name']}{where} ({alert['severity']}): {alert['summary']}")
    for node_id, reason in cluster.get("alerts_unknown", {}).items():
        print_line(f"The alerts of {node_id} are not known, because {reason}.")
    for node in cluster.get("nodes") or ():
        if node.get("lagging"):
            print_line(f"{node['node_id']} lags, because {node['lagging']}.")
    for change in (cluster.get("membership") or {}).get("changes") or ():
        print_line(f"Membership change for {change['node_id']}: {change['progress']}")
    columns = ("node_id", "node_role", "state", "status", "address", "lag", "agents")
    rows = [[node.get(column) for column in columns] for node in cluster.get("nodes") or ()]
    print_rows(("node", "role", *columns[2:]), rows)
    print_line("Use --json to see every field.")


@app.command()
def nodes(server: ServerOption = SERVER, json: JsonOption = False) -> None:
    """List the nodes with their role, status and replication lag."""
    with Client(server) as client:
        answer = client.nodes()
    if json:
        print_json({"nodes": answer})
    else:
        _print_nodes(answer)


def _print_nodes(items: Any) -> None:
    print_rows(_NODE_COLUMNS, [[item.get(column) for column in _NODE_COLUMNS] for item in items])


@app.command()
def drain(
    node_id: NodeArgument,
    deadline_ms: Annotated[
        int | None, typer.Option(help="Milliseconds that the node's agents have to finish their tasks. Default: one hour.")
    ] = None,
    undo: Annotated[bool, typer.Option("--undo", help="Stop draining the node.")] = False,
    wait: Annotated[
        bool, typer.Option("--wait", help="Wait until the node's agents have no tasks left, or until the deadline.")
    ] = False,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Move leadership and work away from a node, for example before maintenance."""
    with Client(server) as client:
        if undo:
            client.undrain_node(node_id)
            _print(({"node_id": node_id, "state": "none"}), json)
            return
        answer = client.drain_node(node_id, deadline_ms=deadline_ms)
        if waits := wait and answer["state"] == "draining":
            left = "many" if answer["remaining"] is None else answer["remaining"]
            say(f"waiting until {answer['deadline']} at the latest; tasks left: {left}")
        if stranded := answer.get("stranded_task_types"):
            say(
                f"warning: the drain of {node_id} leaves no agent for tasks of these types: {', '.join(stranded)}. Start an "
                f"agent on another machine, or run `taskquorum cluster drain {node_id} --undo`."
            )
        if waits:
            news = client.watch(kinds=("node",), from_revision=answer["revision"] + 1)
            of_node = (event.type for event in news if event.id == node_id)
            state = next(kind for kind in of_node if kind in ("drained", "resumed", "removed"))
            answer = {**answer, **client.drain_progress(node_id)} if state == "drained" else {**answer, "state": state}
        _print(answer, json)
    if wait and answer["state"] != "drained":
        raise typer.Exit(1)


AddressOption = Annotated[
    str | None, typer.Option(metavar="HOST:PORT", help="The node's Raft address, as the other nodes reach it.")
]
WaitOption = Annotated[
    int, typer.Option(min=0, max=3600, help="Seconds to wait for the change. It continues in the background after that.")
]
_WAIT_S = 120
_WAIT_MS_EACH = 30_000
"""The longest wait in one request. The command sends more requests until its own `--wait` is over."""


@app.command()
def add(
    node_id: NodeArgument,
    address: AddressOption = None,
    role: Annotated[str, typer.Option(help="The node's role: voter, learner (a spare) or observer.")] = "voter",
    wait: WaitOption = _WAIT_S,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Add a node to the cluster, or change a member's role or address.

    A new node must already be running at the address, with an empty data directory.
    """
    with Client(server) as client:
        _finish(lambda wait_ms: client.add_member(node_id, address, role, wait_ms=wait_ms), wait, json)


@app.command()
def remove(node_id: NodeArgument, wait: WaitOption = _WAIT_S, server: ServerOption = SERVER, json: JsonOption = False) -> None:
    """Remove a node from the cluster.

    A leader transfers its leadership first. The request is rejected if the cluster would lose its quorum.
    """
    with Client(server) as client:
        _finish(lambda wait_ms: client.remove_member(node_id, wait_ms=wait_ms), wait, json)


@app.command()
def replace(
    node_id: NodeArgument,
    address: AddressOption = None,
    wait: WaitOption = _WAIT_S,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Replace a permanently lost node with a new one that has the same id and an empty data directory."""
    with Client(server) as client:
        _finish(lambda wait_ms: client.replace_member(node_id, address, wait_ms=wait_ms), wait, json)


@app.command("access-control")
def access_control(
    state: Annotated[Literal["on", "off"], typer.Argument(metavar="on|off")],
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Set whether the cluster requires access control of its nodes.

    A cluster starts to require it by itself once every member has it. Turn that off before you restart the nodes without tokens.
    """
    with Client(server) as client:
        answer = client.require_access_control(state == "on")
    if json:
        print_json(answer)
    else:
        print_line(answer["detail"])


app.command("confirm-restore")(confirm_restore)


@app.command("confirm-move")
def confirm_move(server: ServerOption = SERVER, json: JsonOption = False) -> None:
    """Store the new addresses and places at which the nodes are running.

    Run this after you have changed addresses in `--cluster`, or moved a data directory. Never run it on a copy of a cluster that
    still exists, because the copy would then delete the original's objects from the bucket.
    """
    with Client(server) as client:
        nodes = client.nodes()
        moved = [node for node in nodes if node.get("new_address")]
        for node in moved:
            if node["state"] == "replacing":
                client.replace_member(node["node_id"], node["new_address"], wait_ms=0)
            elif node["state"] != "leaving":
                client.add_member(node["node_id"], node["new_address"], node["role"] or "voter", wait_ms=0)
        directories = client.confirm_directories()
    if json:
        print_json({"moved": {node["node_id"]: node["new_address"] for node in moved}, "directories": directories})
    elif moved:
        print_rows(("node_id", "old_address", "address"), [[one["node_id"], one["address"], one["new_address"]] for one in moved])
    else:
        print_line("No node is running at a new address.")
    if directories["moved"] and not json:
        print_line(f"The new places of these nodes' data directories are confirmed: {', '.join(directories['moved'])}")
    if directories["unreached"]:
        say(f"warning: {', '.join(directories['unreached'])} did not respond. If their directories have moved, run this again.")
    if absent := [node["node_id"] for node in nodes if node["status"] in ("lagging", "suspect", "down")]:
        say(
            f"warning: {', '.join(absent)} may not know the new addresses. If such a node is running and does not become ready, "
            "correct its --cluster and restart it."
        )


def _finish(ask: Callable[[int], Mapping[str, Any]], wait_s: int, json: bool) -> None:
    """Repeats an idempotent membership request until the change is done. Exits with 1 if that takes longer than `wait_s`."""
    deadline = time.monotonic() + wait_s
    answer: Mapping[str, Any] | None = None
    while answer is None or not answer["done"]:
        left_ms = int((deadline - time.monotonic()) * 1000)
        if answer is not None and left_ms <= 0:
            break
        try:
            answer = ask(max(0, min(left_ms, _WAIT_MS_EACH)))
        except NotFoundError:
            # If an earlier request found the node, then NotFoundError means that its removal has finished.
            if answer is None:
                raise
            answer = {**answer, "done": True, "progress": "removed"}
    _print(answer, json)
    if not answer["done"]:
        raise typer.Exit(1)


@app.command()
def transfer(
    to: Annotated[
        str | None, typer.Argument(metavar="[NODE]", help="The new leader. Default: the most up-to-date follower.")
    ] = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Transfer leadership to another node."""
    with Client(server) as client:
        _print(client.transfer_leader(to), json)


@app.command()
def snapshot(server: ServerOption = SERVER, json: JsonOption = False) -> None:
    """Make the responding node take a snapshot of its state."""
    with Client(server) as client:
        _print(client.snapshot(), json)


@app.command()
def verify(
    timeout_s: Annotated[float, typer.Option(help="Seconds to wait for the nodes.", min=0.1, max=3600)] = 60.0,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Check that all nodes have the same state, and that their blobs are intact.

    Each node recomputes its state hash from all rows at the same log index. Exits with 1 if a hash differs, a blob is damaged or
    a node does not respond. Observers are left out, because they compare their hash with their parent's continuously.
    """
    with Client(server, timeout_s=timeout_s + 10) as client:
        answer = client.verify(timeout_ms=int(timeout_s * 1000))
    if json:
        print_json(answer)
    else:
        print_fields({name: value for name, value in answer.items() if name != "nodes"})
        print_rows(_VERIFY_COLUMNS, [[item.get(column) for column in _VERIFY_COLUMNS] for item in answer.get("nodes") or []])
    if not answer.get("agrees"):
        raise typer.Exit(1)


def _print(answer: Mapping[str, Any], json: bool) -> None:
    if json:
        print_json(answer)
    else:
        print_fields(answer)
