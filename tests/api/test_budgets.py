"""Tests budgets and quotas over HTTP: the proposed commands, the cost estimates of tasks, and validation errors."""

from __future__ import annotations

from typing import Any

import pytest

from taskquorum.common.ids import uuid_bytes

from .fake import Api

TASK = "0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f506"
LEARNED = {"agents": 1, "at_once": 1, "runs": [], "cost": {"tokens": 900, "calls": 2}}


async def test_a_budget_is_written_and_shown(api: Api) -> None:
    api.native.decide = lambda name, fields: {"key_version": 1}
    answer = await api.call("PUT", "/budgets/b?tenant=t", {"limits": {"tokens": 5}, "parent": "p"}, If_None_Match="*")
    assert (answer.status, answer.headers["etag"]) == (201, '"7"')
    fields = {"tenant": "t", "id": "b", "condition": {"absent": True}, "limits": {"tokens": 5}, "parent": "p"}
    assert api.native.proposed == [("put_budget", fields)]
    assert (await api.call("GET", "/budgets/b?tenant=t")).json == answer.json
    assert (await api.call("GET", "/budgets/b")).status == 404
    assert (await api.call("DELETE", "/quotas/q")).json == {"revision": 7}
    assert api.native.proposed[-1] == ("delete_quota", {"tenant": "default", "id": "q"})
    listed = (await api.call("GET", "/quotas?limit=2")).json
    assert (len(listed["items"]), listed["next_cursor"], listed["revision"]) == (1, "next", 9)
    assert api.native.queries[-1] == {"kind": "quota", "tenant": "default", "limit": 2, "count": False}


@pytest.mark.parametrize(
    ("path", "body", "field"),
    [
        ("/budgets/b", {"limits": {}}, "/limits"),
        ("/budgets/b", {"limits": {"tokens": -1}}, "/limits"),
        ("/budgets/b", {"limit": {"tokens": 1}}, "/limit"),
        ("/quotas/q", {"requests_per_minute": 1.5}, "/requests_per_minute"),
        ("/quotas/q", {"rpm": 1}, "/rpm"),
    ],
)
async def test_a_bad_body_names_its_field(api: Api, path: str, body: Any, field: str) -> None:
    answer = await api.call("PUT", path, body)
    assert (answer.status, answer.json["field"]) == (422, field)
    assert api.native.proposed == []


async def test_a_missing_cost_estimate_is_filled_in_from_the_task_types_history(api: Api) -> None:
    api.native.kinds["t"] = LEARNED
    await api.call("POST", "/tasks/distributed", {"task_type": "t", "budget": "b", "cost_estimate": {"tokens": 5}})
    [task] = api.native.proposed[-1][1]["tasks"]
    assert (task["sharing"]["budget"], task["cost_estimate"]) == ("b", {"tokens": 5, "calls": 2})
    await api.call("POST", "/tasks/distributed", {"budget": "b", "tasks": [{"task_type": "t"}]})
    parent, child = api.native.proposed[-1][1]["tasks"]
    assert (parent["sharing"]["budget"], child["cost_estimate"]) == ("b", LEARNED["cost"])
    await api.call("POST", "/tasks/distributed", {"task_type": "t"})
    assert "cost_estimate" not in api.native.proposed[-1][1]["tasks"][0]


@pytest.mark.parametrize(("budget", "cost"), [("", None), ("b", LEARNED["cost"])])
async def test_tasks_added_by_an_attempt_get_a_cost_estimate_if_it_has_a_budget(api: Api, budget: str, cost: Any) -> None:
    api.native.kinds["t"] = LEARNED
    api.native.budgets[uuid_bytes(TASK)] = budget
    await api.call("POST", f"/tasks/{TASK}/expand", {"agent_id": "a", "epoch": 1, "tasks": [{"task_type": "t"}]})
    assert api.native.proposed[-1][1]["tasks"][0].get("cost_estimate") == cost


async def test_an_attempt_reserves_more_budget_with_an_idempotency_key(api: Api) -> None:
    body = {"agent_id": "a", "epoch": 3, "cost": {"tokens": 9}}
    assert (await api.call("POST", f"/tasks/{TASK}/spend", body, Idempotency_Key="k")).json["id"] == TASK
    name, fields = api.native.proposed[-1]
    assert (name, fields["cost"], fields["idempotency_key"], len(fields["body_hash"])) == ("spend", {"tokens": 9}, "k", 32)


@pytest.mark.parametrize(
    ("refusal", "status", "code"),
    [
        (55, 409, "budget_exhausted"),
        (57, 422, "unknown_budget"),
        (58, 422, "unknown_quota"),
    ],
)
async def test_budget_and_quota_rejections_have_their_own_error_codes(api: Api, refusal: int, status: int, code: str) -> None:
    api.native.decide = lambda name, fields: {"refusal": refusal, "field": "/cost_estimate/tokens", "detail": "so it is"}
    answer = await api.call("POST", "/tasks/distributed", {"task_type": "t"})
    assert (answer.status, answer.json["code"], answer.json["field"]) == (status, code, "/cost_estimate/tokens")
