"""Tests `Dag.from_plan` and `Dag.plan_schema`, and graphs in `TaskEnvironment`."""

import json

import jsonschema
import pytest
from pydantic import BaseModel

from taskquorum import Dag, GraphFailed, Task, TaskFailed
from taskquorum.testing import TaskEnvironment

TYPES = [{"name": "port", "capabilities": {"python": 0.8}}, {"name": "review"}]
AN_ID = "01900000-0000-7000-8000-000000000001"


def task(name="a", **fields):
    return {"name": name, "task_type": "port", **fields}


def faults_of(plan, **options):
    return " ".join(Dag.from_plan(plan, types=TYPES, **options).to_wire().get("faults", ()))


def test_a_plan_sets_only_its_own_fields_and_the_caller_sets_the_rest():
    plan = {
        "tasks": [task(data=[1], dependencies=["old", "b"], capabilities={"python": 0.5, "sql": 0}, writes=["a.py"]), task("b")]
    }
    completed = {"old": AN_ID, "b": "an id that the plan's own task hides"}
    dag = Dag.from_plan(plan, types=TYPES, completed=completed, agent_labels={"zone": "eu"}, resources={"gpu": 1})
    assert dag.to_wire()["tasks"][0] == {
        "task_type": "port",
        "task_data": [1],
        "name": "a",
        "requirements": {"capabilities": {"python": 0.5}, "resources": {"gpu": 1}, "labels": {"zone": "eu"}},
        "dependencies": [AN_ID, "b"],
        "writes": ["a.py"],
        "protect_claims": True,
    }


@pytest.mark.parametrize(
    "form", ["{}", "\ufeff{}\r\n", "```json\n{}\n```", "Here is the plan:\r\n```\r\n{}\r\n```\r\nGood luck!"]
)
def test_a_plan_may_be_the_text_of_a_reply(form):
    text = form.format(json.dumps({"tasks": [task("größe", dependencies=None)]}, ensure_ascii=False))
    assert [one.name for one in Dag.from_plan(text, types=TYPES).tasks] == ["größe"]


@pytest.mark.parametrize(
    ("plan", "words"),
    [
        (None, "no list of tasks"),
        ("I cannot do that.", "not valid JSON"),
        ("[" * 100_000, "not valid JSON"),
        (b"\xff", "not valid JSON"),
        (object(), "not valid JSON"),
        ({"tasks": []}, "has 0 tasks"),
        ({"tasks": [None]}, "each task must be an object"),
        ([task(f"t{n}") for n in range(1_001)], "from 1 to 1000"),
        ([{"task_type": "port"}], "task number 1 has no string as its name"),
        ([task(name=["a"])], "task number 1 has no string as its name"),
        ([task(), task()], "more than one task is named 'a'"),
        ([task(task_type="prot")], "Did you mean 'port'?"),
        ([task(task_type=["x"])], "Use one of port, review"),
        ([task(data_json="a.py")], "data_json of the task 'a' is not valid JSON"),
        ([task(data=1, data_json="1")], "needs either a value as data"),
        ([task(priority=10)], "unknown field 'priority'"),
        ([task(tenant="other")], "unknown field 'tenant'"),
        ([task(dependencies=[AN_ID])], "neither a task of this plan nor a completed task"),
        ([task(dependencies="b")], "must be a list of strings"),
        ([task(dependencies=["a"])], "cycle: a → a"),
        ([task(capabilities={"python": 0.9})], "the highest level for 'port' is 0.8"),
        ([task(capabilities={"python": "high"})], "levels from 0 to 1"),
    ],
    ids=lambda value: value if isinstance(value, str) and len(value) < 30 else "",
)
def test_a_fault_is_described(plan, words):
    assert words in faults_of(plan, completed={"old": AN_ID})


def test_a_level_is_not_limited_while_the_type_has_no_agent():
    away = [{"name": "port", "agents": 0, "capabilities": {}}]
    assert Dag.from_plan([task(capabilities={"python": 0.9})], types=away).tasks[0].capabilities == {"python": 0.9}


class Range(BaseModel):
    first: int


class Port(BaseModel):
    lines: list[Range]


def test_the_schema_checks_the_data_of_each_type():
    types = [{**TYPES[0], "input_schema": Port.model_json_schema()}, "review"]
    schema = Dag.plan_schema(types)
    jsonschema.Draft202012Validator.check_schema(schema)
    accepts = jsonschema.Draft202012Validator(schema).is_valid

    def plan(task_type, **fields):
        return {"tasks": [task(task_type=task_type, dependencies=[], **fields)]}

    right = plan("port", data={"lines": [{"first": 1}]}, capabilities={"python": 0.8})
    assert accepts(right) and len(Dag.from_plan(right, types=types).tasks) == 1
    assert accepts(plan("review", data_json="[1]")) and not accepts(plan("other", data_json="[1]"))
    assert not accepts(plan("port", data={"lines": [{"first": "1"}]}, capabilities={"python": 0}))
    assert not accepts(plan("port", data={"lines": [{"first": 1, "last": 2}]}, capabilities={"python": 0}))


@pytest.mark.parametrize(
    "input_schema",
    [
        {"$ref": "#"},
        {"$ref": "other.json"},
        {"type": "object", "properties": {name: {"$ref": "#"} for name in "abcdefghij"}, "required": list("abcdefghij")},
        {"type": "array", "items": True},
        {"type": [], "enum": 7},
        {"type": "object", "properties": {"note": {"type": "string", "default": None}}},
        {"allOf": [{"type": "object"}, {"required": ["a"]}]},
    ],
)
def test_data_without_a_strict_form_is_asked_for_as_text(input_schema):
    schema = Dag.plan_schema([{"name": "odd", "input_schema": input_schema}])
    assert json.dumps(input_schema) in schema["properties"]["tasks"]["items"]["properties"]["data_json"]["description"]


@pytest.mark.parametrize(
    ("speed", "allowed"),
    [
        ({"type": ["string", "null"], "enum": ["fast", None], "default": None}, ["fast", None]),
        ({"enum": ["fast", None], "default": None}, ["fast", None]),
        ({"type": "string", "enum": ["fast", None], "default": "fast"}, ["fast"]),
    ],
)
def test_an_enum_with_null_allows_only_its_values(speed, allowed):
    schema = Dag.plan_schema([{"name": "port", "input_schema": {"type": "object", "properties": {"speed": speed}}}])
    data = jsonschema.Draft202012Validator(schema["properties"]["tasks"]["items"]["properties"]["data"])
    assert [value for value in ("fast", "other", None) if data.is_valid({"speed": value})] == allowed


def test_a_planning_loop_survives_a_crash_at_every_write():
    async def port(ctx, data):
        if data == "bad":
            raise TaskFailed("bad", retryable=False)
        return [data, *ctx.inputs]

    def model(problems):
        plans = ["", [task(data="a"), task("b", data="bad", dependencies=["a"])], [task("b", data="b", dependencies=["a"])]]
        return plans[len(problems)]

    async def lead(ctx, data):
        types = await ctx.task_types()
        problems = []
        done = {}
        for _ in range(3):
            try:
                return await ctx.call(Dag.from_plan(await ctx.step("plan", model, problems), types=types, completed=done))
            except GraphFailed as error:
                problems.append(error.message)
                done |= error.completed

    environment = TaskEnvironment(children={"port": port}, strict_replay=True)
    assert environment.run_with_crashes(lead) == {"b": ["b", "a"]}
    assert [[member.data for member in graph.environment.calls] for graph in environment.calls] == [["a", "bad"], ["b"]]


def test_a_long_chain_runs_in_memory():
    async def lead(ctx, data):
        return await ctx.call(Dag([Task("add", name=f"t{n}", dependencies=[f"t{n - 1}"] if n else []) for n in range(200)]))

    assert TaskEnvironment(children={"add": lambda ctx, data: 1 + sum(ctx.inputs.values())}).run(lead) == {"t199": 200}
