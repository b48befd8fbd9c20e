"""Tests the HTTP API for the read and write claims of tasks and for the conflicts between them."""

from typing import Any

import pytest

from .fake import Api

TASK = "0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f506"


async def test_claims_and_the_conflict_policy_reach_the_state_machine(api: Api) -> None:
    policy = {"prefer": "newest", "loser": "cancel"}
    body = {"task_type": "t", "reads": ["doc:*"], "writes": ["doc:42", "state/k"], "conflict_policy": policy}
    assert (await api.call("POST", "/tasks/distributed", body)).status == 202
    shared = api.native.proposed[-1][1]["tasks"][0]["sharing"]
    assert (shared["reads"], shared["writes"], shared["rule"]) == (["doc:*"], ["doc:42", "state/k"], policy)
    assert (await api.call("POST", "/tasks/distributed", {"task_type": "t", "conflict_policy": "wait"})).status == 202
    assert api.native.proposed[-1][1]["tasks"][0]["sharing"] == {"rule": "wait"}


@pytest.mark.parametrize(
    ("given", "field"),
    [
        ({"writes": ["*"]}, "/writes/0"),
        ({"reads": ["a", "*.txt"]}, "/reads/1"),
        ({"writes": [""]}, "/writes/0"),
        ({"writes": ["é" * 600]}, "/writes/0"),
        ({"writes": ["a"] * 65}, "/writes"),
        ({"conflict_policy": "first"}, "/conflict_policy"),
        ({"conflict_policy": {"loser": "wait"}}, "/conflict_policy"),
        ({"conflict_policy": {"rule": "reject", "loser": "cancel"}}, "/conflict_policy"),
        ({"conflict_policy": {"rule": "priority", "prefer": "oldest"}}, "/conflict_policy"),
        ({"conflict_policy": {"prefer": "best"}}, "/conflict_policy/prefer"),
    ],
)
async def test_invalid_claims_and_conflict_policies_are_rejected(api: Api, given: dict[str, Any], field: str) -> None:
    answer = await api.call("POST", "/tasks/distributed", {"task_type": "t", **given})
    assert (answer.status, answer.json["field"]) == (422, field)
    assert api.native.proposed == []


async def test_a_result_based_on_a_stale_read_returns_its_conflict_id(api: Api) -> None:
    api.native.decide = lambda name, fields: {"conflict": "17-0"} if name == "complete" else {}
    reads = {"k": 3, "none": 0}
    body = {"agent_id": "a", "epoch": 1, "result": 1, "read_revisions": reads}
    answer = await api.call("POST", f"/tasks/{TASK}/complete", body)
    assert (answer.status, answer.json["conflict"]) == (200, "17-0")
    assert api.native.proposed[-1][1]["reads"] == reads
    refused = await api.call("POST", f"/tasks/{TASK}/complete", {**body, "read_revisions": {"k": -1}})
    assert refused.status == 422


async def test_conflicts_are_read_listed_and_resolved(api: Api) -> None:
    assert (await api.call("GET", "/conflicts/17-0")).json["id"] == "17-0"
    assert (await api.call("GET", "/conflicts/17-1")).status == 404
    assert (await api.call("GET", f"/conflicts?kind=resource&open=true&task={TASK}&limit=5")).status == 200
    assert api.native.queries[-1] == {
        "tenant": "default", "limit": 5, "count": False, "kind": "resource", "task": TASK, "open": True,
    }  # fmt: skip
    assert (await api.call("GET", "/conflicts?kind=other")).status == 422
    decided = await api.call("POST", "/conflicts/17-0/resolve", {"winner": TASK, "loser": "rollback"})
    assert (decided.status, decided.json["id"]) == (200, "17-0")
    fields = {"tenant": "default", "revision": 17, "position": 0, "winner": TASK, "loser": "rollback"}
    assert api.native.proposed[-1] == ("resolve_conflict", fields)
    assert (await api.call("POST", "/conflicts/x/resolve", {"winner": TASK})).status == 404
    assert (await api.call("POST", "/conflicts/17-0/resolve", {"winner": "x" * 36})).json["field"] == "/winner"
    api.native.decide = lambda name, fields: {"refusal": 50, "detail": "settled"}
    answer = await api.call("POST", "/conflicts/17-0/resolve", {"winner": TASK})
    assert (answer.status, answer.json["code"]) == (409, "settled")


async def test_conflicts_can_be_streamed(api: Api) -> None:
    reader, writer = await api.open("GET", "/conflicts?follow=true")
    assert b" 200 " in await reader.readline()
    assert b"text/event-stream" in await reader.readuntil(b"\r\n\r\n")
    writer.close()
    assert (await api.call("GET", "/conflicts?follow=true&kind=state")).json["field"] == "kind"


async def test_conflict_policies_can_be_set_in_the_settings(api: Api) -> None:
    conflicts = {"keys": {"doc:*": "priority"}, "task_types": {"deploy": {"prefer": "newest", "loser": "cancel"}}}
    assert (await api.call("PUT", "/settings", {"conflicts": conflicts})).status == 200
    assert api.native.proposed[-1][1]["value"] == {"conflicts": conflicts}
    answer = await api.call("PUT", "/settings", {"conflicts": {"keys": {"doc:*": "best"}}})
    assert answer.status == 422
