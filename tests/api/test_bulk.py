"""Tests bulk actions: which tasks are selected, which commands are proposed, and which requests change nothing."""

import json
from typing import Any

import pytest

from .fake import Api

IDS = [f"0193e5a0-0000-7000-8000-{number:012}" for number in range(7)]


@pytest.fixture
def stored(api: Api) -> Api:
    """Provides an API with five running and two ready tasks, listed in pages of three."""
    tasks = [{"id": task_id, "status": "running" if at < 5 else "ready", "parent": None} for at, task_id in enumerate(IDS)]

    def page(query: bytes) -> tuple[int, bytes, str | None, int | None]:
        asked = json.loads(query)
        api.native.queries.append(asked)
        fits = [task for task in tasks if task["status"] in asked["status"].split(",")]
        start = int(asked.get("cursor", 0))
        end = min(start + 3, start + asked["limit"], len(fits))
        return 9, json.dumps(fits[start:end]).encode(), str(end) if end < len(fits) else None, None

    api.native.tasks = page  # type: ignore[method-assign]
    return api


async def test_matching_tasks_are_cancelled_page_by_page(stored: Api) -> None:
    refused = {"refusal": 4, "detail": "it has ended"}
    stored.native.decide = lambda name, fields: refused if fields["task_id"] == IDS[1] else {"status": 12}
    answer = await stored.call("POST", "/tasks/bulk", {"action": "cancel", "filter": {"task_type": "t", "label": "a=b"}})
    shown = answer.json
    assert (shown["matched"], shown["done"], shown["more"]) == (7, 6, False)
    assert shown["items"][0] == {"id": IDS[0], "status": "cancelled"} and shown["items"][1]["error"]["code"] == "wrong_state"
    expected = {"grace_ms": 30_000}
    assert stored.native.proposed == [("cancel", {"task_id": task_id, **expected}) for task_id in IDS]
    assert stored.native.queries[0]["task_type"] == "t" and stored.native.queries[0]["label"] == ["a", "b"]


async def test_limit_and_dry_run_are_respected(stored: Api) -> None:
    body = {"action": "reschedule", "filter": {"task_type": "t"}, "limit": 4, "dry_run": True}
    shown = (await stored.call("POST", "/tasks/bulk", body)).json
    assert [item["id"] for item in shown["items"]] == IDS[:4]
    assert (shown["done"], shown["more"], stored.native.proposed) == (0, True, [])
    rest = (await stored.call("POST", "/tasks/bulk", body | {"cursor": shown["next_cursor"]})).json
    assert ([item["id"] for item in rest["items"]], rest["more"], rest["next_cursor"]) == (IDS[4:], False, None)


@pytest.mark.parametrize(
    ("change", "field"),
    [
        ({"filter": {}}, "/filter"), ({"filter": {"status": "completed"}}, "/filter/status"), ({"limit": 1001}, "/limit"),
        ({"action": "retry", "filter": {"status": "running"}}, "/filter/status"), ({"action": "delete"}, "/action"),
        ({"filter": {"top_level": True}}, "/filter"), ({"count": True}, "/count"),
        ({"filter": {"status": ["ready", "failed"]}}, "/filter/status"),
    ],
)  # fmt: skip
async def test_an_invalid_bulk_request_changes_nothing(stored: Api, change: dict[str, Any], field: str) -> None:
    body = {"action": "cancel", "filter": {"task_type": "t"}, **change}
    answer = await stored.call("POST", "/tasks/bulk", body)
    assert (answer.status, answer.json["field"], stored.native.proposed) == (422, field, [])


async def test_each_bulk_action_needs_the_same_scope_as_its_single_task_route(stored: Api) -> None:
    stored.guard()
    stored.token = stored.make_token("submit")
    statuses = {
        action: (await stored.call("POST", "/tasks/bulk", {"action": action, "filter": {"task_type": "t"}})).status
        for action in ("cancel", "retry", "reschedule")
    }
    assert statuses == {"cancel": 200, "retry": 200, "reschedule": 403}


async def test_a_cursor_needs_the_read_scope(stored: Api) -> None:
    stored.guard()
    body = {"action": "cancel", "filter": {"task_type": "t"}, "dry_run": True, "cursor": "3"}
    for scopes, status in ((("submit",), 403), (("submit", "read"), 200)):
        stored.token = stored.make_token(*scopes)
        assert (await stored.call("POST", "/tasks/bulk", body)).status == status


async def test_bulk_actions_that_need_the_operate_scope_are_audited(stored: Api) -> None:
    stored.guard()
    stored.token = stored.make_token("operate", "submit")
    for action, recorded in (("cancel", False), ("reschedule", True)):
        stored.native.proposed.clear()
        await stored.call("POST", "/tasks/bulk", {"action": action, "filter": {"task_type": "t"}})
        assert [name for name, _ in stored.native.proposed] == [action] * 7 + ["audit"] * recorded
