"""Tests the strategies that decompose a task into a graph, including map splitting and the results of planners."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any

import pytest

from taskquorum.common.reduce_trees import FAN_IN
from taskquorum.errors import InvalidError, ProblemError
from taskquorum_server.features.tasks import normalize
from taskquorum_server.features.tasks.decompose import makespan_ms, part_count
from taskquorum_server.features.tasks.schema import TaskSubmit
from taskquorum_server.node.commands import encode

from .fake import Api

OTHER = "0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f507"
HOUR_MS = 3_600_000


class Known:
    """A fake cluster with one template and eight slots. Its history shows that a map task takes one second per item."""

    def __init__(self, runs: Sequence[tuple[int, int]] = ((10_000_000, 10),) * 3) -> None:
        self._runs = runs

    def template(self, tenant: str, name: str, args: Mapping[str, Any], at: str) -> bytes:
        if name != "two-steps":
            raise InvalidError("there is no such template", field=at)
        step = {"task_type": "step", "task_data": {name: json.loads(bytes(value)) for name, value in args.items()}}
        return json.dumps({"tasks": [step | {"name": "a"}, step | {"name": "b", "dependencies": ["a"]}]}).encode()

    def currency(self) -> str:
        return "USD"

    def runs(self, tenant: str, task: TaskSubmit) -> tuple[int, Sequence[tuple[int, int]]]:
        return 8, self._runs if task.task_type == "map" else ((1_000_000, 0),) * 3

    def costs(self, tenant: str, tasks: Sequence[TaskSubmit]) -> Sequence[Mapping[str, int]]:
        return [{} for _ in tasks]


def made(strategy: str, args: Any, known: Known | None = None, **task: Any) -> list[dict[str, Any]]:
    """Decomposes a task and returns the tasks of the resulting command, with the parent first."""
    body = {"task_type": "whole", "task_data": {"x": 1}, "decompose": {"strategy": strategy, "args": args}, **task}
    item = normalize.submit(json.dumps(body).encode(), "", known or Known())
    tasks: list[dict[str, Any]] = json.loads(encode(item.command))["submit"]["tasks"]
    assert tasks[0]["id"] == item.task_id and tasks[0]["join"] == {}
    return tasks


def test_a_template_becomes_the_tasks_children() -> None:
    """The parent keeps its id, data and priority. Its dependencies move to the first child."""
    args = {"template": "two-steps", "args": {"n": 2}}
    parent, first, second = made("template", args, id=OTHER, priority=3, dependencies=[OTHER.replace("7", "8")])
    assert (parent["id"], parent["task_type"], parent["payload"], parent["priority"]) == (OTHER, "whole", {"x": 1}, 3)
    assert first["dependencies"] == [OTHER.replace("7", "8")]
    assert (second["dependencies"], second["payload"], second["priority"]) == ([first["id"]], {"n": 2}, 3)
    assert "dependencies" not in parent


def test_data_flow_is_chained_back_from_the_goal() -> None:
    kinds = [
        {"task_type": "publish", "consumes": ["report"], "produces": ["site"]},
        {"task_type": "write", "name": "write", "consumes": ["facts", "style"], "produces": ["report"]},
        {"task_type": "search", "name": "search", "consumes": ["question"], "produces": ["facts"]},
    ]
    args = {"goal": ["report"], "given": ["question", "style"], "kinds": kinds}
    _, write, search = made("dataflow", args)
    assert (write["name"], write["dependencies"], search["name"]) == ("write", [search["id"]], "search")
    with pytest.raises(InvalidError) as refused:
        made("dataflow", {**args, "given": ["question"], "kinds": [*kinds, kinds[2]]})
    assert [(fault["code"], fault["field"]) for fault in refused.value.extra["faults"]] == [
        ("two_producers", "/decompose/args/kinds/3/produces/0"),
        ("unreachable_input", "/decompose/args/kinds/1/consumes/1"),
    ]


def test_a_map_is_split_by_size_and_reduced_by_a_tree() -> None:
    """On eight slots, 80 items of one second each become eight parts of ten items and one reduce task."""
    args = {"items": list(range(80)), "map": {"task_type": "map", "task_data": {"k": 1}}, "reduce": {"task_type": "reduce"}}
    _, *tasks = made("map_reduce", args)
    parts, [last] = tasks[:-1], tasks[-1:]
    assert [part["payload"]["items"] for part in parts] == [list(range(at, at + 10)) for at in range(0, 80, 10)]
    assert {(part["payload"]["k"], part["size_hint"]) for part in parts} == {(1, 10)}
    assert last["dependencies"] == [part["id"] for part in parts]
    assert last["payload"] == {"level": 0, "last": True}


def test_a_small_map_is_not_split() -> None:
    args = {"items": list(range(9)), "map": {"task_type": "map"}, "reduce": {"task_type": "reduce"}}
    assert [task.get("name") for task in made("map_reduce", args)] == [None, "map-0", "reduce"]


@pytest.mark.parametrize("slots", [1, 8, 64, 1000])
def test_parts_are_worth_their_overhead(slots: int) -> None:
    for seconds in range(1, 2_000, 7):
        parts = part_count(10_000, seconds * 1000, 1000, slots, 1000)
        assert 1 <= parts <= slots
        if parts > 1:
            assert seconds * 1000 / parts >= 5_000
            assert makespan_ms(parts, seconds * 1000, 1000, slots) <= 0.85 * makespan_ms(1, seconds * 1000, 1000, slots)
    if slots > 1:
        assert part_count(10_000, HOUR_MS, 1000, slots, 1000) == min(slots, HOUR_MS // 5_000)


def test_many_parts_are_reduced_in_levels() -> None:
    runs = ((1_000_000_000, 1),) * 3
    known = Known(runs)
    known.runs = lambda tenant, task: (100, runs)  # type: ignore[method-assign]
    args = {"items": [0] * 100, "map": {"task_type": "map"}, "reduce": {"task_type": "reduce"}}
    _, *tasks = made("map_reduce", args, known)
    reducers = tasks[100:]
    assert [len(task["dependencies"]) for task in reducers] == [FAN_IN] * 12 + [4] + [8, 5] + [2]
    assert [task["payload"]["last"] for task in reducers] == [False] * 15 + [True]


def test_a_map_with_large_task_data_has_fewer_parts() -> None:
    """A hundred slots are free, but every part carries its own copy of 900 kB of data."""
    runs = ((1_000_000_000, 1),) * 3
    known = Known(runs)
    known.runs = lambda tenant, task: (100, runs)  # type: ignore[method-assign]
    long = {"task_type": "map", "task_data": {"text": "x" * 900_000}}
    _, *tasks = made("map_reduce", {"items": [0] * 100, "map": long, "reduce": {"task_type": "reduce"}}, known)
    assert sum("text" in task["payload"] for task in tasks) == 9


def test_a_planner_gets_the_task_and_its_limits() -> None:
    args = {"planner": {"task_type": "think", "task_data": {"model": "m"}}, "limits": {"tasks": 5}}
    parent, planner = made("planner", args)
    assert planner["plans"] and planner["parent_id"] == parent["id"] and "plans" not in parent
    data = planner["payload"]
    assert (planner["task_type"], data["model"], data["task_type"], data["task_data"]) == ("think", "m", "whole", {"x": 1})
    assert (data["limits"]["tasks"], data["limits"]["depth"]) == (5, 100)


@pytest.mark.parametrize(
    ("strategy", "args", "task", "code", "field"),
    [
        ("template", {}, {}, "missing_field", "/decompose/args/template"),
        ("template", {"template": "x"}, {}, "invalid", "/decompose/args"),
        ("template", {"template": "two-steps", "limits": {"tasks": 1}}, {}, "graph_too_large", "/decompose/graph/tasks"),
        ("map_reduce", {"items": [1], "map": {"task_type": "m", "name": "n"}, "reduce": {"task_type": "r"}}, {}, "invalid",
         "/decompose/args/map"),
        ("map_reduce", {"items": [1], "map": {"task_type": "m", "task_data": 1}, "reduce": {"task_type": "r"}}, {}, "invalid",
         "/decompose/args/map/task_data"),
        ("planner", {"nope": 1}, {}, "unknown_field", "/decompose/args/nope"),
        ("planner", {}, {"requirements": {}, "idempotent": True}, "invalid", "/requirements"),
    ],
)  # fmt: skip
def test_invalid_decompose_arguments_are_rejected_with_their_field(
    strategy: str, args: Any, task: dict[str, Any], code: str, field: str
) -> None:
    with pytest.raises(ProblemError) as refused:
        made(strategy, args, **task)
    assert (refused.value.code, refused.value.field) == (code, field)


# ---- over HTTP -----------------------------------------------------------------------------------


async def test_a_stored_template_is_instantiated(api: Api) -> None:
    graph = {"tasks": [{"task_type": "read", "task_data": {"week": {"$param": "week"}}}]}
    put = await api.call("PUT", "/templates/weekly", {"graph": graph, "parameters": {"week": {"type": "integer"}}})
    assert put.status in (200, 201), put
    args: dict[str, Any] = {"template": "weekly", "args": {"week": 12}}
    body = {"task_type": "report", "decompose": {"strategy": "template", "args": args}}
    assert (await api.call("POST", "/tasks/distributed", body)).status == 202
    assert api.native.proposed[-1][1]["tasks"][1]["payload"] == {"week": 12}
    args["args"] = {}
    assert (await api.call("POST", "/tasks/distributed", body)).json["field"] == "/decompose/args/args/week"
    args["template"] = "monthly"
    refused = await api.call("POST", "/tasks/distributed", body)
    assert (refused.json["code"], refused.json["field"]) == ("unknown_template", "/decompose/args/template")


async def test_a_planners_result_is_proposed_as_a_graph(api: Api) -> None:
    """A single command completes the planner task and adds its graph. An invalid graph fails the attempt instead."""

    def decide(name: str, fields: dict[str, Any]) -> dict[str, Any]:
        return {"refusal": 30} if name == "complete" else {"status": 9}

    api.native.decide = decide
    data = {"limits": {"tasks": 2}}
    api.native.shown[bytes.fromhex(OTHER.replace("-", ""))] = json.dumps({"tenant": "t", "task_data": data}).encode()
    attempt = {"agent_id": "a", "epoch": 3}
    graph = {"tasks": [{"task_type": "x", "name": "x"}, {"task_type": "y", "dependencies": ["x"]}]}
    answer = await api.call("POST", f"/tasks/{OTHER}/complete", {**attempt, "result": graph})
    assert (answer.status, answer.json["status"]) == (200, "completed")
    [_, (name, fields)] = api.native.proposed
    assert (name, fields["complete"]["epoch"], fields["complete"].get("result")) == ("plan", 3, None)
    assert fields["tasks"][1]["dependencies"] == [fields["tasks"][0]["id"]]
    assert "parent_id" not in fields["tasks"][0]

    graph["tasks"].append({"task_type": "z", "dependencies": ["nobody"]})
    answer = await api.call("POST", f"/tasks/{OTHER}/complete", {**attempt, "result": graph})
    assert answer.status == 422
    assert [fault["field"] for fault in answer.json["faults"]] == ["/result/tasks/2/dependencies/0", "/result/tasks"]
    name, fields = api.native.proposed[-1]
    assert (name, fields["code"], fields["retryable"]) == ("fail", "plan_refused", True)
    assert "nobody" in fields["message"]


async def test_a_poll_delivers_a_plan_together_with_other_results(api: Api) -> None:
    def decide(name: str, fields: dict[str, Any]) -> dict[str, Any]:
        return {"refusal": 30} if name == "complete" and fields["task_id"] == OTHER else {}

    api.native.decide = decide
    api.native.agent_epochs["a"] = 5
    plain = OTHER.replace("7", "8")
    result = {"epoch": 1, "status": "completed", "result": {"tasks": [{"task_type": "x"}]}}
    body = {"agent_epoch": 5, "results": [{**result, "task_id": plain}, {**result, "task_id": OTHER}]}
    answer = await api.call("POST", "/agents/a/poll", body)
    assert [item["accepted"] for item in answer.json["results"]] == [True, True]
    assert [name for name, _ in api.native.proposed] == ["complete", "complete", "plan"]
    body["results"] = [{**result, "task_id": OTHER, "result": "no graph"}]
    [refused] = (await api.call("POST", "/agents/a/poll", body)).json["results"]
    assert (refused["accepted"], refused["problem"]["field"]) == (False, "/results/0/result")


def test_the_first_tasks_inherit_the_policy_for_failed_dependencies() -> None:
    _, first, second = made("template", {"template": "two-steps"}, dependencies=[OTHER], on_dependency_failure="run")
    assert (first["dependencies"], first["on_dependency_failure"]) == ([OTHER], "run")
    assert "on_dependency_failure" not in second


@pytest.mark.parametrize("own", [{"on_dependency_failure": "skip"}, {"dependencies": [OTHER.replace("7", "8")]}])
def test_two_policies_for_the_dependencies_of_one_task_are_refused(own: dict[str, Any]) -> None:
    args = {"planner": {"task_type": "plan", **own}}
    _, planner = made("planner", args, dependencies=[OTHER])
    assert planner.get("on_dependency_failure") == own.get("on_dependency_failure")
    with pytest.raises(InvalidError) as refused:
        made("planner", args, dependencies=[OTHER], on_dependency_failure="run")
    assert refused.value.field == "/decompose/graph/tasks/0/on_dependency_failure"


def test_every_field_that_a_parent_cannot_apply_is_named() -> None:
    with pytest.raises(InvalidError) as refused:
        made("planner", {}, concurrency={"key": "k", "max": 1}, gang={"id": "g", "size": 2}, idempotent=False)
    assert [fault["field"] for fault in refused.value.extra["faults"]] == ["/concurrency", "/gang"]
