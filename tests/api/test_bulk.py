"""One action on many tasks: what is looked for, what is proposed, and what stays as it is."""

import json
from typing import Any

import pytest

from .fake import Api

IDS = [f"0193e5a0-0000-7000-8000-{number:012}" for number in range(7)]


@pytest.fixture
def stored(api: Api) -> Api:
    """Five tasks run and two are ready, in pages of three rows."""
    tasks = [{"id": task_id, "status": "running" if at < 5 else "ready"} for at, task_id in enumerate(IDS)]

    def page(query: bytes) -> tuple[int, bytes, str | None, int | None]:
        asked = json.loads(query)
        api.native.queries.append(asked)
        fits = [task for task in tasks if task["status"] == asked["status"]]
        start = int(asked.get("cursor", 0))
        end = min(start + 3, start + asked["limit"], len(fits))
        return 9, json.dumps(fits[start:end]).encode(), str(end) if end < len(fits) else None, None

    api.native.tasks = page  # type: ignore[method-assign]
    return api


async def test_what_matches_is_cancelled_page_by_page(stored: Api) -> None:
    refused = {"refusal": 4, "detail": "it has ended"}
    stored.native.decide = lambda name, fields: refused if fields["task_id"] == IDS[1] else {"status": 12}
    answer = await stored.call("POST", "/tasks/bulk", {"action": "cancel", "filter": {"task_type": "t", "label": "a=b"}})
    shown = answer.json
    assert (shown["matched"], shown["done"], shown["more"]) == (7, 6, False)
    assert shown["items"][0] == {"id": IDS[0], "status": "cancelled"} and shown["items"][1]["error"]["code"] == "wrong_state"
    expected = {"grace_ms": 30_000}
    assert stored.native.proposed == [("cancel", {"task_id": task_id, **expected}) for task_id in IDS]
    assert stored.native.queries[0]["task_type"] == "t" and stored.native.queries[0]["label"] == ["a", "b"]


async def test_a_limit_and_a_dry_run_are_kept(stored: Api) -> None:
    body = {"action": "reschedule", "filter": {"task_type": "t"}, "limit": 4, "dry_run": True}
    shown = (await stored.call("POST", "/tasks/bulk", body)).json
    assert [item["id"] for item in shown["items"]] == IDS[:4]
    assert (shown["done"], shown["more"], stored.native.proposed) == (0, True, [])


@pytest.mark.parametrize(
    ("change", "field"),
    [
        ({"filter": {}}, "/filter"), ({"filter": {"status": "completed"}}, "/filter/status"), ({"limit": 1001}, "/limit"),
        ({"action": "retry", "filter": {"status": "running"}}, "/filter/status"), ({"action": "delete"}, "/action"),
    ],
)  # fmt: skip
async def test_what_makes_no_sense_changes_nothing(stored: Api, change: dict[str, Any], field: str) -> None:
    body = {"action": "cancel", "filter": {"task_type": "t"}, **change}
    answer = await stored.call("POST", "/tasks/bulk", body)
    assert (answer.status, answer.json["field"], stored.native.proposed) == (422, field, [])


async def test_each_action_needs_the_scope_of_its_call(stored: Api) -> None:
    stored.guard()
    stored.token = stored.make_token("submit")
    statuses = {
        action: (await stored.call("POST", "/tasks/bulk", {"action": action, "filter": {"task_type": "t"}})).status
        for action in ("cancel", "retry", "reschedule")
    }
    assert statuses == {"cancel": 200, "retry": 200, "reschedule": 403}


async def test_the_log_says_who_used_an_operators_rights(stored: Api) -> None:
    stored.guard()
    stored.token = stored.make_token("operate", "submit")
    for action, recorded in (("cancel", False), ("reschedule", True)):
        stored.native.proposed.clear()
        await stored.call("POST", "/tasks/bulk", {"action": action, "filter": {"task_type": "t"}})
        assert [name for name, _ in stored.native.proposed] == [action] * 7 + ["audit"] * recorded
