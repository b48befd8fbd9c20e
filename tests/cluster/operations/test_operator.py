"""Tests settings, tenant limits, pauses and schedules on three real nodes, including schedules while leaders are killed."""

from datetime import datetime

import pytest

from taskquorum_server.features.schedules import calendars
from taskquorum_server.node.units import wall_us
from taskquorum_server.scheduling.constants import WEIGHTS
from tests.support.cluster import Cluster, Node
from tests.support.waiting import until

pytestmark = pytest.mark.cluster
SHARED_NODES = 3


def submit(node: Node, **fields: object) -> str:
    answer = node.call("POST", "/tasks/distributed", {"task_type": "t", **fields})
    assert answer.status == 202, answer.raw
    return str(answer.body["id"])


def status_of(node: Node, task: str) -> str:
    return str(node.call("GET", f"/tasks/distributed/{task}").body["status"])


def test_settings_are_replicated_and_validated(shared: Cluster) -> None:
    leader, follower = shared.leader(), shared.follower()
    defaults = leader.call("GET", "/settings").body
    assert defaults["revision"] == 0
    assert tuple(defaults["weights"].values()) == WEIGHTS, "the default weights must match the policy's"
    written = follower.call("PUT", "/settings", {"retention": {"tasks_max": 5}})
    assert (written.status, written.body["retention"]["tasks_max"]) == (201, 5)
    assert leader.call("GET", "/settings").body == written.body
    assert leader.call("PUT", "/settings", {}, **{"If-Match": '"1"'}).status == 412
    refused = leader.call("PUT", "/settings", {"weights": {"match": 1}})
    assert (refused.status, refused.body["field"]) == (422, "/weights")
    reset = {"retention": {"tasks_max": None}}
    back = leader.call("PUT", "/settings", reset, **{"If-Match": written.headers["etag"]}).body
    assert back["retention"] == defaults["retention"]


def test_a_tenant_cannot_exceed_its_limit_on_live_tasks(shared: Cluster) -> None:
    node = shared.follower()
    assert node.call("PUT", "/tenants/small", {"max_live": 2, "weight": 2}).status == 201
    first = submit(node, tenant="small")
    submit(node, tenant="small")
    refused = node.call("POST", "/tasks/distributed", {"task_type": "t", "tenant": "small"})
    assert (refused.status, refused.body["code"]) == (429, "tenant_limit")
    assert node.call("POST", f"/tasks/{first}/cancel").status == 200
    submit(node, tenant="small")
    assert [item["id"] for item in node.call("GET", "/tenants").body["items"]] == ["small"]


def test_a_pause_holds_back_matching_tasks_until_it_is_deleted(shared: Cluster) -> None:
    node = shared.leader()
    assert node.call("POST", "/agents", {"id": "a", "resources": {"slots": 100}}).status == 201
    assert node.call("PUT", "/pauses/night", {"task_type": "paused"}).status == 201
    paused, free = submit(node, task_type="paused"), submit(node)
    until(lambda: status_of(node, free) != "ready", "the task that came later is assigned")
    assert status_of(node, paused) == "ready"
    assert node.call("DELETE", "/pauses/night").status == 200
    until(lambda: status_of(node, paused) != "ready", "the paused task is assigned")
    assert node.call("DELETE", "/agents/a").status == 200


@pytest.mark.slow
def test_a_schedule_fires_once_for_each_due_time_while_leaders_are_killed(cluster: Cluster) -> None:
    """The schedule fires every 400 ms, and the leader is killed right after a due time, three times in a row."""
    every_ms = 400
    node = cluster.leader()
    body = {"every_ms": every_ms, "overlap": "queue", "catch_up_ms": 60_000, "task": {"task_type": "tick"}}
    written = node.call("PUT", "/schedules/tick", body)
    assert written.status == 201, written.raw
    first_us = wall_us(datetime.fromisoformat(written.body["next_at"]))

    def shown() -> dict[str, str] | None:
        answer = next((a for n in cluster.alive if (a := n.try_call("GET", "/schedules/tick")) and a.status == 200), None)
        return None if answer is None or answer.body["last_at"] is None else answer.body

    for _ in range(3):
        before = until(shown, "the schedule has fired")["last_at"]
        leader = cluster.leader()
        next_us = wall_us(datetime.fromisoformat(leader.call("GET", "/schedules/tick").body["next_at"]))
        path = f"/tasks/distributed/{calendars.task_id('default', 'tick', next_us)}"
        until(lambda path=path, leader=leader: leader.call("GET", path).status == 200, "the next due time comes")
        leader.kill()
        until(lambda before=before: (s := shown()) is not None and s["last_at"] > before, "the next leader fires the schedule")
        cluster.restart(leader)
    node = cluster.leader()
    assert node.call("DELETE", "/schedules/tick").status == 200
    tasks, cursor = [], ""
    while cursor is not None:
        page = node.call("GET", f"/tasks/distributed?task_type=tick&limit=1000{cursor and '&cursor=' + cursor}").body
        tasks += [item["id"] for item in page["items"]]
        cursor = page["next_cursor"]
    due = [calendars.task_id("default", "tick", first_us + at * every_ms * 1000) for at in range(len(tasks))]
    assert len(tasks) > 3
    assert sorted(tasks) == sorted(due)
