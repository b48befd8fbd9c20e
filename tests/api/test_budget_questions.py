"""How a node finds the budgets that ask when events do not tell: they were compacted, or come faster than they are read."""

import json
from typing import Any, cast

from taskquorum_server.alerts.budget_questions import PAGE_ITEMS, QUERIES_MAX, REVISIONS_READ_MAX, BudgetQuestions
from taskquorum_server.node.protocol import Native

Page = tuple[int, bytes, str | None, int | None]


class State:
    """Budgets, tenants' documents and events; counts the pages that were listed."""

    def __init__(self) -> None:
        self.budgets: dict[str, dict[str, dict[str, Any]]] = {}
        self.tenants: list[str] = []
        self.rows: list[tuple[int, bytes]] = []
        self.oldest = 1
        self.pages = 0
        self.questions = BudgetQuestions(cast(Native, self))

    def put(self, tenant: str, name: str, asks: bool) -> None:
        question = {"question": {"id": len(self.rows), "unit": "tokens", "missing": 1}} if asks else {}
        self.budgets.setdefault(tenant, {})[name] = {"id": name, **question}
        self.event({"kind": "budget", "id": name, "object": {"tenant": tenant}})

    def event(self, event: dict[str, Any]) -> None:
        self.rows.append((len(self.rows) + 1, json.dumps([event]).encode()))

    def compact(self) -> None:
        self.oldest = len(self.rows) + 1

    def count(self, reads: int = 2) -> int:
        """What the last of so many reads finds."""
        return [self.questions.read() for _ in range(reads)][-1]

    def events(self, from_revision: int, limit: int) -> tuple[int, int, list[tuple[int, bytes]]]:
        return len(self.rows), self.oldest, self.rows[max(from_revision, self.oldest) - 1 :][:limit]

    def budget_or_quota(self, kind: str, tenant: str, name: str) -> tuple[int, bytes | None, int]:
        found = self.budgets[tenant].get(name)
        return 0, None if found is None else json.dumps(found).encode(), 0

    def budgets_or_quotas(self, query: bytes) -> Page:
        return self._page(query, list(self.budgets.get(json.loads(query)["tenant"], {}).values()))

    def documents(self, query: bytes) -> Page:
        return self._page(query, [{"id": tenant} for tenant in self.tenants])

    def _page(self, query: bytes, items: list[dict[str, Any]]) -> Page:
        self.pages += 1
        start = int(json.loads(query)["cursor"] or 0)
        end = start + json.loads(query)["limit"]
        return 0, json.dumps(items[start:end]).encode(), str(end) if end < len(items) else None, None


def test_nothing_is_listed_while_events_are_followed() -> None:
    state = State()
    assert state.count() == 0
    state.pages = 0
    state.put("red", "a", asks=True)
    assert state.count(reads=1) == 1
    state.put("red", "a", asks=False)
    assert (state.count(), state.pages) == (0, 0)


def test_questions_older_than_the_events_are_listed_in_bounded_pieces() -> None:
    state = State()
    state.tenants = ["red"]
    budgets = 2 * QUERIES_MAX * PAGE_ITEMS
    for number in range(budgets):
        state.put("red", f"b{number}", asks=number == budgets - 1)
    state.put("default", "a", asks=True)
    state.compact()
    assert state.count() == 1 and state.pages == QUERIES_MAX
    assert state.count() == 2


def test_answers_and_deletions_that_were_compacted_unread_end_questions() -> None:
    state = State()
    for name in ("answered", "deleted", "open"):
        state.put("red", name, asks=True)
    assert state.count() == 3
    state.put("red", "answered", asks=False)
    del state.budgets["red"]["deleted"]
    state.compact()
    assert state.count() == 1


def test_a_backlog_of_events_delays_only_unknown_tenants() -> None:
    state = State()
    assert state.count() == 0
    for _ in range(5 * REVISIONS_READ_MAX):
        state.event({"kind": "task"})
    state.put("default", "a", asks=True)
    state.put("red", "a", asks=True)
    assert state.count() == 1
    assert state.count(reads=4) == 2
