"""The methods of `AsyncClient` that search for tasks, and that retry or cancel all tasks that match."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from itertools import batched
from typing import Any, Final, TypedDict, Unpack

import orjson

from taskquorum import responses
from taskquorum.client.base import ClientBase
from taskquorum.client.task import TaskState
from taskquorum.client.transport import parse_problem
from taskquorum.common.protocol import BATCH_ITEMS_MAX, LIST_LIMIT_MAX
from taskquorum.errors import ProblemError

LISTED_PAGES_MAX: Final = 50


class TaskFilter(TypedDict, total=False):
    """The keyword arguments that select tasks. A task must match all that are given."""

    id: str
    """A task's id, or at least 4 digits from its beginning or end."""
    name: str
    """A part of the task's name, in any case."""
    text: str
    """The beginning or end of the id, or a part of the name or type."""
    task_type: str
    """The task's type."""
    status: str | Sequence[str]
    """One status or several."""
    label: str
    """A label, written as `key=value`."""
    parent: str
    """The id of the task's parent."""
    error_code: str
    """The code of the task's error, such as `TimeoutError`."""
    error_message: str
    """The whole message of the task's error, or the `error_message` of a group from `failures`."""
    created_after: str | datetime
    """An RFC 3339 time, or a datetime with a time zone."""
    created_before: str | datetime
    """An RFC 3339 time, or a datetime with a time zone."""
    top_level: bool
    """Selects only tasks that have no parent."""
    has_children: bool
    """Selects only tasks that have children."""
    has_warnings: bool
    """Selects only tasks that have warnings."""
    warning: str
    """The code of one of the task's warnings, such as `reply_failed`."""
    budget: str
    """The task's budget, or an ancestor of that budget."""
    session: str
    """The session of which the task is a turn."""


@dataclass(frozen=True, slots=True)
class BulkResult:
    """The outcome of `retry_many` or `cancel_many`."""

    matched: int
    """The number of tasks that matched the filters and were in a status in which the action has an effect."""
    done: int
    """The number of tasks that were retried or cancelled. It is 0 in a dry run."""
    errors: Mapping[str, ProblemError]
    """The reason for each task whose retry or cancellation was or would be rejected, by id."""
    more: bool = False
    """True if more tasks may match. This happens only with a token that lacks the `read` scope, which makes one request."""
    created_before: str | None = None
    """After a dry run, pass this as a filter to exclude tasks that were submitted since. It is None if nothing matched."""
    ids: Sequence[str] | None = None
    """After a dry run, the newest 50,000 tasks that would be changed. It is None if the token lacks the `read` scope."""


class SearchCalls(ClientBase):
    """Methods for finding tasks by filters, and for changing all that match."""

    async def search(self, **filters: Unpack[TaskFilter]) -> AsyncIterator[TaskState]:
        """Yields all tasks that match the filters, newest first. Pages are requested as they are needed.

        Args:
            **filters: See `TaskFilter`.
        """
        async for page in self._search_pages(**filters):
            for task in page:
                yield task

    async def _search_pages(self, **filters: Unpack[TaskFilter]) -> AsyncIterator[Sequence[TaskState]]:
        async for body in self._pages("/tasks/distributed", filters, {"limit": str(LIST_LIMIT_MAX // 4)}):
            yield [TaskState(item) for item in body["items"]]

    async def failures(self, **filters: Unpack[TaskFilter]) -> Sequence[responses.FailureGroup]:
        """Groups failed and parked tasks by their errors, and returns the groups with the largest first.

        Args:
            **filters: See `TaskFilter`.

        Returns:
            Groups with a `count`, up to five `task_types`, and an `example` with a task's `id` and `message`. Their `error_code`
            and `error_message` are the filters that select the group. Ids and numbers in the message are replaced by `*`.
        """
        groups: dict[tuple[str, str], responses.FailureGroup] = {}
        async for body in self._pages("/tasks/failures", filters, {}):
            for item in body["items"]:
                group = groups.setdefault((item["error_code"], item["error_message"]), item | {"count": 0})
                group["count"] += item["count"]
                group["task_types"] = sorted({*group["task_types"], *item["task_types"]})[:5]
                group["first_created_at"] = min(group["first_created_at"], item["first_created_at"])
                group["last_created_at"] = max(group["last_created_at"], item["last_created_at"])
        return sorted(groups.values(), key=lambda group: -group["count"])

    async def retry_many(
        self, *, dry_run: bool = False, ids: Sequence[str] | None = None, **filters: Unpack[TaskFilter]
    ) -> BulkResult:
        """Retries all failed and parked tasks that match the filters, as `retry` does for one task.

        Args:
            dry_run: Only count and list the tasks.
            ids: The `ids` of a dry run. Only these tasks are changed, and only if they still match.
            **filters: See `TaskFilter`. At least one filter other than `top_level` is required.
        """
        return await self._change_all("retry", dry_run, ids, filters)

    async def cancel_many(
        self, *, dry_run: bool = False, ids: Sequence[str] | None = None, **filters: Unpack[TaskFilter]
    ) -> BulkResult:
        """Cancels all unfinished tasks that match the filters, as `cancel` does for one task.

        Args:
            dry_run: Only count and list the tasks.
            ids: The `ids` of a dry run. Only these tasks are changed, and only if they still match.
            **filters: See `TaskFilter`. At least one filter other than `top_level` is required.
        """
        return await self._change_all("cancel", dry_run, ids, filters)

    async def _pages(self, path: str, filters: Mapping[str, Any], params: dict[str, str]) -> AsyncIterator[Mapping[str, Any]]:
        params |= filter_params(filters) | self._tenant_params(None)
        while True:
            body = (await self.link.call("GET", path, params=params)).body
            yield body
            if body["next_cursor"] is None:
                return
            params["cursor"] = body["next_cursor"]

    async def _change_all(self, action: str, dry_run: bool, ids: Sequence[str] | None, filters: Mapping[str, Any]) -> BulkResult:
        for name, value in filters.items():
            if value is None:
                # Ignoring the filter would change more tasks than the caller meant.
                raise TypeError(f"the filter {name} is None. Give it a value, or leave it out")
        body = self._with_tenant({"action": action, "filter": _wire(filters), "limit": BATCH_ITEMS_MAX, "dry_run": dry_run})
        if ids is not None:
            return _total(await self._bulk_batches(body, ids))
        answers = await self._bulk_pages({**body, "count": dry_run})
        if not dry_run:
            return _total(answers)
        listed = await self._bulk_pages(body, LISTED_PAGES_MAX)
        items = [item for answer in listed for item in answer["items"]]
        may_list = bool(items) or not listed[0]["matched"]
        # A graph would fail if its children were cancelled before it, so parents go first, the oldest of them first.
        parents = [item for item in reversed(items) if item["status"] == "waiting"]
        others = [item for item in items if item["status"] != "waiting"]
        changeable = [item["id"] for item in parents + others if "error" not in item]
        return replace(_total(answers), errors=_total(listed).errors, ids=changeable if may_list else None)

    async def _bulk(self, body: Mapping[str, Any]) -> Mapping[str, Any]:
        # Sending a retry twice could rerun tasks that have failed again in between.
        answer: Mapping[str, Any] = await self._post("/tasks/bulk", body, safe=body["dry_run"] or body["action"] == "cancel")
        return answer

    async def _bulk_batches(self, body: Mapping[str, Any], ids: Sequence[str]) -> Sequence[Mapping[str, Any]]:
        answers: list[Mapping[str, Any]] = []
        for batch in batched(ids, BATCH_ITEMS_MAX, strict=False):
            since = answers[0]["revision"] if answers and body["action"] == "retry" else None
            answers.append(await self._bulk({**body, "ids": batch, "unchanged_since": since}))
        return answers

    async def _bulk_pages(self, body: Mapping[str, Any], pages_max: int | None = None) -> Sequence[Mapping[str, Any]]:
        answers = [await self._bulk(body)]
        while answers[-1]["next_cursor"] is not None and len(answers) != pages_max:
            answers.append(await self._bulk({**body, "cursor": answers[-1]["next_cursor"]}))
        return answers


def _total(answers: Sequence[Mapping[str, Any]]) -> BulkResult:
    rejected = [item for answer in answers for item in answer["items"] if "error" in item]
    times = [answer["created_before"] for answer in answers if answer["created_before"]]
    return BulkResult(
        matched=sum(answer["matched"] for answer in answers),
        done=sum(answer["done"] for answer in answers),
        errors={item["id"]: parse_problem(item["error"]["status"], orjson.dumps(item["error"]), None) for item in rejected},
        more=bool(answers) and answers[-1]["more"],
        created_before=max(times, key=datetime.fromisoformat, default=None),
    )


def filter_params(filters: Mapping[str, Any]) -> dict[str, str]:
    """Converts filters to query parameters."""
    return {name: ",".join(value) if isinstance(value, list) else str(value) for name, value in _wire(filters).items()}


def _wire(filters: Mapping[str, Any]) -> dict[str, Any]:
    if unknown := sorted(filters.keys() - TaskFilter.__optional_keys__):
        raise TypeError(f"{unknown[0]!r} is not a filter. Use one of {', '.join(TaskFilter.__annotations__)}")
    wire = {name: value for name, value in filters.items() if value is not None and value is not False}
    if "status" in wire:
        wire["status"] = wire["status"].split(",") if isinstance(wire["status"], str) else list(wire["status"])
    return {name: value.isoformat() if isinstance(value, datetime) else value for name, value in wire.items()}
