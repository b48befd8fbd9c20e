"""Tests graphs that grow at run time on three real nodes, including stale attempts and a leader failure during planning."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.cluster import Cluster, Node
from tests.support.waiting import until

pytestmark = pytest.mark.cluster
SHARED_NODES = 3
RACES = 30
"""The number of times that a test writes at the leader and immediately reads from a follower.

The follower has usually not applied the write by then.
"""


class Worker:
    """An agent that the test drives by hand over HTTP."""

    def __init__(self, node: Node, name: str, slots: int = 8) -> None:
        self.name = name
        body = {"id": name, "task_types": [name], "resources": {"slots": slots}}
        self.epoch = node.call("POST", "/agents", body).body["agent_epoch"]
        self.sequence = 0

    def take(self, node: Node) -> dict[str, Any]:
        """Waits for the next assignment, starts the attempt and returns the assignment."""

        def poll() -> list[dict[str, Any]]:
            self.sequence += 1
            body = {"agent_epoch": self.epoch, "poll_seq": self.sequence, "max": 1, "wait_ms": 2000}
            answer = node.try_call("POST", f"/agents/{self.name}/poll", body, 5.0)
            return answer.body["assignments"] if answer is not None and answer.status == 200 else []

        found: dict[str, Any] = until(poll, f"{self.name} is assigned a task")[0]
        assert node.call("POST", f"/tasks/{found['task_id']}/start", self.attempt(found)).status == 200
        return found

    def attempt(self, assignment: dict[str, Any], **more: Any) -> dict[str, Any]:
        return {"agent_id": self.name, "epoch": assignment["epoch"], **more}


def children(node: Node, task: str) -> dict[str, str]:
    """Returns the status of each child task, by name."""
    shown = node.call("GET", f"/tasks/distributed/{task}?include=children").body["children"]
    return {child["name"]: child["status"] for child in shown}


@pytest.mark.slow
def test_a_task_waits_for_the_children_it_added(shared: Cluster) -> None:
    """A task that adds two children waits until both are done and then returns their result. A stale attempt cannot add any."""
    node, leader = shared.follower(), shared.leader()
    worker = Worker(node, "book")
    book = leader.call("POST", "/tasks/distributed", {"task_type": "book", "priority": 4}).body["id"]
    assigned = worker.take(node)
    tasks = [{"name": "one", "task_type": "book"}, {"name": "two", "task_type": "book", "dependencies": ["one"]}]
    stale = leader.call("POST", f"/tasks/{book}/expand", worker.attempt(assigned, tasks=tasks) | {"epoch": 9})
    assert (stale.status, stale.body["holder"]) == (409, {"agent_id": "book", "epoch": assigned["epoch"]})
    once = {"idempotency_key": "chapter"}
    added = leader.call("POST", f"/tasks/{book}/expand", worker.attempt(assigned, tasks=tasks), **once)
    assert added.status == 200, added.raw
    assert node.call("POST", f"/tasks/{book}/expand", worker.attempt(assigned, tasks=tasks), **once).body == added.body
    assert node.call("POST", f"/tasks/{book}/complete", worker.attempt(assigned)).body["status"] == "waiting"
    for name in ("one", "two"):
        child = worker.take(node)
        assert children(node, book)[name] == "running"
        done = node.call("POST", f"/tasks/{child['task_id']}/complete", worker.attempt(child, result=name))
        assert done.status == 200, done.raw
    task = leader.call("GET", f"/tasks/distributed/{book}").body
    assert (task["status"], task["result"]) == ("completed", {"two": "two"})
    assert leader.call("GET", f"/tasks/distributed/{added.body['tasks'][0]['id']}").body["priority"] == 4


def test_a_plan_is_added_once_even_if_the_leader_is_killed(cluster: Cluster) -> None:
    """The leader is killed while the planner runs. The plan is then reported three times, but only one graph is created."""
    node = cluster.follower()
    worker = Worker(node, "think")
    decompose = {"strategy": "planner", "args": {"planner": {"task_type": "think"}}}
    trip = node.call("POST", "/tasks/distributed", {"task_type": "trip", "task_data": {"to": "sea"}, "decompose": decompose})
    assert (trip.status, trip.body["status"]) == (202, "waiting"), trip.raw
    assigned = worker.take(node)
    assert assigned["task_data"]["task_data"] == {"to": "sea"}
    cluster.leader().kill()
    graph = {"tasks": [{"name": "pack", "task_type": "think"}, {"name": "go", "task_type": "think", "dependencies": ["pack"]}]}
    for other in [*cluster.alive, node]:

        def told(other: Node = other) -> bool:
            answer = other.try_call(
                "POST", f"/tasks/{assigned['task_id']}/complete", worker.attempt(assigned, result=graph), 10.0
            )
            return answer is not None and answer.status == 200

        until(told, f"{other.name} accepts the plan")
    assert children(node, trip.body["id"]).keys() == {"plan", "pack", "go"}


def test_a_dry_run_returns_the_plan_and_submits_nothing(shared: Cluster) -> None:
    Worker(shared.leader(), "try", slots=2)
    tasks = [{"name": name, "task_type": "try", "expected_ms": 500} for name in "abc"]
    tasks.append({"name": "rare", "task_type": "try", "requirements": {"capabilities": {"magic": 1}}, "dependencies": ["a"]})
    before = shared.leader().call("GET", "/tasks/distributed?count=true&limit=1").body["count"]
    for node in shared.nodes.values():
        plan = node.call("POST", "/tasks/distributed?dry_run=true", {"tasks": tasks}).body
        assert (plan["critical_path"], plan["slots"], plan["work_ms"], plan["makespan_ms"]) == (["a", "rare"], 2, 2500, 1500)
        assert [warning["field"] for warning in plan["warnings"]] == ["/tasks/3/requirements"]
    assert shared.leader().call("POST", "/tasks/distributed?strict=true", {"tasks": tasks}).status == 422
    assert shared.leader().call("GET", "/tasks/distributed?count=true&limit=1").body["count"] == before


def test_every_node_knows_an_agent_as_soon_as_it_has_registered(shared: Cluster) -> None:
    """Every node warns that no agent can run the tasks. Right after an agent registers at the leader, no node warns any more."""
    leader = shared.leader()
    nodes = [*(node for node in shared.nodes.values() if node is not leader), leader]

    def warnings(task_type: str) -> list[int]:
        graph = {"tasks": [{"task_type": task_type}] * 3}
        answers = [node.call("POST", "/tasks/distributed?dry_run=true", graph) for node in nodes]
        return [len(answer.body["warnings"]) for answer in answers]

    for number in range(RACES):
        assert warnings(f"latecomer-{number}") == [3, 3, 3]
        Worker(leader, f"latecomer-{number}")
        assert warnings(f"latecomer-{number}") == [0, 0, 0]


def test_a_follower_accepts_strict_work_for_an_agent_that_has_just_registered(shared: Cluster) -> None:
    leader, follower = shared.leader(), shared.follower()
    worker = Worker(leader, "parent")
    parent = leader.call("POST", "/tasks/distributed", {"task_type": "parent"}).body["id"]
    assigned = worker.take(follower)
    for number in range(RACES):
        Worker(leader, f"submitted-{number}")
        answer = follower.call("POST", "/tasks/distributed?strict=true", {"task_type": f"submitted-{number}"})
        assert answer.status == 202, answer.raw
        Worker(leader, f"added-{number}")
        children = worker.attempt(assigned, tasks=[{"name": f"child-{number}", "task_type": f"added-{number}"}])
        answer = follower.call("POST", f"/tasks/{parent}/expand?strict=true", children)
        assert answer.status == 200, answer.raw


@pytest.mark.parametrize("form", ["single", "array", "dry_run", "transaction"])
def test_a_follower_uses_the_template_that_has_just_been_stored(shared: Cluster, form: str) -> None:
    leader, follower = shared.leader(), shared.follower()
    Worker(leader, f"report-{form}")
    task = {"task_type": "report", "decompose": {"strategy": "template", "args": {"template": form}}}
    path, body = {
        "single": ("/tasks/distributed", task),
        "array": ("/tasks/distributed", [task]),
        "dry_run": ("/tasks/distributed?dry_run=true", task),
        "transaction": ("/txn", {"then": [{"submit": task}]}),
    }[form]
    for number in range(RACES):
        graph = {"tasks": [{"name": f"version-{number}", "task_type": f"report-{form}"}]}
        assert leader.call("PUT", f"/templates/{form}", {"graph": graph}).status in (200, 201)
        answer = follower.call("POST", path, body)
        assert f'"version-{number}"'.encode() in answer.raw
