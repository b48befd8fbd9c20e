"""Submits the task of one handler for an event.

The task's id is derived from the event, so any number of agents can announce an event any number of times. The derivation must
never change, because agents of two releases would then announce each event twice.
"""

from __future__ import annotations

import json
import uuid
from collections.abc import Mapping
from typing import Any, Final

from taskquorum.agent.notices.subscription import Subscription
from taskquorum.client.async_client import AsyncClient
from taskquorum.client.task import Task
from taskquorum.common.money import DEFAULT_CURRENCY, format_amount
from taskquorum.common.protocol import DEFAULT_TENANT, TENANT_LABEL
from taskquorum.errors import ConflictError, NotFoundError

HANDLER_LABEL: Final = "taskquorum.handler"
REPLY_FAILED: Final = "reply_failed"
_NAMESPACE: Final = uuid.UUID("5b0c7f0e-6d1a-4c59-9a53-0f6b8e3d2a71")
_UNKNOWN_ERROR: Final = {"code": "unknown", "message": "the task was retried or deleted before its error could be read"}
_PARKED: Final = {"code": "parked", "message": "the task has lost its agent too often, and waits until you retry it"}

Json = Mapping[str, Any]


class Announcer:
    def __init__(self, client: AsyncClient, handler: str, subscription: Subscription) -> None:
        self._client = client
        self._handler = handler
        self._subscription = subscription

    async def failure(self, seen: Json) -> None:
        """`seen` is a failed or parked task, or a turn whose reply has failed, as an event or a search shows it."""
        is_for_parent = seen["status"] == "failed" and seen["parent_task_id"] is not None
        if is_for_parent or not self._subscription.covers(seen["task_type"]) or await self._belongs_to_handler(seen):
            return
        task = await self._task(seen["id"])
        error = _error_of(task) if task is not None and task["epoch"] == seen["epoch"] else None
        event = {"kind": "failed", **_about({**(task or {}), **seen}), "error": error or _UNKNOWN_ERROR}
        await self._submit(task or seen, seen["epoch"], event)

    async def question(self, item: Json, /) -> None:
        """`item` is one of the inbox's questions."""
        if not self._subscription.covers(item["task_type"]):
            return
        task = await self._task(item["task_id"])
        if task is not None and not await self._belongs_to_handler(task):
            question = item["question"]
            await self._submit(task, question["id"], {"kind": "question", **_about(task), "question": question})

    async def budget_request(self, budget: Json, /) -> None:
        question = budget["question"]
        missing = format_amount(question["unit"], question["missing"], budget.get("currency") or DEFAULT_CURRENCY)
        event = {
            "kind": "budget",
            "task_id": None,
            "task_type": None,
            "status": None,
            "labels": {},
            "budget": budget["id"],
            "question": {**question, "prompt": f"The budget {budget['id']} needs {missing} more."},
        }
        await self._submit(budget, question["id"], event)

    async def _submit(self, source: Json, number: int, event: Json) -> None:
        name = json.dumps([source["tenant"], self._handler, event["kind"], source["id"], number])
        task_id = uuid.uuid5(_NAMESPACE, name)
        if (earlier := await self._task(str(task_id))) is not None:
            is_id_reused = earlier["created_at"] < source.get("created_at", "")
            if not is_id_reused:
                return
            task_id = uuid.uuid5(task_id, source["created_at"])
        agent_labels = _required_labels(source["tenant"])
        task = Task(self._handler, event, id=str(task_id), labels={HANDLER_LABEL: event["kind"]}, agent_labels=agent_labels)
        try:
            await self._client.submit(task)
        except ConflictError as error:
            if error.code != "exists":
                raise

    async def _belongs_to_handler(self, task: Json | None) -> bool:
        """Checks the ancestors too, because a child's own labels replace those of its parent."""
        while task is not None:
            if HANDLER_LABEL in task["labels"] or task["task_type"] == self._handler:
                return True
            parent_id = task["parent_task_id"]
            task = None if parent_id is None else await self._task(parent_id)
        return False

    async def _task(self, task_id: str) -> Json | None:
        """Reads a task without loading its large values."""
        try:
            task: Json = (await self._client.link.call("GET", f"/tasks/distributed/{task_id}")).body
        except NotFoundError as error:
            if not error.is_from_node:
                raise
            return None
        return task


def _required_labels(tenant: str) -> dict[str, str]:
    """Returns the labels that keep a handler's task from agents that work for all tenants, whose handlers serve only `default`.

    Every agent whose handler serves another tenant has this label, because the node adds it for a tenant's token.
    """
    return {} if tenant == DEFAULT_TENANT else {TENANT_LABEL: tenant}


def _about(task: Json) -> Json:
    about = {"task_id": task["id"], "task_type": task["task_type"], "status": task["status"], "labels": task["labels"]}
    return about | {"session": task["session"]} if task.get("session") else about


def _error_of(task: Json) -> Json | None:
    if task["status"] == "completed":
        return next((one for one in reversed(task.get("warnings", [])) if one["code"] == REPLY_FAILED), None)
    return _PARKED if task["status"] == "parked" else task.get("error")
