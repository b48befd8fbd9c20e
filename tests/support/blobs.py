"""Helpers for inspecting blobs in tests and benchmarks, and a task function that an isolated process can import."""

from pathlib import Path
from typing import Any

from taskquorum import Blob, Context
from tests.support.cluster import Cluster, Node
from tests.support.waiting import until


def listed(node: Node, tenant: str = "default") -> dict[str, dict[str, Any]]:
    """Returns a tenant's first 1,000 blobs, keyed by SHA-256."""
    answer = node.call("GET", f"/blobs?limit=1000&tenant={tenant}")
    assert answer.status == 200, answer.raw
    return {blob["sha256"]: blob for blob in answer.body["items"]}


def files(cluster: Cluster, node: Node) -> dict[str, Path]:
    """Returns the paths of a node's complete blob files, keyed by SHA-256."""
    return {path.name[:64]: path for path in (cluster.data[node.name] / "blobs").glob("*-*")}


def wait_copied(cluster: Cluster, *blobs: Blob, timeout_s: float = 30.0) -> None:
    """Waits until the leader reports that every running node has a copy of the blobs."""

    def is_copied() -> bool:
        shown, names = listed(cluster.leader()), {node.name for node in cluster.alive}
        return all(names <= {copy["node_id"] for copy in shown[blob.sha256]["copies"]} for blob in blobs)

    until(is_copied, "every node has the blobs", timeout_s)


def replace(cluster: Cluster, node: Node, timeout_s: float = 60.0) -> None:
    """Wipes a node's disk, replaces the member with the empty node, and waits until it is a voter."""
    node.kill()
    cluster.wipe(node)
    node.start()
    other = next(one for one in cluster.alive if one is not node)

    def is_replacing() -> bool:
        return other.call("POST", "/cluster/members", {"node_id": node.name, "replace": node.name, "wait_ms": 0}, 30).status < 300

    def votes() -> bool:
        shown = other.call("GET", "/cluster/nodes").body["nodes"]
        return any(one["node_id"] == node.name and one["state"] == "active" for one in shown)

    until(is_replacing, "the leader accepts the replacement")
    until(votes, f"{node.name} votes", timeout_s)
    cluster.wait_ready(node)


def forget_the_past(node: Node) -> None:
    """Sets the retention of finished tasks and of old key values to one second."""
    # A lower `tasks_bytes_max` ends a new leader's wait of 30 seconds before its first deletion.
    answer = node.call("PUT", "/settings", {"retention": {"tasks_ms": 1_000, "events_ms": 1_000, "tasks_bytes_max": 1 << 30}})
    assert answer.status in (200, 201), answer.raw


def skip_hours(node: Node, hours: float) -> None:
    assert node.call("POST", "/cluster/skip-time", {"skip_ms": int(hours * 3_600_000)}).status == 200


def mirror(ctx: Context, data: dict[str, Any]) -> dict[str, Any]:
    """Reverses a string and a blob, each in its own step. The first attempt fails after saving a checkpoint."""
    text = ctx.step("text", lambda: data["text"][::-1])
    blob = ctx.step("blob", lambda: ctx.upload_blob(ctx.read_blob(data["blob"])[::-1]))
    ctx.save_checkpoint({"blob": blob}).wait()
    if ctx.attempt == 1:
        raise OSError("again")
    return {"text": text, "blob": blob, "saved": ctx.checkpoint}
