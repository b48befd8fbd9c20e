"""Sends each field of a task through every path that creates tasks. The field must be stored, or refused by name."""

from collections.abc import Callable
from typing import Any
from uuid import uuid4

import msgspec
import pytest

from taskquorum import Task
from taskquorum.common.protocol import STEPS_LABEL
from taskquorum_server._native import ROUND_MS_MIN
from taskquorum_server.features.tasks.schema import TaskSubmit
from tests.support.by_hand import HandAgent
from tests.support.cluster import Cluster, Node
from tests.support.waiting import until

Json = dict[str, Any]
AGENT_LABELS = {"zone": "a", STEPS_LABEL: "true"}
TRACE = {"traceparent": f"00-{'1' * 32}-{'2' * 16}-01", "tracestate": "vendor=1"}
# `parent_task_id` is left out, because a submit accepts only null for it.
FIELDS = [name for name in TaskSubmit.__struct_fields__ if name != "parent_task_id"]


def unique() -> str:
    return f"n{uuid4().hex[:12]}"


def samples(completed_id: str) -> Json:
    """Returns a value other than the default for each field. The task must still be able to run, so that it can be forked."""
    return {
        "task_type": unique(),
        "id": str(uuid4()),
        "name": "sample",
        "task_data": {"page": 7},
        "priority": 4,
        "requirements": {"capabilities": {"gpu": {"min": 0.5, "weight": 2}}, "resources": {"slots": 2}, "labels": AGENT_LABELS},
        "dependencies": [completed_id],
        "on_dependency_failure": "run",
        "optional": True,
        "not_before": "2020-01-01T00:00:00.000001Z",
        "deadline": "2101-01-01T00:00:00.000001Z",
        "timeouts": {"queue_ms": 700_000, "run_ms": 800_000, "total_ms": 900_000},
        "retry": {"max_attempts": 7, "backoff_ms": 5, "factor": 3, "max_backoff_ms": 50, "non_retryable": ["bad"]},
        "idempotent": True,
        "preemptible": True,
        "size_hint": 12,
        "expected_ms": 3_400,
        "cost_estimate": {"tokens": 5},
        "budget": "desk",
        "quotas": ["provider"],
        "concurrency": {"key": unique(), "max": 2},
        "rate_limit": {"key": unique(), "per_minute": 600},
        "gang": {"id": unique(), "size": 1},
        "reads": [unique()],
        "writes": [unique()],
        "conflict_policy": {"prefer": "newest", "loser": "cancel"},
        "hold_while_waiting": False,
        "protect_claims": False,
        "consumes": ["source"],
        "produces": ["report"],
        "negotiate": {"about": "deadline", "round_ms": ROUND_MS_MIN, "otherwise": "queue"},
        "decompose": {"strategy": "planner"},
        "tenant": "acme",
        "labels": {"team": "search"},
        "idempotency_key": unique(),
        "max_cost": {"tokens": 90},
        "session": unique(),
        "when_busy": "reject",
        "session_title": "Refund",
        "resume_over_budget": True,
        "reuse": unique(),
    }


class RefusedError(Exception):
    def __init__(self, problem: Json) -> None:
        super().__init__(problem)
        self.problem = problem


def send(node: Node, method: str, path: str, body: Any = None) -> Any:
    response = node.call(method, path, body)
    if response.status >= 400:
        raise RefusedError(response.body)
    return response.body


def stored(node: Node, task_id: str) -> Json:
    return send(node, "GET", f"/tasks/distributed/{task_id}?include=children")


def register(node: Node, task_type: str) -> HandAgent:
    return HandAgent(node, unique(), [task_type], 2, capabilities={"gpu": 1}, labels=AGENT_LABELS)


def start(node: Node, task_type: str, agent: HandAgent | None = None) -> Callable[..., Any]:
    """Takes the task of this type, and returns a function that sends a request of its attempt."""
    agent = agent or register(node, task_type)
    [assignment] = agent.take()
    attempt = {"agent_id": agent.name, "epoch": assignment["epoch"]}
    return lambda action, **body: send(node, "POST", f"/tasks/{assignment['task_id']}/{action}", attempt | body)


# Each path creates the task and returns its id. `parent` has the fields of the graph or parent task.


def single(node: Node, task: Json) -> str:
    return send(node, "POST", "/tasks/distributed", task)["id"]


def array(node: Node, task: Json) -> str:
    item = send(node, "POST", "/tasks/distributed", [{"task_type": "other"}, task])["items"][1]
    if "error" in item:
        raise RefusedError(item["error"])
    return item["id"]


def graph(node: Node, task: Json, **parent: Any) -> str:
    return send(node, "POST", "/tasks/distributed", {"tasks": [task], "consumes": ["source"], **parent})["tasks"][0]["id"]


def decompose(node: Node, task: Json) -> str:
    return single(node, {"decompose": {"strategy": "planner"}} | task)


def stored_template(node: Node, **body: Any) -> Json:
    """Stores a graph as a template, and returns the `decompose` field that uses it."""
    send(node, "PUT", f"/templates/{(name := unique())}", {"graph": body})
    return {"strategy": "template", "args": {"template": name}}


def template(node: Node, task: Json, **parent: Any) -> str:
    register(node, task["task_type"])  # A generated graph is refused unless an agent can run its tasks.
    body = {"task_type": "whole", "decompose": stored_template(node, tasks=[task], consumes=["source"]), **parent}
    return send(node, "POST", "/tasks/distributed", body)["tasks"][0]["id"]


def expand(node: Node, task: Json, **parent: Any) -> str:
    single(node, {"task_type": (task_type := unique()), **parent})
    return start(node, task_type)("expand", tasks=[task], consumes=["source"])["tasks"][0]["id"]


def planned(node: Node, task: Json, **parent: Any) -> str:
    register(node, task["task_type"])
    strategy = {"strategy": "planner", "args": {"planner": {"task_type": (task_type := unique())}}}
    parent_id = single(node, {"task_type": "whole", "decompose": strategy, **parent})
    start(node, task_type)("complete", result={"tasks": [task], "consumes": ["source"]})
    return stored(node, parent_id)["children"][1]["id"]


def awaited(node: Node, task: Json, **parent: Any) -> str:
    parent_id = single(node, {"task_type": (task_type := unique()), **parent})
    start(node, task_type)("steps/call", calls=[{"name": "child", "task": task}])
    return stored(node, parent_id)["children"][0]["id"]


def schedule(node: Node, task: Json) -> str:
    send(node, "PUT", path := f"/schedules/{unique()}", {"every_ms": 100, "task": task})
    try:
        return until(lambda: send(node, "GET", path)["last_task_id"], "the schedule has submitted a task")
    finally:
        send(node, "DELETE", path)


def fork(node: Node, task: Json) -> str:
    task_id = single(node, task)
    attempt = start(node, task["task_type"])
    attempt("steps", steps=[{"name": "first", "result": 1}])
    attempt("complete")
    return send(node, "POST", f"/tasks/{task_id}/fork", {"from_step": 1})["id"]


NOT_IN_GRAPH = {"decompose", "tenant", "idempotency_key", "session", "when_busy", "session_title"}
REFUSED: dict[Callable[..., str], set[str]] = {
    single: {"when_busy", "session_title"},  # Both are rejected without `session`.
    array: {"when_busy", "session_title"},
    graph: NOT_IN_GRAPH,
    decompose: {
        "requirements", "not_before", "timeouts", "retry", "idempotent", "preemptible", "quotas", "concurrency", "rate_limit",
        "gang", "reads", "writes", "conflict_policy", "hold_while_waiting", "protect_claims", "negotiate",
        "session", "when_busy", "session_title",
        "resume_over_budget", "reuse",
    },
    template: NOT_IN_GRAPH,
    expand: NOT_IN_GRAPH,
    planned: NOT_IN_GRAPH,
    awaited: NOT_IN_GRAPH | {"id", "dependencies"},
    schedule: {
        "id", "idempotency_key", "not_before", "deadline", "dependencies", "tenant", "session", "when_busy", "session_title",
    },
    fork: {"when_busy", "session_title"},
}  # fmt: skip
"""The fields that each path refuses. It must apply all others."""
NOT_FORKED = {"id", "idempotency_key", "gang", "session"}


@pytest.fixture(scope="module")
def node(shared: Cluster) -> Node:
    node = shared.leader()
    send(node, "PUT", "/budgets/desk", {"limits": {"tokens": 1_000_000}})
    send(node, "PUT", "/quotas/provider", {"concurrency": 100})
    return node


@pytest.fixture(scope="module")
def completed_id(node: Node) -> str:
    return single(node, {"tasks": []})


def test_every_field_has_a_sample() -> None:
    values = samples(str(uuid4()))
    assert set(values) == set(FIELDS)
    task, defaults = msgspec.json.decode(msgspec.json.encode(values), type=TaskSubmit), TaskSubmit("")
    assert [name for name in values if getattr(task, name) == getattr(defaults, name)] == []


CASES = [(path, field) for path in REFUSED for field in FIELDS]
CASES.remove((fork, "decompose"))  # The parent of a graph has no steps to fork from.


@pytest.mark.parametrize(("path", "field"), CASES)
def test_a_field_is_applied_or_refused(node: Node, completed_id: str, path: Callable[..., str], field: str) -> None:
    value = samples(completed_id)[field]
    task = {"task_type": unique(), field: value}
    if field in REFUSED[path]:
        with pytest.raises(RefusedError) as refused:
            path(node, task)
        assert refused.value.problem["field"].endswith(f"/{field}") and field in refused.value.problem["detail"]
        return
    shown = stored(node, path(node, task))
    is_kept = path is not fork or field not in NOT_FORKED
    if field == "idempotency_key":
        assert ((single if path is fork else path)(node, task) == shown["id"]) == is_kept
    elif field == "decompose":
        assert [child["task_type"] for child in shown["children"]] == ["plan"]
    elif (path, field) == (decompose, "dependencies"):
        assert shown["children"][0][field] == value
    elif is_kept:
        assert shown.get(field) == value
    else:
        assert shown.get(field) != value


@pytest.mark.parametrize("path", REFUSED)
def test_default_values_are_accepted(node: Node, path: Callable[..., str]) -> None:
    task = msgspec.json.decode(msgspec.json.encode(TaskSubmit(unique())))
    if path is schedule:
        del task["dependencies"]  # A schedule refuses this field even if it is empty.
    assert stored(node, path(node, task))["task_type"] == task["task_type"]


@pytest.mark.parametrize(("policy", "status"), [("run", "completed"), ("skip", "skipped"), ("fail", "failed")])
def test_a_decomposed_task_follows_its_policy_for_failed_dependencies(node: Node, policy: str, status: str) -> None:
    failing, first, second = unique(), unique(), unique()
    agents = {task_type: register(node, task_type) for task_type in (first, second)}
    strategy = stored_template(node, tasks=[{"task_type": first, "name": "a"}, {"task_type": second, "dependencies": ["a"]}])
    after = {"dependencies": [single(node, {"task_type": failing})], "on_dependency_failure": policy}
    task_id = single(node, {"task_type": "whole", "decompose": strategy, **after})
    start(node, failing)("fail", error={"code": "broken", "message": "", "retryable": False})
    if policy == "run":
        for task_type, agent in agents.items():
            start(node, task_type, agent)("complete")
    shown = stored(node, task_id)
    assert shown["children"][0]["status"] == status
    assert (shown["status"] == "completed") == (policy == "run")


@pytest.mark.parametrize("path", [graph, template, planned])
@pytest.mark.parametrize("own", [{}, {"team": "own", "page": "7"}])
def test_a_task_has_the_labels_of_its_graph_and_its_own(node: Node, path: Callable[..., str], own: Json) -> None:
    labels = {"team": "search", "release": "2", **TRACE}
    assert stored(node, path(node, {"task_type": unique(), "labels": own}, labels=labels))["labels"] == labels | own


def test_a_task_in_another_trace_does_not_get_the_tracestate_of_its_graph(node: Node) -> None:
    own = {"traceparent": f"00-{'3' * 32}-{'4' * 16}-01"}
    assert stored(node, graph(node, {"task_type": unique(), "labels": own}, labels=TRACE))["labels"] == own


def test_a_decomposed_task_keeps_the_name_and_labels_of_its_template(node: Node) -> None:
    register(node, task_type := unique())
    strategy = stored_template(node, tasks=[{"task_type": task_type}], name="weekly", labels={"team": "search", "week": "1"})
    shown = stored(node, single(node, {"task_type": "whole", "decompose": strategy, "labels": {"week": "12"}}))
    assert shown["name"] == "weekly"
    assert shown["labels"] == shown["children"][0]["labels"] == {"team": "search", "week": "12"}


@pytest.mark.parametrize("path", [graph, template, expand, planned, awaited])
def test_only_a_task_without_a_priority_inherits_one(node: Node, path: Callable[..., str]) -> None:
    tasks = Task(unique()), Task(unique(), priority=0)
    assert [stored(node, path(node, task.to_wire(), priority=8))["priority"] for task in tasks] == [8, 0]


@pytest.mark.parametrize(
    ("retry", "maximum_ms"),
    [
        ({"backoff_ms": 600_000}, 600_000),
        ({"backoff_ms": 5}, 60_000),
        ({"backoff_ms": 600_000, "max_backoff_ms": 60_000}, 60_000),
    ],
)
def test_the_default_maximum_does_not_shorten_a_backoff(node: Node, retry: Json, maximum_ms: int) -> None:
    assert stored(node, single(node, {"task_type": unique(), "retry": retry}))["retry"]["max_backoff_ms"] == maximum_ms


@pytest.mark.parametrize("field", ["quotas", "budget", "dependencies", "id"])
def test_a_plan_that_the_state_machine_refuses_is_planned_again(node: Node, completed_id: str, field: str) -> None:
    wrong = {"quotas": ["unknown"], "budget": "unknown", "dependencies": [str(uuid4())], "id": completed_id}
    agent = register(node, task_type := unique())
    planner = {"task_type": task_type, "retry": {"backoff_ms": 1}}
    parent_id = single(node, {"task_type": "whole", "decompose": {"strategy": "planner", "args": {"planner": planner}}})
    with pytest.raises(RefusedError):
        start(node, task_type, agent)("complete", result={"tasks": [{"task_type": task_type, field: wrong[field]}]})
    error = stored(node, parent_id)["children"][0]["error"]
    assert error["code"] == "plan_refused" and error["message"].startswith(f"/result/tasks/0/{field}")
    start(node, task_type, agent)("complete", result={"tasks": []})
    assert stored(node, parent_id)["status"] == "completed"


@pytest.mark.parametrize("path", [expand, planned, awaited])
def test_a_child_with_its_own_labels_continues_the_trace(node: Node, path: Callable[..., str]) -> None:
    task = {"task_type": unique(), "labels": {"page": "7"}}
    assert stored(node, path(node, task, labels=TRACE))["labels"] == TRACE | {"page": "7"}
