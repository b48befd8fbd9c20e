"""Serves the inbox: a tenant's open questions for people, and the requests of its exhausted budgets."""

from __future__ import annotations

import re
from typing import Any, Final

import msgspec
from msgspec import Raw, Struct

from taskquorum.common.ids import uuid_text
from taskquorum.errors import InvalidError
from taskquorum_server._native import PAGE_ITEMS_MAX
from taskquorum_server.features.budgets.schema import BudgetShown
from taskquorum_server.features.human_input.answers import Question
from taskquorum_server.features.tasks.normalize import DEFAULT_TENANT
from taskquorum_server.http import lists, reads
from taskquorum_server.http.call import Call
from taskquorum_server.node.protocol import Native

PAGE_BYTES_MAX: Final = 1 << 20
"""A page ends early once its questions have this size."""
BUDGET_REQUESTS_MAX: Final = 1_000
BUDGET_PAGES_MAX: Final = 100
"""Maximum number of pages of budgets that are searched for requests."""
_CURSOR: Final = re.compile(r"(\d{1,18})\.([0-9a-f]{32})\.(\d{1,18})", re.ASCII)
_Position = tuple[int, bytes, int]
"""The creation time and id of a task, and the id of one of its questions."""


class InboxQuestion(Struct):
    """An open question, and the task that asks it."""

    task_id: str
    task_type: str
    task_name: str | None
    epoch: int
    question: Question


class Inbox(Struct):
    """Open questions, with the oldest task first. Only the first page has `budget_requests`.

    `count` is the number of questions and budget requests on this page.
    """

    questions: list[InboxQuestion]
    budget_requests: list[BudgetShown]
    count: int
    next_cursor: str | None
    revision: int


class _Task(Struct):
    task_type: str
    name: str | None
    epoch: int
    questions: list[Raw] = []


class _Question(Struct):
    id: int
    signal: str | None


class _Budget(Struct):
    question: Raw = Raw()


def get_inbox(call: Call) -> None:
    """Lists everything that waits for a person's decision."""
    tenant, limit = call.query.get("tenant", DEFAULT_TENANT), call.query.get("limit", lists.LIMIT)
    cursor, state = call.query.get("cursor"), call.state
    start, is_count_only = _position(cursor), call.query.get("count_only", False)

    def read() -> dict[str, Any]:
        questions, following = _questions(state, tenant, start, limit)
        revision, requests = _budget_requests(state, tenant)
        next_cursor = None if following is None else f"{following[0]}.{following[1].hex()}.{following[2]}"
        requests = [] if cursor else requests
        count = len(questions) + len(requests)
        if is_count_only:
            questions, requests = [], []
        return {
            "questions": questions,
            "budget_requests": requests,
            "count": count,
            "next_cursor": next_cursor,
            "revision": revision,
        }

    call.read(lambda: reads.run(call, read, lambda inbox: call.object(inbox, inbox["revision"])))


def _position(cursor: str | None) -> _Position:
    if cursor is None:
        return 0, bytes(16), 0
    if (parts := _CURSOR.fullmatch(cursor)) is None:
        raise InvalidError(f"the cursor {cursor[:100]!r} is not from the inbox. Use the `next_cursor` of a page", field="cursor")
    return int(parts[1]), bytes.fromhex(parts[2]), int(parts[3])


def _questions(state: Native, tenant: str, start: _Position, limit: int) -> tuple[list[dict[str, Any]], _Position | None]:
    """Returns a page of questions, and the position at which the next page starts."""
    items: list[dict[str, Any]] = []
    size = 0
    for at, (created_us, task_id) in enumerate(state.askers(tenant, start[0], start[1], PAGE_ITEMS_MAX + 1)):
        if at == PAGE_ITEMS_MAX:
            return items, (created_us, task_id, 0)
        if (text := state.task_questions(task_id)[1]) is None:
            continue
        task = msgspec.json.decode(text, type=_Task)
        asker = {"task_id": uuid_text(task_id), "task_type": task.task_type, "task_name": task.name, "epoch": task.epoch}
        questions = [(msgspec.json.decode(raw, type=_Question), raw) for raw in task.questions]
        for question, raw in sorted(questions, key=lambda pair: pair[0].id):
            position = (created_us, task_id, question.id)
            if question.signal or position < start:
                continue
            if len(items) == limit or size >= PAGE_BYTES_MAX:
                return items, position
            size += len(raw)
            items.append({**asker, "question": raw})
    return items, None


def _budget_requests(state: Native, tenant: str) -> tuple[int, list[Raw]]:
    """Returns the revision and the budgets that have an open request."""
    requests: list[Raw] = []
    cursor = None
    for _ in range(BUDGET_PAGES_MAX):
        page = lists.page_reader(state.budgets_or_quotas, {"kind": "budget", "tenant": tenant}, PAGE_ITEMS_MAX, cursor, False)()
        if b'"question"' in page.items:
            budgets = msgspec.json.decode(page.items, type=list[Raw])
            requests += (raw for raw in budgets if len(msgspec.json.decode(raw, type=_Budget).question))
        if (cursor := page.cursor) is None or len(requests) >= BUDGET_REQUESTS_MAX:
            break
    return page.revision, requests[:BUDGET_REQUESTS_MAX]
