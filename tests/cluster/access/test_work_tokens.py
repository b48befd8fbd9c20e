"""Tests on three real nodes that a `work` token cannot act for other agents or on other task types."""

import asyncio
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

import pytest

from taskquorum import Agent, Client, Task
from taskquorum.errors import ForbiddenError, InvalidError
from taskquorum_server.routes import ROUTES
from tests.support.cluster import Answer, Cluster
from tests.support.fleet import agent_in_thread
from tests.support.waiting import until

ADMIN = "0123456789abcdef" * 4


@pytest.fixture(scope="module")
def guarded() -> Iterator[Cluster]:
    cluster = Cluster(3)
    for node in cluster.nodes.values():
        node.environment, node.token = {"TASKQUORUM_ADMIN_TOKEN": ADMIN, "TASKQUORUM_SMALL": "1"}, ADMIN
    with cluster:
        yield cluster


class Caller:
    """Sends requests with a new token. They go to a follower, which may not have applied the newest changes yet."""

    def __init__(self, cluster: Cluster, *scopes: str, tenant: str = "default", **limits: Any) -> None:
        self._node = cluster.follower()
        with Client(cluster.leader().url, token=ADMIN) as admin:
            self.created = admin.create_token(scopes, tenant=tenant, **limits)
        self.token = self.created["token"]

    def __call__(self, method: str, path: str, body: object = None, **headers: str) -> Answer:
        return self._node.call(method, path, body, Authorization=f"Bearer {self.token}", **headers)


class Attempt(NamedTuple):
    owner: Caller
    task_type: str
    task_id: str
    agent_id: str
    agent_epoch: int


def unique(prefix: str) -> str:
    return f"{prefix}-{uuid.uuid4().hex[:8]}"


def running_attempt(cluster: Cluster) -> Attempt:
    """Submits a task of a new type and starts its first attempt on a new agent that has its own token."""
    owner, task_type, agent_id = Caller(cluster, "work"), unique("type"), unique("agent")
    epoch = owner("POST", "/agents", {"id": agent_id, "task_types": [task_type]}).body["agent_epoch"]
    task_id = cluster.leader().call("POST", "/tasks/distributed", {"task_type": task_type, "task_data": "private"}).body["id"]
    poll = {"agent_epoch": epoch, "wait_ms": 5_000}
    until(lambda: owner("POST", f"/agents/{agent_id}/poll", poll).body["assignments"], "the agent gets the task")
    assert owner("POST", f"/tasks/{task_id}/start", {"agent_id": agent_id, "epoch": 1}).status == 200
    return Attempt(owner, task_type, task_id, agent_id, epoch)


def attempt_requests(task_id: str, agent_id: str) -> dict[str, tuple[str, Any]]:
    """Returns a valid path and body for each route that modifies an attempt, by route name."""
    child = {"task_type": "child"}
    bodies = {
        "start_task": {},
        "report_progress": {"message": "forged"},
        "record_steps": {"steps": [{"name": "forged", "result": 1}]},
        "begin_step": {"name": "forged"},
        "call_tasks": {"calls": [{"name": "forged", "task": child}]},
        "call_graph": {"call": {"name": "forged", "graph": {"tasks": [child]}}},
        "call_map": {"call": {"name": "forged", "map": {"size": 1, "first": 0, "marks": "A" * 22 + "==", "tasks": [child]}}},
        "forget_steps": {},
        "expand_task": {"tasks": [child]},
        "reserve_budget": {"cost": {"tokens": 1}},
        "await_steps": {},
        "suspend_task": {"prompt": "forged"},
        "fail_task": {"error": {"code": "forged"}},
        "complete_task": {"result": "forged"},
    }
    routes = {route.name: route for route in ROUTES if route.subject == "task" and route.permission.scopes == ("work",)}
    assert routes.keys() == bodies.keys()
    holder = {"agent_id": agent_id, "epoch": 1}
    requests = {name: (path_of(route.path, task_id), bodies[name] | holder) for name, route in routes.items()}
    return requests | {"run_transaction": ("/txn", {"then": [{"complete": {"id": task_id, **holder}}]})}


def path_of(pattern: str, object_id: str) -> str:
    return pattern.removeprefix("/api/v1").replace("{id}", object_id).replace("{name}", "n")


@pytest.mark.parametrize("tenant", ["default", "*"])
@pytest.mark.slow_cases
def test_a_work_token_cannot_act_for_the_agent_of_another_token(guarded: Cluster, tenant: str) -> None:
    attempt, other = running_attempt(guarded), Caller(guarded, "work", "submit", tenant=tenant)
    before = attempt.owner("GET", f"/tasks/distributed/{attempt.task_id}").body
    for route in ROUTES:
        if route.subject == "agent" and "work" in route.permission.scopes:
            refused = other(route.method, path_of(route.path, attempt.agent_id), {} if route.body else None)
            assert (refused.status, refused.body["code"]) == (404, "unknown_agent"), route.name
    for name, (path, body) in attempt_requests(attempt.task_id, attempt.agent_id).items():
        refused = other("POST", path, body)
        assert (refused.status, refused.body["code"]) == (404, "unknown_agent"), (name, refused.body)
    own_id = other("POST", "/agents", {"task_types": ["unused"]}).body["agent_id"]
    for name, (path, body) in attempt_requests(attempt.task_id, own_id).items():
        assert other("POST", path, body).status == 409, name
    assert other("POST", "/agents", {"id": attempt.agent_id}).status == 429
    assert other("POST", "/agents", {"id": attempt.agent_id, "process": "a" * 32}).body["code"] == "agent_id_in_use"
    assert attempt.owner("GET", f"/tasks/distributed/{attempt.task_id}").body == before
    assert attempt.owner("GET", f"/agents/{attempt.agent_id}").body["status"] in ("up", "suspect")


def test_tokens_can_be_rotated_and_operators_can_still_drain(guarded: Cluster) -> None:
    attempt = running_attempt(guarded)
    successor = Caller(guarded, "work", fleet=attempt.owner.created["id"])
    assert guarded.leader().call("DELETE", f"/tokens/{attempt.owner.created['id']}").status == 200
    assert successor("POST", *attempt_requests(attempt.task_id, attempt.agent_id)["complete_task"]).status == 200
    assert Caller(guarded, "read", "work")("GET", f"/agents/{attempt.agent_id}").status == 200
    assert Caller(guarded, "operate", "work")("POST", f"/agents/{attempt.agent_id}/drain").status == 200
    assert successor("DELETE", f"/agents/{attempt.agent_id}").status == 200
    unrelated = Caller(guarded, "work")
    epoch = unrelated("POST", "/agents", {"id": attempt.agent_id, "task_types": ["unused"]}).body["agent_epoch"]
    assert unrelated("POST", f"/agents/{attempt.agent_id}/heartbeat", {"agent_epoch": epoch}).status == 200


def test_a_limited_token_cannot_take_read_or_touch_other_task_types(guarded: Cluster) -> None:
    attempt = running_attempt(guarded)
    limited = Caller(guarded, "work", task_types=["paint"], fleet=attempt.owner.created["id"])
    task_id = attempt.task_id
    refused = limited("POST", "/agents", {"task_types": ["paint", attempt.task_type]})
    assert refused.status == 403 and attempt.task_type in refused.body["detail"]
    own = limited("POST", "/agents", {}).body
    agent_path, epoch = f"/agents/{own['agent_id']}", {"agent_epoch": own["agent_epoch"]}
    assert limited("GET", agent_path).body["task_types"] == ["paint"]
    assert limited("POST", f"/agents/{attempt.agent_id}/poll", {"agent_epoch": attempt.agent_epoch}).status == 404
    for route in ROUTES:
        if route.subject == "task" and "work" in route.permission.scopes:
            refused = limited(route.method, path_of(route.path, task_id), {} if route.body else None)
            assert (refused.status, refused.body["code"]) == (403, "wrong_task_type"), route.name
    assert limited("GET", f"/tasks/{task_id}/result", Taskquorum_Input_Of=task_id).status == 403
    assert limited("POST", *attempt_requests(task_id, own["agent_id"])["run_transaction"]).status == 403
    assert limited("POST", "/locks/l/acquire", {"task_id": task_id, "epoch": 1}).status == 403
    assert limited("POST", "/signals/approved", True).status == 403
    for path in ("/tasks/wait", "/tasks/wait-any"):
        assert limited("POST", path, {"ids": [task_id], "wait_ms": 0}).body["unknown"] == [task_id]
    assert limited("POST", f"{agent_path}/heartbeat", {**epoch, "held": [{"task_id": task_id, "epoch": 1}]}).status == 404
    report = limited("POST", f"{agent_path}/report", {**epoch, "bids": [{"task_id": task_id, "round": 1, "p90_ms": 10}]})
    assert report.body["bids"][0]["problem"]["code"] == "wrong_task_type"
    shown = guarded.leader().call("GET", f"/tokens/{limited.created['id']}").body
    assert (shown["scopes"], shown["task_types"]) == (["work"], ["paint"])
    for scopes in (["submit"], ["work", "admin"]):
        with pytest.raises(InvalidError, match="task_types must have the scope work and must not have admin"):
            Caller(guarded, *scopes, task_types=["paint"])


def test_agents_with_limited_tokens_call_children_and_get_large_inputs_of_other_types(guarded: Cluster) -> None:
    """One token is shared by two agents. The results are too large for the assignment, so the agent downloads them."""
    writers, editors = Caller(guarded, "work", task_types=["write"]), Caller(guarded, "work", task_types=["edit"])
    first, second = (Agent(guarded.servers, token=writers.token) for _ in range(2))
    editor = Agent(guarded.servers, token=editors.token)
    for agent in (first, second):
        agent.add("write", lambda ctx, data: "x" * data)

    @editor.task("edit")
    async def edit(ctx: Any, data: None) -> int:
        return sum(map(len, ctx.inputs.values())) + len(await ctx.call(Task("write", 5)))

    with agent_in_thread(first), agent_in_thread(second), agent_in_thread(editor), Client(guarded.servers, token=ADMIN) as client:
        drafts = [client.submit(Task("write", 700_000)).id for _ in range(2)]
        assert client.wait(client.submit(Task("edit", dependencies=drafts)).id, timeout_s=60).result == 1_400_005
    greedy = Agent(guarded.servers, token=editors.token)
    greedy.add("write", lambda ctx, data: None)
    with pytest.raises(ForbiddenError, match="limited to the task types 'edit'"):
        asyncio.run(asyncio.wait_for(greedy.serve(), 30))


def test_work_tokens_of_one_tenant_share_keys_and_locks_and_read_tasks_by_id(guarded: Cluster) -> None:
    attempt, other = running_attempt(guarded), Caller(guarded, "work")
    attempt.owner("PUT", "/state/shared", {"value": 1})
    grant = attempt.owner("POST", "/locks/shared/acquire", {"task_id": attempt.task_id, "epoch": 1}).body
    assert other("GET", "/state/shared").body["value"] == 1
    assert other("POST", "/locks/shared/release", {"token": grant["token"]}).status == 200
    assert other("GET", f"/tasks/distributed/{attempt.task_id}").body["task_data"] == "private"


def test_bulk_calls_show_ids_only_to_tokens_that_may_list(guarded: Cluster) -> None:
    submitter, task_type = Caller(guarded, "submit"), unique("type")
    task_id = submitter("POST", "/tasks/distributed", {"task_type": task_type, "task_data": "x" * 20_000}).body["id"]
    bulk = {"action": "cancel", "filter": {"task_type": task_type}}
    assert Caller(guarded, "submit", "read")("POST", "/tasks/bulk", bulk | {"dry_run": True}).body["items"][0]["id"] == task_id
    for dry_run in (True, False):
        counts = submitter("POST", "/tasks/bulk", bulk | {"dry_run": dry_run}).body
        assert (counts["matched"], counts["done"], counts["items"]) == (1, int(not dry_run), [])


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/state/any", {"value": 1}),
        ("/budgets/any", {"limits": {"tokens": 1}}),
        ("/quotas/any", {"concurrency": 1}),
        ("/tenants/any", {"weight": 2}),
    ],
)
def test_if_match_any_needs_an_existing_object_and_survives_other_writers(guarded: Cluster, path: str, body: Any) -> None:
    node = guarded.follower()
    assert node.call("PUT", path, body, If_Match="*").status == 412
    assert node.call("PUT", path, body).status in (200, 201)
    with ThreadPoolExecutor(4) as pool:
        assert list(pool.map(lambda _: node.call("PUT", path, body, If_Match="*").status, range(8))) == [200] * 8
    assert [node.call("DELETE", path, If_Match="*").status, node.call("GET", path).status] == [200, 404]


def test_a_token_for_some_task_types_reads_a_session_only_during_their_turns(guarded: Cluster) -> None:
    name, own_type = unique("session"), unique("type")
    limited, stranger = Caller(guarded, "work", task_types=[own_type]), Caller(guarded, "read", tenant="other")
    paths = [f"/sessions/{name}", f"/sessions/{name}/items"]
    for task_type, status in ((own_type, 200), ("other", 403)):
        turn = guarded.leader().call("POST", "/tasks/distributed", {"task_type": task_type, "session": name}).body["id"]
        assert [limited("GET", path).status for path in paths] == [status] * 2
        guarded.leader().call("POST", f"/tasks/{turn}/cancel", {})
        assert [limited("GET", path).status for path in paths] == [403] * 2
    assert [stranger("GET", path).status for path in (*paths, f"{paths[0]}?tenant=default")] == [404, 404, 403]
    assert Caller(guarded, "submit")("DELETE", paths[0]).status == 403
