"""Checks that each node's own state has certain tasks as completed. A node that does not respond is not counted as a loss."""

import time
from collections.abc import Collection, Sequence
from dataclasses import dataclass

from tests.support.cluster import Node

PATIENCE_S = 60.0
"""How long to retry a node that lags behind or does not respond."""
PAGE_TASKS = 1_000


@dataclass(frozen=True)
class Agreement:
    tasks: int
    nodes: int
    lacking: dict[str, int]
    """For each node that lacks some of the tasks, their number."""
    silent: list[str]

    @property
    def is_unanimous(self) -> bool:
        return not self.lacking and not self.silent

    def __str__(self) -> str:
        agreeing = self.nodes - len(self.lacking) - len(self.silent)
        text = f"{agreeing} of {self.nodes} nodes have all {self.tasks:,} tasks as completed"
        if self.lacking:
            text += f", {len(self.lacking)} lack up to {max(self.lacking.values()):,}"
        return text + (f", and {len(self.silent)} did not respond" if self.silent else "")


def task_ids(node: Node, query: str) -> set[str] | None:
    """Returns the ids of the tasks in the node's own state that match the query, or None if it does not respond."""
    found: set[str] = set()
    cursor = ""
    while True:
        path = f"/tasks/distributed?consistency=local&brief=true&limit={PAGE_TASKS}&{query}{cursor}"
        answer = node.try_call("GET", path, timeout_s=10)
        if answer is None or answer.status in (429, 503):
            return None
        page = answer.body
        if answer.status != 200:
            raise RuntimeError(f"{node.name} has refused to list its tasks: {page}")
        found.update(task["id"] for task in page["items"])
        if not page["next_cursor"]:
            return found
        cursor = f"&cursor={page['next_cursor']}"


def compare(nodes: Sequence[Node], expected: Collection[str], patience_s: float = PATIENCE_S) -> Agreement:
    wanted = set(expected)
    missing: dict[Node, set[str] | None] = dict.fromkeys(nodes)
    deadline = None
    while missing and (deadline is None or time.monotonic() < deadline):
        for node in list(missing):
            completed = task_ids(node, "status=completed")
            if completed is not None and wanted <= completed:
                del missing[node]
            elif completed is not None:
                missing[node] = wanted - completed
        deadline = deadline or time.monotonic() + patience_s
        time.sleep(0.2 if missing else 0)
    lacking = {node.name: len(tasks) for node, tasks in missing.items() if tasks is not None}
    return Agreement(len(wanted), len(nodes), lacking, [node.name for node, tasks in missing.items() if tasks is None])
