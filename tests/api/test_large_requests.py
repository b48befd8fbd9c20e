"""Tests that decoding a body in pieces does not change the result, and that large requests share a node fairly."""

import asyncio
import json
from typing import Any

import msgspec
import pytest
from hypothesis import given, seed, settings
from hypothesis import strategies as st

from taskquorum.errors import ProblemError
from taskquorum_server._http import json_runs
from taskquorum_server.features.state.schema import Transaction
from taskquorum_server.features.tasks.schema import DagSubmit
from taskquorum_server.http import bodies, json_pieces

from .fake import Api

SUBMIT = "/tasks/distributed"
values = st.recursive(
    st.none() | st.booleans() | st.integers(-5, 5) | st.just(5.0) | st.text('a,"\\]}\0', max_size=3),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text('k:,"', max_size=2), inner, max_size=3),
    max_leaves=6,
)
tasks = st.fixed_dictionaries(
    {"task_type": st.just("t")},
    optional={
        "task_data": values,
        "priority": st.sampled_from([1, 5.0, None]),
        "dependencies": st.lists(st.sampled_from(["a", "b,c"]), max_size=4),
        "labels": st.dictionaries(st.sampled_from("abc"), st.just("v")),
        "requirements": st.just({"capabilities": {"a": 0.5, "b": {"min": 0.1, "weight": None}}}),
        "conflict_policy": st.sampled_from(["wait", {"rule": "priority", "loser": "wait"}]),
    },
)


def outcome(kind: Any, text: bytes, values_at_once: int) -> Any:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(json_pieces, "VALUES_AT_ONCE_MAX", values_at_once)
        patch.setattr(json_pieces, "RUN_BYTES", 20 * values_at_once)
        try:
            return bodies.decode(msgspec.json.Decoder(kind), text)
        except ProblemError as problem:
            return problem.status, problem.code, problem.field


@seed(29)
@given(st.lists(values, max_size=8), st.integers(0, 40), st.sampled_from([None, 1]))
def test_json_runs_contain_all_items_in_order(items: list[Any], run_bytes: int, indent: int | None) -> None:
    text = json.dumps(items, indent=indent).encode()
    runs = [(json.loads(b"[%b]" % text[start:end]), end - start, count) for start, end, count in json_runs(text, run_bytes)]
    assert [item for run, _, _ in runs for item in run] == items
    assert all(len(run) == count and (size <= run_bytes or count == 1) for run, size, count in runs)


@seed(29)
@settings(max_examples=60, deadline=None)
@given(st.lists(tasks, max_size=6), st.integers(0, 4), st.sampled_from([None, 1]))
def test_a_graph_decoded_in_pieces_equals_the_graph_decoded_whole(
    graph: list[Any], values_at_once: int, indent: int | None
) -> None:
    text = json.dumps({"tasks": graph, "priority": None, "name": "n"}, indent=indent).encode()
    whole = outcome(DagSubmit, text, 10_000)
    assert isinstance(whole, DagSubmit)
    assert outcome(DagSubmit, text, values_at_once) == whole


@pytest.mark.parametrize("values_at_once", [0, 3])
@pytest.mark.parametrize(
    "wrong",
    [
        {"task_type": None, "name": "n"},
        {"name": "n", "optional": True},
        {"task_type": "t", "prority": 1},
        {"task_type": "t", "priority": 1.5},
        {"task_type": "t", "name": "a\0"},
        {"task_type": "t", "dependencies": ["a", "b", 7]},
        {"task_type": "t", "produces": ["a"] * 65},
        {"task_type": "t", "conflict_policy": {"rule": "wait", "prefer": "oldest"}},
        [1, 2],
    ],
)
def test_decoding_in_pieces_reports_the_same_error_field(wrong: Any, values_at_once: int) -> None:
    text = json.dumps({"tasks": [{"task_type": "t"}] * 7 + [wrong]}).encode()
    whole = outcome(DagSubmit, text, 10_000)
    assert whole[2].startswith("/tasks/7")
    assert outcome(DagSubmit, text, values_at_once) == whole


def test_decoding_in_pieces_handles_renamed_fields_and_free_text() -> None:
    text = b'{"if":[{"key":"k","field":"version","op":"eq","value":0}],"else":[{"put":{"key":"k","value":["\\u0000",1]}}]}'
    assert outcome(Transaction, text, 0) == outcome(Transaction, text, 10_000)


def huge_submit(number: int) -> bytes:
    return b'{"task_type":"t%d","task_data":[%b]}' % (number, b",".join([b"0"] * 30_000))


async def test_a_tenants_huge_requests_wait_for_each_other_and_delay_nobody_else(api: Api) -> None:
    api.guard()
    busy, other = (f"Bearer {api.make_token('submit', tenant=name)}" for name in ("busy", "other"))
    api.native.hold = True
    calls = [asyncio.create_task(api.call("POST", SUBMIT, huge_submit(n), authorization=busy)) for n in range(3)]
    await api.native.until(lambda: api.native.proposed)
    calls.append(asyncio.create_task(api.call("POST", SUBMIT, huge_submit(3), authorization=other)))
    calls.append(asyncio.create_task(api.call("POST", SUBMIT, {"task_type": "t", "task_data": "x" * 50_000}, authorization=busy)))
    await api.native.until(lambda: len(api.native.proposed) == 3)
    assert sorted(fields["tenant"] for _, fields in api.native.proposed) == ["busy", "busy", "other"]
    api.native.release()
    assert [answer.status for answer in await asyncio.gather(*calls)] == [202] * 5


async def test_capacity_is_released_after_a_failure_and_after_a_disconnect(api: Api) -> None:
    api.native.hold = True
    _, writer = await api.open("POST", SUBMIT, huge_submit(0))
    await api.native.until(lambda: api.native.proposed)
    writer.transport.abort()
    api.native.release()
    api.native.full = True
    assert (await api.call("POST", SUBMIT, huge_submit(1))).status == 429
    api.native.full = False
    assert (await api.call("POST", SUBMIT, huge_submit(2))).status == 202


def template_submit(api: Api, monkeypatch: pytest.MonkeyPatch, tasks: int, task: dict[str, Any]) -> dict[str, Any]:
    stored = {"graph": {"tasks": [task] * tasks}, "name": "t", "tenant": "default", "version": 1, "revision": 1}
    monkeypatch.setattr(api.native, "document", lambda *key: (1, json.dumps(stored).encode(), 1))
    return {"task_type": "t", "decompose": {"strategy": "template", "args": {"template": "t"}}}


async def test_an_array_is_proposed_in_groups_until_it_has_expanded_to_its_limit(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    submit = template_submit(api, monkeypatch, 1, {"task_type": "t", "task_data": "x" * 1_000_000})
    items = (await api.call("POST", SUBMIT, [submit] * 100)).json["items"]
    assert [item.get("error", {}).get("code") for item in items] == [None] * 33 + ["payload_too_large"] * 67
    assert max(api.native.groups) == 5


async def test_an_array_that_fails_after_its_first_group_does_not_claim_that_nothing_was_done(api: Api) -> None:
    def fill_queue(name: str, fields: dict[str, Any]) -> dict[str, Any]:
        api.native.full = True
        return {}

    api.native.decide = fill_queue
    answer = await api.call("POST", SUBMIT, [{"task_type": "t", "task_data": "x" * 1_000_000}] * 7)
    assert (answer.status, answer.json["code"], len(api.native.proposed)) == (503, "outcome_unknown", 5)


async def test_a_transaction_is_refused_when_its_templates_expand_to_too_many_tasks(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    submit = template_submit(api, monkeypatch, 1_000, {"task_type": "t"})
    answer = await api.call("POST", "/txn", {"then": [{"submit": submit}] * 100})
    assert (answer.status, answer.json["code"], answer.json["index"]) == (413, "payload_too_large", 19)
    assert api.native.proposed == []


@pytest.mark.parametrize(("members", "status"), [(499, 200), (500, 422)])
async def test_the_fields_of_a_questions_schema_are_counted_at_every_level(api: Api, members: int, status: int) -> None:
    inner = {"type": "object", "required": [f"m{number}" for number in range(members)]}
    body = {"agent_id": "a", "epoch": 1, "prompt": "?", "schema": {"properties": {"list": {"type": "array", "items": inner}}}}
    assert (await api.call("POST", "/tasks/0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f506/suspend", body)).status == status
