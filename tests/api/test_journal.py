"""Tests the journal's routes on a real node. Every response is also validated against /openapi.json."""

from __future__ import annotations

from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from taskquorum.common.protocol import JOURNAL_LABEL, STEPS_LABEL

from .real_node import Life, real_node


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Life]:
    async with real_node(tmp_path) as life:
        await life.join(STEPS_LABEL, JOURNAL_LABEL)
        yield life


class Attempt:
    """Sends requests on behalf of the agent that holds a task."""

    def __init__(self, node: Life, task_id: str, claim: dict[str, Any]) -> None:
        self.node, self.id, self.claim = node, task_id, claim

    @classmethod
    async def first(cls, node: Life, **fields: Any) -> Attempt:
        task_id = await node.submit(**fields)
        return cls(node, task_id, await node.assign(task_id))

    async def resume(self) -> None:
        self.claim = await self.node.assign(self.id)

    async def post(self, path: str, **body: Any) -> Any:
        return await self.node.ok("POST", f"/tasks/{self.id}/{path}", self.claim | body)

    async def record(self, *steps: dict[str, Any], **body: Any) -> Any:
        return await self.post("steps", steps=steps, generation=(await self.page())["generation"], **body)

    async def suspend(self, **body: Any) -> Any:
        return await self.post("steps/await", seen_number=(await self.page())["last_number"], **body)

    async def page(self) -> Any:
        return await self.node.ok("GET", f"/tasks/{self.id}/steps")

    async def rows(self) -> dict[str, Any]:
        return {row["name"]: row for row in (await self.page())["items"]}

    async def task(self) -> Any:
        return await self.node.ok("GET", f"/tasks/distributed/{self.id}")

    async def assignments(self) -> Any:
        poll = {"agent_epoch": self.node.agent_epoch, "held": []}
        return (await self.node.ok("POST", "/agents/a/poll", poll))["assignments"]


def step(name: str, result: Any = 1, called_after: int = 0, **fields: Any) -> dict[str, Any]:
    return {"name": name, "kind": "step", "result": result, "called_after": called_after} | fields


def question(name: str, **fields: Any) -> dict[str, Any]:
    return {"name": name, "kind": "question", "status": "asked", "question": {"name": name, "prompt": f"{name}?"} | fields}


def wait(name: str, signal: str) -> dict[str, Any]:
    return {"name": name, "kind": "signal", "status": "asked", "question": {"signal": signal}}


async def refusal(node: Life, path: str, body: Any, **headers: str) -> tuple[int, str, str | None]:
    response = await node.api.call("POST", path, body, **headers)
    return response.status, response.json.get("code"), response.json.get("field")


async def test_an_entry_is_shown_as_it_was_recorded_and_keeps_its_order_when_it_is_marked(node: Life) -> None:
    attempt = await Attempt.first(node, retry={"max_attempts": 5})
    outer = {"name": "outer", "key": "k", "n": 2}
    error = {"code": "ValueError", "message": "no", "details": {"args": ["no"]}}
    recorded = await attempt.record(
        {**outer, "kind": "step", "status": "open"},
        step("inner", {"a": None}, parent=outer, notes={"fingerprint": "f"}),
        step("broken", called_after=2, status="failed", error=error),
        notes={"exact": ["inner"]},
    )
    assert (recorded["replayed"], recorded["last_number"]) == (False, 3)
    await attempt.record({"name": "inner", "status": "cancel", "cancelled_after": 0})
    page, rows = await attempt.page(), await attempt.rows()
    assert (page["last_number"], page["notes"], page["failures"], page["max_attempts"]) == (4, {"exact": ["inner"]}, 0, 5)
    assert (rows["outer"]["status"], "order" in rows["outer"]) == ("open", False)
    kept = {"kind": "step", "result": {"a": None}, "parent": outer, "notes": {"fingerprint": "f"}}
    assert rows["inner"].items() >= (kept | {"number": 4, "order": 2, "cancelled_after": 0}).items()
    assert rows["broken"].items() >= {"order": 3, "called_after": 2, "error": error}.items()
    assert (await attempt.task())["requirements"]["labels"] == {STEPS_LABEL: "true", JOURNAL_LABEL: "true"}


async def test_a_retried_request_does_not_reopen_an_entry_again(node: Life) -> None:
    attempt = await Attempt.first(node)
    await attempt.record(step("s", status="failed", error={"code": "boom"}), sequence=1)
    request = ({"name": "s", "status": "reopen"}, step("s", 7))
    assert not (await attempt.record(*request, sequence=2))["replayed"]
    before = await attempt.rows()
    assert (await attempt.record(*request, sequence=2))["replayed"]
    assert await attempt.rows() == before
    assert (before["s"]["result"], "reopened" in before["s"]) == (7, False)


async def test_a_task_keeps_its_first_32_different_warnings(node: Life) -> None:
    attempt = await Attempt.first(node)
    assert "warnings" not in await attempt.task()
    warnings = [{"code": "step_changed", "message": f"step {n}"} for n in range(40)]
    await attempt.record(warnings=warnings[:2] * 2)
    assert (await attempt.task())["warnings"] == warnings[:2]
    await attempt.record(warnings=warnings)
    assert (await attempt.task())["warnings"] == (await attempt.page())["warnings"] == warnings[:32]


async def test_a_sleep_until_a_date_ends_after_the_time_that_is_left(node: Life) -> None:
    attempt = await Attempt.first(node)
    until = datetime.now(UTC) + timedelta(days=2)
    recorded = await attempt.record({"name": "nap", "kind": "sleep", "status": "sleeping", "until": until.isoformat()})
    row = (await attempt.rows())["nap"]
    assert timedelta(microseconds=row["until_cluster_us"] - recorded["cluster_us"]) == until - datetime.fromisoformat(row["at"])


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ({"steps": [step("s", notes=[1])]}, (422, "invalid", "/steps/0/notes")),
        ({"steps": [step("s", notes={"a": "x" * (256 << 10)})]}, (413, "payload_too_large", "/steps/0/notes")),
        ({"steps": [], "notes": {"a": "x" * 8192}}, (413, "payload_too_large", "/notes")),
        (
            {"steps": [step("s", status="failed", error={"code": "c", "details": "x" * 16384})]},
            (413, "payload_too_large", "/steps/0/error/details"),
        ),
        ({"steps": [step("s", status="asked")]}, (422, "invalid", "/steps/0/question")),
        ({"steps": [question("q", prompt="")]}, (422, "missing_field", "/steps/0/question/prompt")),
        ({"steps": [question("q", otherwise=None)]}, (422, "invalid", "/steps/0/question/otherwise")),
    ],
)
async def test_a_malformed_record_is_refused_with_its_field(node: Life, body: dict[str, Any], expected: Any) -> None:
    attempt = await Attempt.first(node)
    assert await refusal(node, f"/tasks/{attempt.id}/steps", attempt.claim | body) == expected
    assert await attempt.rows() == {}


async def test_an_agent_without_the_label_cannot_write_entries(tmp_path: Path) -> None:
    async with real_node(tmp_path) as node:
        await node.join(STEPS_LABEL)
        attempt = await Attempt.first(node)
        body = attempt.claim | {"steps": [step("s")]}
        assert await refusal(node, f"/tasks/{attempt.id}/steps", body) == (409, "journal_unsupported", None)
        await attempt.record({"name": "s"})
        assert not {"kind", "order", "called_after"} & (await attempt.rows())["s"].keys()


async def test_each_answer_goes_to_the_question_that_it_names_and_fits_its_schema(node: Life) -> None:
    attempt = await Attempt.first(node)
    await attempt.record(question("five", schema={"type": "boolean"}), question("many", schema={"type": "integer"}))
    task = await attempt.task()
    five, many = task["questions"]
    assert (task["status"], "waits_for" in task, five["prompt"], many["prompt"]) == ("running", False, "five?", "many?")
    path = f"/tasks/{attempt.id}/input?question={many['id']}"
    assert (await refusal(node, path, True))[0] == 422
    assert (await node.ok("POST", path, 9000))["status"] == "running"
    assert await refusal(node, path, 1) == (409, "wrong_state", "question")
    rows = await attempt.rows()
    assert (rows["many"]["result"], rows["five"]["status"]) == (9000, "asked")
    assert (await attempt.task())["questions"] == [five]


async def test_an_answer_that_the_agent_has_not_read_keeps_the_task_from_suspending(node: Life) -> None:
    attempt = await Attempt.first(node)
    seen_number = (await attempt.record(question("a"), question("b")))["last_number"]
    await node.ok("POST", f"/tasks/{attempt.id}/input?question={seen_number}", True)
    assert (await attempt.post("steps/await", seen_number=seen_number))["status"] == "ready"


@pytest.mark.parametrize("suspends", [True, False])
async def test_an_unnamed_answer_reaches_none_of_several_questions(node: Life, suspends: bool) -> None:
    attempt = await Attempt.first(node)
    await attempt.record(question("ls"), question("drop"))
    if suspends:
        assert (await attempt.suspend())["status"] == "input_required"
    assert (await refusal(node, f"/tasks/{attempt.id}/input", True))[:2] == (409, "question_needed")
    rows = await attempt.rows()
    assert (rows["ls"]["status"], rows["drop"]["status"]) == ("asked", "asked")


async def test_a_question_without_a_schema_rejects_text(node: Life) -> None:
    attempt = await Attempt.first(node)
    await attempt.record(question("send"))
    assert (await refusal(node, f"/tasks/{attempt.id}/input", "No"))[:2] == (422, "invalid")
    await node.ok("POST", f"/tasks/{attempt.id}/input", False)
    assert (await attempt.rows())["send"]["result"] is False


async def test_an_epoch_is_accepted_as_long_as_it_refers_to_the_same_question(node: Life) -> None:
    attempt = await Attempt.first(node)
    await attempt.record(question("first"))
    read_at = (await attempt.suspend(until_cluster_us=(await attempt.page())["cluster_us"] + 1_000_000))["epoch"]
    assert (await node.ok("GET", f"/tasks/distributed/{attempt.id}?wait_ms=20000&until=ready"))["status"] == "ready"
    await attempt.resume()
    await node.ok("POST", f"/tasks/{attempt.id}/input?epoch={read_at}", True)
    await attempt.record(question("second"))
    await attempt.suspend()
    assert (await attempt.task())["waits_for"]["name"] == "second"
    assert (await refusal(node, f"/tasks/{attempt.id}/input?epoch={read_at}", True))[:2] == (409, "stale_epoch")


async def test_a_passed_deadline_gives_a_default_of_null(node: Life) -> None:
    attempt = await Attempt.first(node)
    await attempt.record(question("q", deadline=datetime.now(UTC).isoformat(), otherwise=None))
    await attempt.post("steps/await", seen_number=1)
    assert (await node.ok("GET", f"/tasks/distributed/{attempt.id}?wait_ms=20000&until=ready"))["status"] == "ready"
    assert (await attempt.rows())["q"].items() >= {"status": "completed", "result": None}.items()


async def test_the_question_of_the_older_route_has_an_id_and_can_be_answered_by_it(node: Life) -> None:
    attempt = await Attempt.first(node)
    await attempt.post("suspend", name="pay", prompt="Pay?")
    task = await attempt.task()
    [asked] = task["questions"]
    assert asked == task["waits_for"] | {"id": asked["id"]}
    assert (await refusal(node, f"/tasks/{attempt.id}/input?question=1", True))[:2] == (409, "wrong_state")
    await node.ok("POST", f"/tasks/{attempt.id}/input?question={asked['id']}", True)
    await attempt.resume()
    assert (await attempt.assignments())[0]["answers"] == [{"name": "pay", "from": "input", "value": True}]


async def test_addressed_signals_are_taken_in_order_and_once_for_each_idempotency_key(node: Life) -> None:
    attempt = await Attempt.first(node)
    path = f"/tasks/{attempt.id}/signals/vote"
    for key, value in [("a", 1), ("a", 1), ("b", 2), ("c", 3)]:
        await node.ok("POST", path, value, Idempotency_Key=key)
    assert (await refusal(node, path, 9, Idempotency_Key="a"))[:2] == (422, "idempotency_mismatch")
    assert (await attempt.task())["signals_queued"] == {"vote": 3}
    assert (await attempt.record(wait("x", "vote"), wait("y", "vote")))["last_number"] == 4
    assert {name: row["result"] for name, row in (await attempt.rows()).items()} == {"x": 1, "y": 2}
    await attempt.post("complete")
    assert (await refusal(node, path, 4))[:2] == (409, "wrong_state")


async def test_a_task_cancelled_while_suspended_gets_one_attempt_to_clean_up(node: Life) -> None:
    attempt = await Attempt.first(node)
    await attempt.record(question("q"))
    await attempt.suspend()
    bulk = {"action": "cancel", "filter": {"task_type": "t"}}
    assert (await node.ok("POST", "/tasks/bulk", bulk))["items"] == [{"id": attempt.id, "status": "ready"}]
    assert (await node.ok("POST", "/tasks/bulk", bulk))["matched"] == 0
    task = await attempt.task()
    assert (task["cancel_requested"], "questions" in task) == (True, False)
    await attempt.resume()
    assert [assignment["cancel_requested"] for assignment in await attempt.assignments()] == [True]
    await attempt.record(step("clean up"))
    assert (await attempt.task())["status"] == "cancelling"
    held = {"agent_epoch": node.agent_epoch, "held": [{"task_id": attempt.id, "epoch": attempt.claim["epoch"]}]}
    assert (await node.ok("POST", "/agents/a/poll", held))["commands"] == []
    assert (await attempt.post("complete"))["status"] == "cancelled"


async def test_a_cancel_between_the_assignment_and_its_delivery_still_lets_the_task_clean_up(node: Life) -> None:
    attempt = await Attempt.first(node)
    await attempt.record(step("s"))
    await attempt.suspend()
    await attempt.resume()
    assert (await node.ok("POST", f"/tasks/{attempt.id}/cancel"))["status"] == "cancelling"
    assert [assignment["cancel_requested"] for assignment in await attempt.assignments()] == [True]


async def completed_order(node: Life) -> Attempt:
    """Creates a completed task with the journal entries quote (1), draft (2), charge (3, an effect) and receipt (4)."""
    attempt = await Attempt.first(node, task_data={"to": "rob"}, labels={"team": "a"})
    await attempt.record(step("quote"), step("draft", 2, 1), step("charge", 3, 2, kind="effect"), step("receipt", 4, 3))
    await attempt.post("complete", result="done")
    return attempt


async def test_a_retry_from_a_step_deletes_what_followed_and_lists_the_effects_that_stay(node: Life) -> None:
    attempt = await completed_order(node)
    assert await refusal(node, f"/tasks/{attempt.id}/retry", {"from_step": 9}) == (422, "invalid", "/from_step")
    retried = await node.ok("POST", f"/tasks/{attempt.id}/retry", {"from_step": 2, "task_data": {"to": "bob"}})
    assert (retried["status"], retried["kept_count"]) == ("ready", 1)
    assert retried["kept"] == [{"number": 5, "name": "charge", "key": "", "n": 0}]
    rows = await attempt.rows()
    assert (list(rows), rows["charge"]["reopened"], rows["charge"]["result"]) == (["quote", "charge"], True, 3)
    assert ((await attempt.task())["result"], (await attempt.page())["data_version"]) == (None, 1)
    assert (await refusal(node, f"/tasks/{attempt.id}/retry", {"from_step": 1}))[:2] == (409, "wrong_state")


async def test_a_fork_is_created_once_and_leaves_the_original_as_it_was(node: Life) -> None:
    original = await completed_order(node)
    before, path, body = await original.rows(), f"/tasks/{original.id}/fork", {"from_step": 2}
    forked = await node.ok("POST", path, body, Idempotency_Key="k")
    assert await node.ok("POST", path, body, Idempotency_Key="k") == forked
    assert (await refusal(node, path, {"from_step": 1}, Idempotency_Key="k"))[:2] == (422, "idempotency_mismatch")
    fork = Attempt(node, forked["id"], {})
    task = await fork.task()
    assert (task["status"], task["forked_from"]) == ("ready", original.id)
    assert (task["task_data"], task["labels"]) == ({"to": "rob"}, {"team": "a"})
    assert (list(await fork.rows()), [effect["name"] for effect in forked["kept"]]) == (["quote", "charge"], ["charge"])
    assert (await original.rows(), (await original.task())["status"]) == (before, "completed")


@pytest.mark.parametrize(
    ("path", "body", "scopes"),
    [
        ("fork", {"from_step": 1}, {"submit"}),
        ("retry", {"from_step": 1}, {"submit", "operate"}),
        ("signals/vote", 1, {"submit", "work"}),
        ("input?question=1", True, {"submit"}),
    ],
)
async def test_a_route_needs_one_of_its_scopes_and_hides_other_tenants_tasks(
    node: Life, path: str, body: Any, scopes: set[str]
) -> None:
    attempt = await Attempt.first(node, tenant="red")
    await attempt.record(question("q"))
    node.api.guard()

    async def status_for(scope: str, tenant: str) -> int:
        node.api.token = node.api.make_token(scope, tenant=tenant)
        return (await node.api.call("POST", f"/tasks/{attempt.id}/{path}", body)).status

    assert {await status_for(scope, "blue") for scope in scopes} == {404}
    statuses = {scope: await status_for(scope, "red") for scope in ("read", "submit", "work", "operate")}
    assert {scope for scope, status in statuses.items() if status != 403} == scopes
    assert 404 not in statuses.values()


async def test_a_fork_belongs_to_the_originals_tenant_and_counts_against_its_limit(node: Life) -> None:
    await node.ok("PUT", "/tenants/red", {"max_live": 2})
    attempt = await Attempt.first(node, tenant="red")
    await attempt.record(step("s"))
    forked = await node.ok("POST", f"/tasks/{attempt.id}/fork", {"from_step": 1})
    assert (await node.show(forked["id"]))["tenant"] == "red"
    assert (await refusal(node, f"/tasks/{attempt.id}/fork", {"from_step": 1}))[:2] == (429, "tenant_limit")


ID = "0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f506"
HOLDER = {"agent_id": "a", "epoch": 1}
