"""What tests and benches ask nodes about blobs, and a function that an isolated process can import."""

from pathlib import Path
from typing import Any

from taskquorum import Blob, Context
from testkit.cluster import Cluster, Node, until


def listed(node: Node, tenant: str = "default") -> dict[str, dict[str, Any]]:
    """A tenant's first thousand blobs, by SHA-256."""
    answer = node.call("GET", f"/blobs?limit=1000&tenant={tenant}")
    assert answer.status == 200, answer.raw
    return {blob["sha256"]: blob for blob in answer.body["items"]}


def files(cluster: Cluster, node: Node) -> dict[str, Path]:
    """The node's whole files, by SHA-256."""
    return {path.name[:64]: path for path in (cluster.data[node.name] / "blobs").glob("*-*")}


def wait_copied(cluster: Cluster, *blobs: Blob, timeout_s: float = 30.0) -> None:
    """Until the log says that each living node has them."""

    def is_copied() -> bool:
        shown, names = listed(cluster.leader()), {node.name for node in cluster.alive}
        return all(names <= {copy["node_id"] for copy in shown[blob.sha256]["copies"]} for blob in blobs)

    until(is_copied, "every node has the blobs", timeout_s)


def replace(cluster: Cluster, node: Node, timeout_s: float = 60.0) -> None:
    """The node loses its disk, and an empty directory takes its place; returns when that votes."""
    node.kill()
    cluster.wipe(node)
    node.start()
    other = next(one for one in cluster.alive if one is not node)

    def is_replacing() -> bool:
        return other.call("POST", "/cluster/members", {"node_id": node.name, "replace": node.name, "wait_ms": 0}, 30).status < 300

    def votes() -> bool:
        shown = other.call("GET", "/cluster/nodes").body["nodes"]
        return any(one["node_id"] == node.name and one["state"] == "active" for one in shown)

    until(is_replacing, "the leader does not hear the old directory any more")
    until(votes, f"{node.name} votes", timeout_s)
    cluster.wait_ready(node)


def forget_the_past(node: Node) -> None:
    """Retention deletes ended tasks and past values of keys from now on, a second after they were written."""
    answer = node.call("PUT", "/settings", {"retention": {"tasks_ms": 1_000, "events_ms": 1_000}})
    assert answer.status in (200, 201), answer.raw


def skip_hours(node: Node, hours: float) -> None:
    assert node.call("POST", "/cluster/skip-time", {"skip_ms": int(hours * 3_600_000)}).status == 200


def mirror(ctx: Context, data: dict[str, Any]) -> dict[str, Any]:
    """Reverses a text and a blob, each through a step."""
    text = ctx.step("text", lambda: data["text"][::-1])
    blob = ctx.step("blob", lambda: ctx.upload_blob(ctx.read_blob(data["blob"])[::-1]))
    ctx.save_checkpoint({"blob": blob}).wait()
    if ctx.attempt == 1:
        raise OSError("again")
    return {"text": text, "blob": blob, "saved": ctx.checkpoint}
