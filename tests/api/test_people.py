"""Tests questions for people, the validation of their answers, signals, and bidding over HTTP."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest

from taskquorum.common.ids import uuid_bytes
from tests.api.fake import Api

ID = "0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f506"
FORM = {
    "type": "object",
    "properties": {"approved": {"type": "boolean"}, "amount": {"type": "integer", "maximum": 10}},
    "required": ["approved"],
    "additionalProperties": False,
}
HOLDER = {"agent_id": "a", "epoch": 1}


async def test_a_question_is_proposed_as_it_was_asked(api: Api) -> None:
    body = {**HOLDER, "name": "pay", "prompt": "Pay?", "schema": FORM, "deadline": "2030-01-01T00:00:00Z", "checkpoint": [1]}
    answer = await api.call("POST", f"/tasks/{ID}/suspend", {**body, "otherwise": {"approved": False}})
    assert answer.status == 200, answer
    [(name, fields)] = api.native.proposed
    assert name == "suspend"
    assert (fields["schema"], fields["otherwise"], fields["checkpoint"]) == (FORM, {"approved": False}, [1])
    assert fields["deadline_wall_us"] == 1_893_456_000_000_000


@pytest.mark.parametrize(
    ("more", "field"),
    [
        ({}, "/prompt"),
        ({"prompt": "?", "schema": {"type": "string", "pattern": "(a+)+"}}, "/schema/pattern"),
        ({"prompt": "?", "schema": {"properties": {"x": {"$ref": "http://x"}}}}, "/schema/properties/x/$ref"),
        ({"prompt": "?", "schema": 5}, "/schema"),
        ({"signal": "s", "schema": {}}, "/schema"),
        ({"prompt": "?", "otherwise": 1}, "/otherwise"),
        ({"prompt": "?", "schema": {"type": "boolean"}, "otherwise": 1, "deadline": "2030-01-01T00:00:00Z"}, "/otherwise"),
        ({"prompt": "?", "colour": 1}, "/colour"),
    ],
)
async def test_a_question_that_cannot_be_checked_is_refused(api: Api, more: dict[str, Any], field: str) -> None:
    answer = await api.call("POST", f"/tasks/{ID}/suspend", {**HOLDER, **more})
    assert (answer.status, answer.json.get("field")) == (422, field), answer
    assert not api.native.proposed


async def test_an_answer_is_checked_against_the_question_it_is_for(api: Api) -> None:
    question = {"epoch": 4, "waits_for": {"name": "pay", "prompt": "Pay?", "schema": FORM}}
    api.native.questions[uuid_bytes(ID)] = json.dumps(question).encode()
    for wrong, field in [({"approved": 1}, "/approved"), ({}, "/approved"), ({"approved": True, "amount": 11}, "/amount")]:
        refused = await api.call("POST", f"/tasks/{ID}/input", wrong)
        assert (refused.status, refused.json["field"]) == (422, field), refused
    assert not api.native.proposed
    taken = await api.call("POST", f"/tasks/{ID}/input", {"approved": True, "amount": 3})
    assert taken.status == 200, taken
    assert api.native.proposed == [("give_input", {"task_id": ID, "epoch": 4, "value": {"approved": True, "amount": 3}})]
    late = await api.call("POST", f"/tasks/{ID}/input?epoch=3", {"approved": True})
    assert (late.status, late.json["code"]) == (409, "stale_epoch")


async def test_a_question_without_a_schema_accepts_any_json(api: Api) -> None:
    api.native.questions[uuid_bytes(ID)] = b'{"epoch": 4, "waits_for": {"schema": null}}'
    assert (await api.call("POST", f"/tasks/{ID}/input", b"false")).status == 200
    assert (await api.call("POST", f"/tasks/{ID}/input", b"")).status == 400
    assert (await api.call("POST", f"/tasks/{ID}/input", b"{")).status == 400
    assert (await api.call("POST", f"/tasks/{ID}/input", b'"' + b"x" * 65_536 + b'"')).status == 413
    assert [fields["value"] for _, fields in api.native.proposed] == [False]


async def test_a_signal_carries_its_body(api: Api) -> None:
    answer = await api.call("POST", "/signals/paid?tenant=b", {"amount": 5})
    assert (answer.status, answer.json) == (200, {"name": "paid", "revision": 7})
    assert api.native.proposed == [("send_signal", {"tenant": "b", "name": "paid", "value": {"amount": 5}})]


async def test_a_call_for_bids_ends_a_poll_once_and_the_next_poll_carries_the_bid(api: Api) -> None:
    api.native.agent_epochs["a"] = 3
    api.native.called = json.dumps([{"task_id": ID, "round": 1}]).encode()
    first = await api.call("POST", "/agents/a/poll", {"agent_epoch": 3, "wait_ms": 30_000})
    assert [(call["task_id"], call["round"]) for call in first.json["calls"]] == [(ID, 1)]
    waiting = asyncio.create_task(api.call("POST", "/agents/a/poll", {"agent_epoch": 3, "wait_ms": 30_000, "poll_seq": 1}))
    await api.native.until(lambda: api.native.watched.get("a"))
    assert not waiting.done(), "the same call for bids must not end a second poll"
    bid = {"task_id": ID, "round": 1, "cost": 5, "p90_ms": 100}
    answer = await api.call("POST", "/agents/a/poll", {"agent_epoch": 3, "poll_seq": 2, "bids": [bid]})
    assert answer.status == 200, answer
    await waiting
    sent = {"task_id": ID, "round": 1, "cost": 5, "p90_ms": 100, "valid_ms": 60_000}
    assert api.native.proposed == [("place_bids", {"agent_id": "a", "agent_epoch": 3, "bids": [sent]})]


async def test_a_bid_needs_a_duration_or_a_refusal(api: Api) -> None:
    api.native.agent_epochs["a"] = 3
    answer = await api.call("POST", "/agents/a/poll", {"agent_epoch": 3, "bids": [{"task_id": ID, "round": 1}]})
    assert (answer.status, answer.json["field"]) == (422, "/bids/0/p90_ms")
    refusal = {"task_id": ID, "round": 1, "refuse": "busy"}
    assert (await api.call("POST", "/agents/a/poll", {"agent_epoch": 3, "bids": [refusal]})).status == 200
    assert api.native.proposed[0][1]["bids"] == [{"task_id": ID, "round": 1, "refusal": "busy"}]


async def test_negotiation_terms_are_part_of_the_submit(api: Api) -> None:
    terms = {"about": "deadline", "round_ms": 500}
    assert (await api.call("POST", "/tasks/distributed", {"task_type": "t", "negotiate": terms})).status == 202
    [spec] = api.native.proposed[0][1]["tasks"]
    assert spec["sharing"]["negotiate"] == {"matter": "deadline", "round_ms": 500}
    gang = {"task_type": "t", "negotiate": terms, "gang": {"id": "g", "size": 2}}
    assert (await api.call("POST", "/tasks/distributed", gang)).json["field"] == "/negotiate"


async def test_another_deadline_is_offered(api: Api) -> None:
    answer = await api.call("POST", f"/negotiations/{ID}/offer", {"deadline": "2030-01-01T00:00:00Z"})
    assert answer.status == 200, answer
    assert api.native.proposed == [("offer_deadline", {"task_id": ID, "deadline_wall_us": 1_893_456_000_000_000})]
    api.native.decide = lambda name, fields: {"refusal": 65, "detail": "there are at most 3 rounds"}
    over = await api.call("POST", f"/negotiations/{ID}/offer", {"deadline": "2030-01-01T00:00:00Z"})
    assert (over.status, over.json["code"]) == (409, "negotiation_over")
    assert (await api.call("GET", f"/negotiations/{ID}")).status == 404


async def test_a_type_listed_twice_in_a_schema_is_checked_once(api: Api) -> None:
    """Checking both copies would double the work at each of the 50 levels."""
    schema: dict[str, Any] = {"type": "string"}
    for _ in range(50):
        schema = {"type": ["array", "array"], "items": schema}
    body = {"agent_id": "a", "epoch": 1, "prompt": "x", "schema": schema}
    assert (await api.call("POST", f"/tasks/{ID}/suspend", body)).status == 200
