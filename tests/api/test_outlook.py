"""Tests the forecasts for submitted graphs: warnings, rejections in strict mode, and dry runs."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from taskquorum_server.features.tasks.estimates import (
    CHECK_COST_DIVISOR,
    FRESH_S,
    Estimates,
    expected_ms,
)
from taskquorum_server.features.tasks.planning_context import NodeContext
from taskquorum_server.features.tasks.schema import TaskSubmit
from taskquorum_server.node.node import ANY_AGENT

from .fake import Api

NOBODY = {"agents": 0, "at_once": 0, "runs": []}


def soon(seconds: float) -> str:
    return (datetime.now(UTC) + timedelta(seconds=seconds)).isoformat()


def test_a_duration_comes_from_the_submit_then_from_history_then_from_a_default() -> None:
    task = TaskSubmit(task_type="t", size_hint=4)
    assert expected_ms(TaskSubmit(task_type="t", expected_ms=7), [(9_000, 1)] * 3) == (7, "submit")
    assert expected_ms(task, [(9_000, 1)] * 2) == (1_000, "assumed")
    assert expected_ms(task, [(9_000, 0), (3_000, 0), (5_000, 0)]) == (5, "history")
    assert expected_ms(task, [(10_000, 2), (20_000, 4), (40_000, 2)]) == (20, "history")


async def test_a_dry_run_returns_the_plan_and_submits_nothing(api: Api) -> None:
    """Task a (3 s) precedes b (2 s), and c (4 s) is independent. The critical path is 5 s and the total work is 9 s."""
    api.native.kinds["t"] = {"agents": 2, "at_once": 2, "runs": [(2_000_000, 0)] * 3}
    tasks: list[dict[str, Any]] = [
        {"task_type": "t", "name": "a", "expected_ms": 3_000, "cost_estimate": {"tokens": 5}},
        {"task_type": "t", "name": "b", "dependencies": ["a"]},
        {"task_type": "t", "name": "c", "expected_ms": 4_000},
    ]
    answer = await api.call("POST", "/tasks/distributed?dry_run=true", {"tasks": tasks})
    assert answer.status == 200 and api.native.proposed == []
    plan = answer.json
    assert (plan["critical_path"], plan["critical_path_ms"], plan["work_ms"]) == (["a", "b"], 5_000, 9_000)
    assert (plan["slots"], plan["makespan_ms"], plan["cost"], plan["warnings"]) == (2, 5_000, {"tokens": 5}, [])
    assert [(task["source"], task["ends_ms"]) for task in plan["tasks"]] == [
        ("submit", 3_000),
        ("history", 5_000),
        ("submit", 4_000),
    ]
    api.native.kinds["t"]["at_once"] = 1
    api.component(NodeContext).estimates = Estimates(api.native.outlook)
    assert (await api.call("POST", "/tasks/distributed?dry_run=true", {"tasks": tasks})).json["makespan_ms"] == 9_000
    alone = (await api.call("POST", "/tasks/distributed?dry_run=true", tasks[0])).json
    assert (alone["critical_path"], alone["makespan_ms"]) == (["a"], 3_000)


async def test_transfer_time_lengthens_the_critical_path_but_not_the_work(api: Api) -> None:
    """A chain of three 1 s tasks with 50 ms between assignment and start takes 3.15 s. Transfer time is capped at 1 s."""
    kind = api.native.kinds["t"] = {"agents": 1, "at_once": 1, "runs": [], "transfer_us": 50_000}
    names = ["a", "b", "c"]
    tasks = [{"task_type": "t", "name": name, "dependencies": names[:at][-1:]} for at, name in enumerate(names)]
    plan = (await api.call("POST", "/tasks/distributed?dry_run=true", {"tasks": tasks})).json
    assert (plan["critical_path"], plan["critical_path_ms"], plan["work_ms"]) == (names, 3_150, 3_000)
    assert (plan["makespan_ms"], plan["tasks"][0]["transfer_ms"]) == (3_150, 50)
    kind["transfer_us"] = 60_000_000
    api.component(NodeContext).estimates = Estimates(api.native.outlook)
    plan = (await api.call("POST", "/tasks/distributed?dry_run=true", {"tasks": tasks})).json
    assert plan["critical_path_ms"] == 6_000


async def test_a_likely_failure_is_a_warning_or_in_strict_mode_a_rejection(api: Api) -> None:
    api.native.kinds["rare"] = NOBODY
    tasks = [{"task_type": "t"}, {"task_type": "rare"}, {"task_type": "t", "expected_ms": 60_000, "deadline": soon(30)}]
    body = {"tasks": tasks, "deadline": soon(40)}
    expected = [("no_agent", "/tasks/1/requirements"), ("deadline_missed", "/tasks/2/deadline"), ("deadline_missed", "/deadline")]
    answer = await api.call("POST", "/tasks/distributed", body)
    assert answer.status == 202
    assert [(warning["code"], warning["field"]) for warning in answer.json["warnings"]] == expected
    [item] = (await api.call("POST", "/tasks/distributed", [body])).json["items"]
    assert len(item["warnings"]) == 3
    taken = len(api.native.proposed)
    answer = await api.call("POST", "/tasks/distributed?strict=true", body)
    assert (answer.status, answer.json["code"]) == (422, "no_agent")
    assert [(fault["code"], fault["field"]) for fault in answer.json["faults"]] == expected
    assert (await api.call("POST", "/tasks/distributed?strict=true", tasks[1])).json["field"] == "/requirements"
    assert len(api.native.proposed) == taken


async def test_generated_graphs_are_checked_strictly_by_default(api: Api) -> None:
    api.native.kinds["rare"] = NOBODY
    args = {"goal": ["x"], "kinds": [{"task_type": "rare", "produces": ["x"]}]}
    body = {"task_type": "whole", "decompose": {"strategy": "dataflow", "args": args}}
    answer = await api.call("POST", "/tasks/distributed", body)
    assert (answer.status, answer.json["field"]) == (422, "/decompose/graph/tasks/0/requirements")
    answer = await api.call("POST", "/tasks/distributed?strict=false", body)
    assert (answer.status, len(answer.json["warnings"]), len(answer.json["tasks"])) == (202, 1, 1)
    [item] = (await api.call("POST", "/tasks/distributed", [body])).json["items"]
    assert item["error"]["code"] == "no_agent"


@pytest.mark.parametrize("name", ["dry_run", "strict"])
async def test_an_array_does_not_support_dry_run_or_strict(api: Api, name: str) -> None:
    answer = await api.call("POST", f"/tasks/distributed?{name}=true", [{"task_type": "t"}])
    assert (answer.status, answer.json["field"]) == (422, name)


def test_a_forecast_is_cached_for_a_while() -> None:
    asked: list[bytes] = []
    now = 0.0

    def read(tenant: str, kinds: bytes) -> tuple[int, bytes]:
        asked.append(kinds)
        return 1, b'[{"agents":1,"at_once":1,"runs":[]}]'

    outlook = Estimates(read, lambda: now)
    for _ in range(3):
        outlook.forecasts("default", [TaskSubmit(task_type="t")] * 5)
    assert len(asked) == 1
    now = 2 * FRESH_S
    outlook.forecasts("default", [TaskSubmit(task_type="t")])
    assert len(asked) == 2


async def test_a_single_task_without_an_agent_gets_a_warning(api: Api) -> None:
    """The warning for a misspelt type suggests the closest known type. In an array, each affected item gets a warning."""
    api.native.kinds["ecko"] = NOBODY
    api.native.agent_types = [["echo", "sleep"], ["fail"]]
    wanted = {
        "code": "no_agent",
        "field": "/task_type",
        "detail": "no running agent handles tasks of type 'ecko': did you mean 'echo'?",
    }
    answer = await api.call("POST", "/tasks/distributed", {"task_type": "ecko"})
    assert (answer.status, answer.json["warnings"]) == (202, [wanted])
    assert "warnings" not in (await api.call("POST", "/tasks/distributed", {"task_type": "echo"})).json
    answer = await api.call("POST", "/tasks/distributed", [{"task_type": kind} for kind in ("echo", "ecko", "ecko")])
    assert [item.get("warnings", [{}])[0].get("field") for item in answer.json["items"]] == [None, "/1/task_type", "/2/task_type"]


def test_agent_lookups_are_throttled() -> None:
    """A cached task type needs no lookup. New types are skipped for a period proportional to the last lookup's duration."""
    now, asked = 0.0, 0

    def read(tenant: str, kinds: bytes) -> tuple[int, bytes]:
        nonlocal now, asked
        now, asked = now + 0.01, asked + 1
        return 1, b'[{"agents":0,"at_once":0,"runs":[]}]'

    outlook = Estimates(read, lambda: now)
    tasks = [TaskSubmit(task_type=f"t{number}") for number in range(9)]
    assert [outlook.without_agent("default", [task]) for task in tasks] == [[0]] + 8 * [[]]
    assert (outlook.without_agent("default", [tasks[0]]), asked) == ([0], 1)
    now += CHECK_COST_DIVISOR * 0.01
    assert (outlook.without_agent("default", [tasks[1]]), asked) == ([0], 2)


async def test_warnings_follow_agent_registrations_immediately(api: Api) -> None:
    """An agent registers and leaves in quick succession. Graphs and single tasks get a warning only while there is no agent."""
    graph = {"tasks": [{"task_type": "t"}]}
    # With a frozen clock, lookups take no time and are never throttled.
    api.component(NodeContext).estimates = Estimates(
        api.native.outlook, lambda: 0.0, watch=lambda told: api.node.watch_agent(ANY_AGENT, told)
    )
    for agents in (0, 1, 0):
        api.native.kinds["t"] = {"agents": agents, "at_once": agents, "runs": []}
        api.native.tell((4, ANY_AGENT, True, b""))
        await api.native.heard()
        for body in (graph, graph["tasks"][0]):
            answer = await api.call("POST", "/tasks/distributed", body)
            assert ("warnings" in answer.json) == (agents == 0), (agents, body)


def test_a_warning_is_never_based_on_an_outdated_lookup() -> None:
    """A lookup takes 10 ms, so the next lookup is throttled for half a second.

    If an agent registers during that time, a single task gets no warning. A graph triggers its own lookup if the cached result
    has no agents.
    """
    now, agents, told = 0.0, 0, []

    def read(tenant: str, kinds: bytes) -> tuple[int, bytes]:
        nonlocal now
        now += 0.01
        return 1, b'[{"agents":%d,"at_once":1,"runs":[]}]' % agents

    outlook = Estimates(read, lambda: now, watch=told.append)
    task = TaskSubmit(task_type="t")
    assert outlook.without_agent("default", [task]) == [0]
    agents = 1
    told[0](True, None)
    assert outlook.without_agent("default", [task]) == []
    assert outlook.forecasts("default", [task])[0].agents == 1
    agents = 2
    told[0](True, None)
    assert outlook.forecasts("default", [task])[0].agents == 1, "a nonzero agent count may stay cached"
    now += CHECK_COST_DIVISOR * 0.01
    assert outlook.forecasts("default", [task])[0].agents == 2


async def test_a_running_task_adds_children(api: Api) -> None:
    """One command adds the children and carries the attempt's epoch. A stale attempt gets 409 with the current holder."""
    parent = "0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f506"
    children: list[bytes] = []

    def decide(name: str, fields: dict[str, Any]) -> dict[str, Any]:
        children[:] = [bytes.fromhex(task["id"].replace("-", "")) for task in fields["tasks"]]
        return {"status": 5, "ids": children}

    api.native.decide = decide
    tasks = [{"task_type": "t", "name": "a"}, {"task_type": "t", "dependencies": ["a"]}]
    body = {"agent_id": "x", "epoch": 2, "tasks": tasks, "join": {"policy": "quorum", "count": 5}}
    answer = await api.call("POST", f"/tasks/{parent}/expand", body, idempotency_key="k")
    assert (answer.status, answer.json["status"], [task["name"] for task in answer.json["tasks"]]) == (200, "running", ["a", ""])
    [(name, fields)] = api.native.proposed
    assert (name, fields["epoch"], fields["join"]["count"], fields["idempotency_key"]) == ("expand", 2, 5, "k")
    assert fields["tasks"][1]["dependencies"] == [answer.json["tasks"][0]["id"]]
    api.native.decide = lambda name, fields: {"refusal": 5, "agent_id": "y", "epoch": 4}
    answer = await api.call("POST", f"/tasks/{parent}/expand", body)
    assert (answer.status, answer.json["holder"]) == (409, {"agent_id": "y", "epoch": 4})
