"""The budgets of all tenants that wait for an answer (`when_exhausted: ask`), from this node's state.

Budgets are listed by tenant, and the cluster has no list of all tenants. So events say which budgets to read, from the oldest
retained one on. While events are unread, or after some were compacted unread, the budgets of all known tenants are listed too.

What always holds: one `read` does a bounded amount of work, whatever the rate of events and the number of budgets. A question
counts only as the budget itself showed it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec import Struct

if TYPE_CHECKING:
    from taskquorum_server.node.protocol import Native

LOG = logging.getLogger("taskquorum.alerts")

REVISIONS_READ_MAX: Final = 1_000
"""Revisions of events in one `read`. At a higher rate it falls behind, and catches up when the rate drops."""
PAGE_ITEMS: Final = 100
QUERIES_MAX: Final = 10
"""Queries of a listing in one `read`; the next one continues it."""
DEFAULT_TENANT: Final = "default"


class _Question(Struct):
    id: int
    unit: str
    missing: int


class _Item(Struct):
    """A budget, or a tenant's document."""

    id: str
    question: _Question | None = None


class _Object(Struct):
    tenant: str = ""


class _Event(Struct):
    kind: str
    id: str = ""
    object: _Object = msgspec.field(default_factory=_Object)


_item: Final = msgspec.json.Decoder(_Item).decode
_items: Final = msgspec.json.Decoder(list[_Item]).decode
_events: Final = msgspec.json.Decoder(list[_Event]).decode


class BudgetQuestions:
    """Belongs to one thread at a time."""

    def __init__(self, native: Native) -> None:
        self._native = native
        self._open: dict[tuple[str, str], int] = {}
        """Ids of the questions, by tenant and budget."""
        self._tenants = {DEFAULT_TENANT}
        """Those that need no document to be listed: they were seen to have a budget that asks."""
        self._next_revision = 0
        self._needs_listing = True
        self._listing: Iterator[None] = iter(())

    def read(self) -> int:
        """How many budgets wait for an answer. Raises NativeError when the state cannot be read."""
        try:
            self._read_events()
            self._continue_listing()
        except BaseException:
            self._needs_listing = True  # An error ends the generator.
            raise
        return len(self._open)

    def _read_events(self) -> None:
        newest, oldest, rows = self._native.events(self._next_revision, REVISIONS_READ_MAX)
        # Nearly all revisions concern tasks alone, and are not parsed.
        events = (event for _, text in rows if b'"budget"' in text for event in _events(text))
        for tenant, name in {(event.object.tenant, event.id) for event in events if event.kind == "budget"}:
            self._read_budget(tenant, name)
        was_compacted = self._next_revision < oldest
        self._next_revision = rows[-1][0] + 1 if rows else max(self._next_revision, newest + 1)
        # A page also ends at a limit of bytes, so only a read beyond it tells whether events are left.
        if was_compacted or (self._next_revision <= newest and self._has_events_up_to(newest)):
            self._needs_listing = True

    def _has_events_up_to(self, revision: int) -> bool:
        _, _, rows = self._native.events(self._next_revision, 1)
        return bool(rows) and rows[0][0] <= revision

    def _continue_listing(self) -> None:
        for _ in range(QUERIES_MAX):
            try:
                next(self._listing)
            except StopIteration:
                if self._needs_listing:
                    self._needs_listing, self._listing = False, self._list_budgets()
                return

    def _list_budgets(self) -> Iterator[None]:
        """Yields after each query."""
        tenants = set(self._tenants)
        for page in _pages(self._native.documents, "tenant", ""):
            tenants.update(item.id for item in page)
            yield
        for tenant in sorted(tenants):
            deleted = {name for owner, name in self._open if owner == tenant}
            for page in _pages(self._native.budgets_or_quotas, "budget", tenant):
                for budget in page:
                    deleted.discard(budget.id)
                    self._record(tenant, budget.id, budget.question)
                yield
            # One may have been created again since its page was read.
            for name in deleted:
                self._read_budget(tenant, name)
                yield

    def _read_budget(self, tenant: str, name: str) -> None:
        _, text, _ = self._native.budget_or_quota("budget", tenant, name)
        self._record(tenant, name, None if text is None else _item(text).question)

    def _record(self, tenant: str, name: str, question: _Question | None) -> None:
        if question is None:
            self._open.pop((tenant, name), None)
        elif self._open.get((tenant, name)) != question.id:
            self._open[tenant, name] = question.id
            self._tenants.add(tenant)
            # The alert's summary cannot name it: tokens of every tenant may read that.
            LOG.info("budget %r of tenant %r asks for %d more of %r", name, tenant, question.missing, question.unit)


def _pages(query: Callable[[bytes], tuple[int, bytes, str | None, int | None]], kind: str, tenant: str) -> Iterator[list[_Item]]:
    cursor = None
    while True:
        _, items, cursor, _ = query(msgspec.json.encode({"kind": kind, "tenant": tenant, "limit": PAGE_ITEMS, "cursor": cursor}))
        yield _items(items)
        if cursor is None:
            return
