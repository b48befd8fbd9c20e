"""Tests on a real node that edge cases of ordinary input get the response that a user would expect."""

import json
import math
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from taskquorum.common.ids import new_task_id
from taskquorum_server._http import scan_json

from .fake import Answer, read_head
from .real_node import Life, real_node

SUBMIT = "/tasks/distributed"
LAX = f"{SUBMIT}?strict=false"
TASK = {"task_type": "t"}


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Life]:
    async with real_node(tmp_path) as life:
        await life.join()
        yield life


def generated(strategy: str, **args: Any) -> dict[str, Any]:
    return TASK | {"decompose": {"strategy": strategy, "args": args}}


async def test_times_before_1970_and_after_9999_are_clamped(node: Life) -> None:
    for sent, kept in [
        ("0001-01-01T00:00:00Z", "1970-01-01T00:00:00"),
        ("1970-01-01T00:00:00Z", "1970-01-01T00:00:00"),
        ("9999-12-31T23:59:59-23:00", "9999-12-31T23:59:59"),
    ]:
        for body in (TASK | {"deadline": sent}, {"tasks": [TASK], "deadline": sent}):
            task_id = (await node.ok("POST", SUBMIT, body))["id"]
            assert (await node.show(task_id))["deadline"].startswith(kept)
    asking = await node.submit()
    question = {"prompt": "?", "deadline": "0001-01-01T00:00:00Z"}
    await node.ok("POST", f"/tasks/{asking}/suspend", await node.assign(asking) | question)
    assert (await node.ok("GET", f"{SUBMIT}/{asking}?wait_ms=9000"))["error"]["code"] == "input_timeout"


async def test_a_stream_from_revision_0_starts_at_the_beginning(node: Life) -> None:
    task_id = await node.submit()
    for path in ("/watch", "/tasks/changes"):
        reader, writer = await node.api.open("GET", f"{path}?from_revision=0")
        assert (await read_head(reader))[0] == 200
        await reader.readuntil(task_id.encode())
        writer.close()


async def test_an_empty_prefix_lists_all_keys(node: Life) -> None:
    await node.ok("PUT", "/state/k", {"value": 1})
    assert [item["key"] for item in (await node.ok("GET", "/state?prefix="))["items"]] == ["k"]


async def test_an_empty_fan_out_is_done_at_once(node: Life) -> None:
    await node.ok("PUT", "/templates/empty", {"graph": {"tasks": []}})
    nothing_needed = generated("dataflow", goal=["a"], given=["a"], kinds=[TASK | {"produces": ["b"]}])
    for body in (
        {"tasks": []},
        {"tasks": [], "join": {"policy": "any"}},
        generated("template", template="empty"),
        nothing_needed,
    ):
        answer = await node.ok("POST", SUBMIT, body)
        assert (answer["status"], answer["tasks"]) == ("completed", [])
        assert (await node.ok("POST", f"{SUBMIT}?dry_run=true", body))["tasks"] == []
    crawler = await node.submit()
    attempt = await node.assign(crawler)
    assert (await node.ok("POST", f"/tasks/{crawler}/expand", attempt | {"tasks": []}))["tasks"] == []
    assert (await node.ok("POST", f"/tasks/{crawler}/complete", attempt))["status"] == "completed"
    planned = await node.ok("POST", SUBMIT, generated("planner"))
    planner = planned["tasks"][0]["id"]
    await node.ok("POST", f"/tasks/{planner}/complete", await node.assign(planner) | {"result": {"tasks": []}})
    assert (await node.show(planned["id"]))["status"] == "completed"


async def test_a_map_without_items_still_runs_its_reduce(node: Life) -> None:
    parts = (await node.ok("POST", SUBMIT, generated("map_reduce", items=[], map=TASK, reduce=TASK)))["tasks"]
    assert [part["name"] for part in parts] == ["map-0", "reduce"]
    assert (await node.show(parts[0]["id"]))["task_data"]["items"] == []


async def test_unnamed_tasks_are_listed_in_the_order_sent_also_in_a_replay(node: Life) -> None:
    ids = [new_task_id() for _ in range(3)][::-1]
    body = {"id": new_task_id(), "tasks": [TASK | {"id": one} for one in ids]}
    for _ in range(2):
        assert [task["id"] for task in (await node.ok("POST", SUBMIT, body))["tasks"]] == ids


async def test_generated_names_are_checked_like_typed_ones(node: Life) -> None:
    for member, place in [("task_type", "task_type"), ("name", "name"), ("budget", "budget")]:
        graph = {"tasks": [TASK | {member: {"$param": "p"}}]}
        await node.ok("PUT", "/templates/t", {"parameters": {"p": {"type": "string"}}, "graph": graph})
        refused = (await node.api.call("POST", LAX, generated("template", template="t", args={"p": "a\0"}))).json
        assert (refused["code"], refused["field"]) == ("nul_character", f"/decompose/args/tasks/0/{place}")
    wrong = {"task_type": "a\0"}
    for body, field in [
        (generated("map_reduce", items=[1], map=wrong, reduce=TASK), "map/task_type"),
        (generated("map_reduce", items=[1], map=TASK, reduce=TASK | {"labels": {"a": "\0"}}), "reduce/labels/a"),
        (generated("dataflow", goal=["a"], kinds=[wrong | {"produces": ["a"]}]), "kinds/0/task_type"),
        (generated("planner", planner=wrong), "planner/task_type"),
        (generated("template", template="\0"), "template"),
    ]:
        refused = (await node.api.call("POST", LAX, body)).json
        assert (refused["code"], refused["field"]) == ("nul_character", f"/decompose/args/{field}")


async def test_an_integer_parameter_accepts_a_whole_float(node: Life) -> None:
    graph = {"tasks": [TASK | {"priority": {"$param": "n"}, "task_data": [{"$param": "n"}]}]}
    await node.ok("PUT", "/templates/t", {"parameters": {"n": {"type": "integer", "default": 3.0}}, "graph": graph})
    for args, expected in [({}, 3), ({"n": 4.0}, 4)]:
        [child] = (await node.ok("POST", LAX, generated("template", template="t", args=args)))["tasks"]
        task = await node.show(child["id"])
        assert (task["priority"], repr(task["task_data"])) == (expected, f"[{expected}]")


async def test_a_strategy_does_not_overwrite_a_field_of_the_task_data(node: Life) -> None:
    body = generated("map_reduce", items=[1], map=TASK, reduce=TASK | {"task_data": {"level": "high"}})
    assert (await node.api.call("POST", LAX, body)).json["field"] == "/decompose/args/reduce/task_data/level"


async def stored_by_every_way_in(node: Life, value: bytes) -> list[Answer]:
    """Sends a JSON value through every route that stores one, and returns the value as read back or the rejection for each."""
    place = {"task_type": "t", "task_data": {"$param": "p"}}
    with_value = TASK | {"task_data": {"v": "VALUE"}}
    use = generated("template", template="t")
    ways: list[list[tuple[str, str, Any]]] = [
        [("POST", LAX, with_value)],
        [("POST", LAX, {"tasks": [with_value]})],
        [("POST", LAX, generated("map_reduce", items=["VALUE"], map=TASK, reduce=TASK))],
        [("POST", LAX, generated("map_reduce", items=[1], map=with_value, reduce=TASK))],
        [("POST", LAX, generated("dataflow", goal=["a"], kinds=[with_value | {"produces": ["a"]}]))],
        [("POST", LAX, generated("planner") | with_value)],
        [("PUT", "/templates/t", {"graph": {"tasks": [with_value]}}), ("POST", LAX, use)],
        [("PUT", "/templates/t", {"parameters": {"p": {"default": "VALUE"}}, "graph": {"tasks": [place]}}), ("POST", LAX, use)],
        [
            ("PUT", "/templates/t", {"parameters": {"p": {}}, "graph": {"tasks": [place]}}),
            ("POST", LAX, generated("template", template="t", args={"p": "VALUE"})),
        ],
        [("POST", "/txn", {"tenant": "other", "then": [{"submit": with_value}]})],
        [("POST", "/txn", {"then": [{"put": {"key": "k", "value": "VALUE"}}, {"get": {"key": "k"}}]})],
        [("PUT", "/state/k", {"value": "VALUE"}), ("GET", "/state/k", None)],
        [("PUT", "/schedules/s", {"every_ms": 10**11, "task": with_value})],
    ]
    answers = []
    for way in ways:
        for method, path, body in way:
            answer = await node.api.call(method, path, body and json.dumps(body).encode().replace(b'"VALUE"', value))
            if answer.status >= 400:
                break
        created = answer.json.get("results", [answer.json])[0]
        if method == "POST" and "id" in created:
            answer = await node.api.call("GET", f"{SUBMIT}/{created.get('tasks', [created])[0]['id']}")
        answers.append(answer)
    return answers


async def test_values_are_returned_unchanged_or_rejected_with_their_field(node: Life) -> None:
    kept = b'[18446744073709551615,-0.0,-0,1E2,0.10000000000000000000000001,1e-999,{"a":1,"a":2},"\\u0000\\ud83d\\ude00"]'
    for answer in await stored_by_every_way_in(node, kept):
        assert kept in answer.body, answer
    for value in (b"18446744073709551616", b"-1e999", b'"\\ud83d"'):
        for answer in await stored_by_every_way_in(node, value):
            assert answer.status in (400, 422) and answer.json["field"].endswith(("/v", "/0", "/default", "/p", "/value")), answer
    for answer in await stored_by_every_way_in(node, b"NaN"):
        assert answer.status == 400 and "column" in answer.json["detail"], answer


@seed(29)
@given(
    st.sampled_from(["0", "1", "17976931348623157", "17976931348623158", "17976931348623159", str(2**1024 - 2**970)]),
    st.sampled_from(["", ".0", ".00017976931348623159", ".9"]),
    st.integers(-2, 2),
)
def test_a_number_is_refused_exactly_if_it_would_become_infinite(whole: str, fraction: str, shift: int) -> None:
    for exponent in (309 - len(whole) + shift, 312 + shift, -400):
        text = f"{whole}{fraction}e{exponent}"
        assert (scan_json(text.encode(), 64) is not None) == math.isinf(float(text))
