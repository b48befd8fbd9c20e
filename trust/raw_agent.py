"""An agent by raw HTTP that does only what it is told, also what no honest agent would."""

import itertools
from collections.abc import Sequence
from typing import Any

from testkit.cluster import Answer, Node, until

# A time and no number of tries: refusals come at once, and any number of them fits into one election.
ANSWER_S = 20.0

Attempt = tuple[str, int]


class RawAgent:
    """Registered under `name`; speaks to `nodes` in turn when one does not answer."""

    def __init__(self, nodes: Sequence[Node], name: str, task_type: str, slots: int = 8) -> None:
        self.name = name
        self.held: set[Attempt] = set()
        self.agent_epoch = 0
        self._nodes = itertools.cycle(nodes)
        self._node = next(self._nodes)
        self._registration = {"id": name, "task_types": [task_type], "resources": {"slots": slots}}
        self._poll_seq = 0

    def ask(self, method: str, path: str, body: object = None) -> Answer:
        """Asks one node after the other until one answers other than 503. Raises TimeoutError."""

        def answered() -> Answer | None:
            answer = self._node.try_call(method, path, body, timeout_s=3.0)
            if answer is not None and answer.status not in (429, 503):
                return answer
            self._node = next(self._nodes)
            return None

        return until(answered, f"a node answers {self.name}'s {method} {path}", ANSWER_S)

    def register(self) -> None:
        answer = self.ask("POST", "/agents", self._registration)
        assert answer.status in (200, 201), answer.raw
        self.agent_epoch = answer.body["agent_epoch"]

    def poll(self, wait_ms: int = 500, results: Sequence[dict[str, Any]] = ()) -> dict[str, Any]:
        """Beats, and takes what it is given into `held`; the answer."""
        self._poll_seq += 1
        held = [{"task_id": task_id, "epoch": epoch} for task_id, epoch in sorted(self.held)]
        body = {"agent_epoch": self.agent_epoch, "poll_seq": self._poll_seq, "held": held, "wait_ms": wait_ms}
        answer = self.ask("POST", f"/agents/{self.name}/poll", {**body, "results": list(results)})
        if answer.status in (404, 409):
            return {"assignments": [], "commands": [], "results": [], "gone": answer.body["code"]}
        assert answer.status == 200, answer.raw
        for command in answer.body["commands"]:
            self.held.discard((command.get("task_id"), command.get("epoch")))
        self.held |= {(item["task_id"], item["epoch"]) for item in answer.body["assignments"]}
        shown: dict[str, Any] = answer.body
        return shown

    def complete(self, attempt: Attempt, result: object) -> Answer:
        """Says that it completed this attempt, whether it holds it or not."""
        task_id, epoch = attempt
        self.held.discard(attempt)
        return self.ask("POST", f"/tasks/{task_id}/complete", {"agent_id": self.name, "epoch": epoch, "result": result})
