"""Handlers for cluster status, node drains, leadership, snapshots, the Raft log and counters.

Requests that only show this node's view never wait for a quorum.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any, Final

import msgspec

from taskquorum.errors import ConflictError, GoneError, InvalidError, NotFoundError, UnavailableError
from taskquorum_server.alerts.monitor import AlertMonitor
from taskquorum_server.alerts.rules import WITHOUT_NAMES
from taskquorum_server.features.blobs.service import NodeBlobs
from taskquorum_server.features.blobs.verification import add_findings
from taskquorum_server.features.cluster.leadership import transfer_leadership
from taskquorum_server.features.cluster.schema import DrainBody, TransferBody, VerifyBody
from taskquorum_server.features.cluster.status import ClusterStatus
from taskquorum_server.features.state.watch import last_event
from taskquorum_server.http import reads
from taskquorum_server.http.call import SSE, Call
from taskquorum_server.http.caller import until
from taskquorum_server.http.current_streams import Needs
from taskquorum_server.http.field_types import EmptyBody
from taskquorum_server.http.leader_proxy import cluster_status, forward_to_leader
from taskquorum_server.http.streams import EventStream
from taskquorum_server.metrics.exporter import Metrics
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome

LOG_ROWS: Final = 100
LOG_ROWS_READ_MAX: Final = 256

_drain: Final = msgspec.json.Decoder(DrainBody)
_transfer: Final = msgspec.json.Decoder(TransferBody)
_empty: Final = msgspec.json.Decoder(EmptyBody)
_verify: Final = msgspec.json.Decoder(VerifyBody)


def status(call: Call, cluster: ClusterStatus) -> None:
    """Returns this node's view of the cluster."""
    shown = cluster.text()
    if call.tenant is None:
        call.json(shown)
    else:
        call.object(_for_caller(call, msgspec.json.decode(shown)))


def _for_caller(call: Call, view: dict[str, Any]) -> dict[str, Any]:
    """Removes other tenants' data from a cluster view if the caller is bound to a tenant.

    This hides agent capabilities, and the task types and schedules named in alerts. The caller can read its own agents'
    capabilities from `/agents`.
    """
    if call.tenant is not None:
        for node in view.get("nodes", ()):
            node["capabilities"] = {}
        for alert in view.get("alerts", ()):
            alert["summary"] = WITHOUT_NAMES.get(alert["name"], alert["summary"])
    return view


def nodes(call: Call) -> None:
    """Lists the nodes as this node sees them."""
    view = _for_caller(call, cluster_status(call.node))
    call.object({name: view.get(name) for name in ("nodes", "snapshot", "snapshot_in", "observed_by", "observed_at")})


def stats(call: Call, alerts: AlertMonitor, metrics: Metrics) -> None:
    """Returns this node's counters and percentiles."""
    status_text = call.state.status()
    view = msgspec.json.decode(status_text)
    shown = {
        "observed_by": view.get("observed_by"),
        "observed_at": view.get("observed_at"),
        "tasks": view.get("tasks", {}),
        "alerts": alerts.shown(status_text),
        **metrics.stats(),
    }
    call.object(shown)


# ---- drain ---------------------------------------------------------------------------------------


def _remaining(call: Call, node_id: str) -> int | None:
    """Returns the number of tasks that the node's agents still hold, or None if there are too many agents to read."""
    query = msgspec.json.encode({"node_id": node_id, "limit": 1000})
    _, items, cursor, _ = call.state.agents(query)
    if cursor is not None:
        return None
    return sum(len(agent.get("held", ())) for agent in msgspec.json.decode(items))


def drain(call: Call) -> None:
    """Drains a node's agents, and transfers leadership away from it."""
    node_id = call.name("id")
    body = call.decode(_drain)
    deadline = datetime.now(UTC) + timedelta(milliseconds=body.deadline_ms)

    def applied(outcome: Outcome) -> None:
        remaining = _remaining(call, node_id)
        state = "drained" if remaining == 0 else "draining"
        shown = {
            "node_id": node_id,
            "state": state,
            "remaining": remaining,
            "deadline": deadline.isoformat(timespec="microseconds").replace("+00:00", "Z"),
            "revision": outcome.revision,
        }
        reads.run(
            call,
            lambda: call.node.native.stranded_task_types(node_id),
            lambda types: call.object({**shown, "stranded_task_types": types}, outcome.revision, 202),
        )
        if call.node.leader == node_id:
            transfer_leadership(call, None, lambda on_done, detail: None, lambda problem: None)

    call.propose(cmd.DrainNode(node_id, drain=True, deadline_ms=body.deadline_ms), applied)


def drained(call: Call) -> None:
    """Returns the progress of a node's drain, as this node sees it."""
    node_id = call.name("id")
    node = next((node for node in cluster_status(call.node).get("nodes", []) if node["node_id"] == node_id), None)
    if node is None:
        raise NotFoundError(f"the node {node_id!r} was not found. GET /api/v1/cluster/nodes lists the cluster's nodes")
    shown = {
        "node_id": node_id,
        "state": node["drain"] or node["status"],
        "remaining": _remaining(call, node_id),
        "deadline": node["drain_deadline"],
    }
    call.object(shown)


def resume(call: Call) -> None:
    """Ends a node's drain."""
    node_id = call.name("id")

    def applied(outcome: Outcome) -> None:
        shown = {"node_id": node_id, "state": "healthy", "remaining": None, "deadline": None, "revision": outcome.revision}
        call.object(shown, outcome.revision)

    call.propose(cmd.DrainNode(node_id, drain=False), applied)


# ---- leadership, snapshot ------------------------------------------------------------------------


def transfer_leader(call: Call) -> None:
    """Transfers leadership to the requested node, or by default to the most up-to-date node."""
    body = call.decode(_transfer)
    if body.to is not None and body.to not in {node["node_id"] for node in cluster_status(call.node).get("nodes", [])}:
        raise NotFoundError(
            f"the node {body.to!r} was not found. GET /api/v1/cluster/nodes lists the cluster's nodes", field="/to"
        )

    def on_done(ok: bool, detail: str) -> None:
        if not ok:
            raise ConflictError(
                detail or "leadership was not transferred. Check that the target node is healthy, then retry",
                code="not_transferred",
            )
        call.object({"done": True, "detail": detail})

    if call.node.is_leader:
        call.audit(lambda: transfer_leadership(call, body.to, on_done, call.fail))
    else:  # The request is forwarded with the caller's token, and the leader audits it.
        transfer_leadership(call, body.to, on_done, call.fail)


def snapshot(call: Call) -> None:
    """Takes a snapshot of this node's state."""
    call.decode(_empty)

    def on_done(ok: bool, detail: str) -> None:
        if not ok:
            raise UnavailableError(detail or "the snapshot failed. Check the node's log for the cause", code="no_snapshot")
        call.object({"done": True, "detail": detail})

    call.node.snapshot(on_done, call.fail)


async def verify(call: Call, blobs: NodeBlobs) -> None:
    """Makes every voter and learner recompute its state hash at the same applied index and check its blobs."""
    body = call.decode(_verify)
    if cluster_status(call.node).get("node_role") == "observer":
        forward_to_leader(call)
        return
    deadline_s = call.loop.time() + body.timeout_ms / 1000
    ok, detail = await until(lambda then: call.node.verify(body.timeout_ms, lambda *outcome: then(outcome), call.fail))
    view = cluster_status(call.node).get("verification")
    if not ok or view is None:
        raise UnavailableError(
            detail or "no node finished verifying its state. Retry with a higher timeout_ms", code="no_verification"
        )
    await call.in_task(add_findings(call, blobs, view, deadline_s))
    call.object(view)


# ---- the Raft log --------------------------------------------------------------------------------


def raft_log(call: Call) -> None:
    """Returns entries of this node's Raft log, or streams them if `follow` is set."""
    native = call.state
    limit = call.query.get("limit", LOG_ROWS)
    follow = call.query.get("follow", False)
    last = last_event(call) if follow else None
    start = call.query.get("from", 0) if last is None else last + 1
    first, commit, rows = native.raft_log(start, limit)
    if start and start < first:
        raise GoneError(
            f"the log entry {start} has been compacted. Start from the oldest available index, {first}",
            field="from",
            oldest=first,
        )
    if not start:
        first, commit, rows = native.raft_log(first, limit)
    if follow:
        if start <= commit + 1:
            _follow(call, start or max(first, commit))
        else:  # This node may be behind the node that the caller was connected to before.
            call.node.await_read_index(lambda: _follow(call, _check_stored(call, start)), call.fail)
        return
    start = start or first
    shown = {
        "items": [msgspec.Raw(row) for row in rows],
        "next_index": start + len(rows),
        "first_index": first,
        "commit_index": commit,
    }
    call.object(shown)


def _check_stored(call: Call, start: int) -> int:
    """Checks that the Raft log can be streamed from index `start`, and returns that index.

    Call it after this node has caught up with the leader. Raises InvalidError if the log ends before `start`, which means that
    the index came from another cluster.
    """
    _, commit, _ = call.state.raft_log(start, 1)
    _, _, open_rows = call.state.raft_log(commit + 1, LOG_ROWS_READ_MAX)
    newest = commit + len(open_rows)
    if start > newest + 1:
        field = "Last-Event-ID" if "last-event-id" in call.request.headers else "from"
        raise InvalidError(
            f"cannot stream from the index {start}, because the log ends at {newest}. The index may be from another "
            "cluster; start from a lower one",
            field=field,
            newest=newest,
        )
    return start


def _follow(call: Call, start: int) -> None:
    """Streams committed log entries from `start`, one message per entry, with the index as the message id."""
    native = call.state
    next_index = start

    def read() -> tuple[list[bytes], bool]:
        nonlocal next_index
        first, commit, rows = native.raft_log(next_index, LOG_ROWS_READ_MAX)
        if next_index < first:
            raise GoneError(
                f"the log entry {next_index} has been compacted. Start from the oldest available index, {first}",
                field="from",
                oldest=first,
            )
        pieces = []
        for row in rows:
            if next_index > commit:
                break
            pieces.append(b"id: %d\ndata: %b\n\n" % (next_index, row.replace(b"\n", b" ")))
            next_index += 1
        return pieces, next_index <= commit and bool(rows)

    EventStream(call, SSE, read, needs=Needs.CURRENT_DATA).begin()
