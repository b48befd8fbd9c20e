"""Answers and signals for tasks that wait for people. `AsyncClient` has all of it."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from taskquorum.client.task import rfc3339
from taskquorum.client.transport import Link
from taskquorum.common.json_values import encode
from taskquorum.common.urls import segment


class HumanInputCalls:
    """Errors as `AsyncClient` raises them."""

    link: Link
    tenant: str | None

    async def give_input(self, task_id: str, value: Any, *, epoch: int | None = None) -> Mapping[str, Any]:
        """Answers the question of a task in `input_required`; with the `epoch` at which the question was seen, that one alone.

        Raises InvalidError when the value is not as the question's schema says, ConflictError when the task waits for no answer
        (any more), StaleEpochError when it has gone on since that epoch.
        """
        params = None if epoch is None else {"epoch": str(epoch)}
        call = self.link.call("POST", f"/tasks/{segment(task_id)}/input", params=params, body=encode(value, "the answer"))
        body: Mapping[str, Any] = (await call).body
        return body

    async def signal(self, name: str, value: Any = None) -> Mapping[str, Any]:
        """Answers every task that waits for the signal, and those that will within 24 hours."""
        params = None if self.tenant is None else {"tenant": self.tenant}
        call = self.link.call("POST", f"/signals/{segment(name)}", params=params, body=encode(value, "the signal"))
        body: Mapping[str, Any] = (await call).body
        return body

    async def negotiation(self, task_id: str) -> Mapping[str, Any]:
        """Calls, bids and award of the task's newest negotiation. Raises NotFoundError when there was none."""
        body: Mapping[str, Any] = (await self.link.call("GET", f"/negotiations/{segment(task_id)}")).body
        return body

    async def offer_deadline(self, task_id: str, deadline: datetime | str) -> Mapping[str, Any]:
        """Offers another deadline while agents bid for the task: the next of at most three rounds begins."""
        path = f"/negotiations/{segment(task_id)}/offer"
        body: Mapping[str, Any] = (await self.link.call("POST", path, json={"deadline": rfc3339(deadline)})).body
        return body
