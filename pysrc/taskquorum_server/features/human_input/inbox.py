"""Serves the inbox: a tenant's open questions for people, and the requests of its exhausted budgets."""

from __future__ import annotations

import re
from typing import Any, Final

import msgspec
from msgspec import Raw, Struct

from taskquorum.common.ids import uuid_text
from taskquorum.errors import InvalidError
from taskquorum_server._native import PAGE_ITEMS_MAX, StateReader
from taskquorum_server.features.budgets.schema import BudgetShown
from taskquorum_server.features.human_input.answers import Question
from taskquorum_server.features.tasks.normalize import DEFAULT_TENANT
from taskquorum_server.http import lists, reads
from taskquorum_server.http.call import Call

PAGE_BYTES_MAX: Final = 1 << 20
"""A page ends early once its questions have this size."""
BUDGET_REQUESTS_MAX: Final = 1_000
"""Maximum number of budget requests on one page."""
_CURSOR: Final = re.compile(r"(\d{1,18})\.([0-9a-f]{32})\.(\d{1,18})(?:\.((?:[0-9a-f]{2}){1,255}))?", re.ASCII)
_AFTER_ALL_QUESTIONS: Final = (10**18 - 1, bytes(16), 0)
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
    """Open questions, with the oldest task first. Each page also has up to 1,000 `budget_requests`, in the order of their ids.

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
    tenant = call.query.get("tenant", DEFAULT_TENANT)
    limit = call.query.get("limit", lists.LIMIT)
    cursor = call.query.get("cursor")
    state = call.state
    start, first_budget = _positions(cursor)
    is_count_only = call.query.get("count_only", False)

    def read() -> dict[str, Any]:
        questions, following = _questions(state, tenant, start, limit)
        requests, next_budget = ([], None) if first_budget is None else _budget_requests(state, tenant, first_budget)
        count = len(questions) + len(requests)
        if is_count_only:
            questions = []
            requests = []
        return {
            "questions": questions,
            "budget_requests": requests,
            "count": count,
            "next_cursor": _cursor(following, next_budget),
            "revision": state.task_status(bytes(16))[0],
        }

    call.read(lambda: reads.run(call, read, lambda inbox: call.object(inbox, inbox["revision"])))


def _cursor(question: _Position | None, budget: str | None) -> str | None:
    if question is None and budget is None:
        return None
    created_us, task_id, question_id = question or _AFTER_ALL_QUESTIONS
    cursor = f"{created_us}.{task_id.hex()}.{question_id}"
    return cursor if budget is None else f"{cursor}.{budget.encode().hex()}"


def _positions(cursor: str | None) -> tuple[_Position, str | None]:
    """Returns where a page's questions and budget requests start. The second is None if earlier pages had all requests."""
    if cursor is None:
        return (0, bytes(16), 0), ""
    if (parts := _CURSOR.fullmatch(cursor)) is None:
        raise InvalidError(f"the cursor {cursor[:100]!r} is not from the inbox. Use the `next_cursor` of a page", field="cursor")
    budget = None if parts[4] is None else bytes.fromhex(parts[4]).decode(errors="replace")
    return (int(parts[1]), bytes.fromhex(parts[2]), int(parts[3])), budget


def _questions(state: StateReader, tenant: str, start: _Position, limit: int) -> tuple[list[dict[str, Any]], _Position | None]:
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


def _budget_requests(state: StateReader, tenant: str, start: str) -> tuple[list[Raw], str | None]:
    """Returns a page of the budgets that have an open request, and the id at which the next page starts."""
    names = state.asking_budgets(tenant, start, BUDGET_REQUESTS_MAX + 1)
    following = names.pop() if len(names) > BUDGET_REQUESTS_MAX else None
    budgets = filter(None, (state.budget_or_quota("budget", tenant, name)[1] for name in names))
    return [Raw(text) for text in budgets if len(msgspec.json.decode(text, type=_Budget).question)], following
