"""An agent whose requests the test sends one by one, which gives the test full control over how attempts finish."""

from typing import Any

from tests.support.cluster import Node
from tests.support.waiting import until


def bearer(token: str) -> dict[str, Any]:
    return {"Authorization": f"Bearer {token}"} if token else {}


class HandAgent:
    """An agent that registers when it is created. `declared` adds fields to the registration."""

    def __init__(self, node: Node, name: str, task_types: list[str], slots: int = 1, token: str = "", **declared: Any) -> None:
        self.name = name
        self._node, self._headers = node, bearer(token)
        body = {"id": name, "task_types": task_types, "resources": {"slots": slots}} | declared
        self._epoch = self._post("/agents", body)["agent_epoch"]

    def take(self, most: int = 1) -> list[dict[str, Any]]:
        """Waits until the agent has assignments, and returns up to `most` of them."""
        body = {"agent_epoch": self._epoch, "wait_ms": 1000, "max": most}
        return until(lambda: list(self._post(f"/agents/{self.name}/poll", body)["assignments"]), f"{self.name} has a task", 60)

    def report(self, assignment: dict[str, Any], action: str, **fields: Any) -> Any:
        """Reports on an assignment. `action` is `start`, `complete`, `fail` or `expand`."""
        body = {"agent_id": self.name, "epoch": assignment["epoch"]} | fields
        return self._post(f"/tasks/{assignment['task_id']}/{action}", body)

    def _post(self, path: str, body: dict[str, Any]) -> Any:
        answer = self._node.call("POST", path, body, timeout_s=60, **self._headers)
        assert answer.status < 300, answer.raw
        return answer.body
