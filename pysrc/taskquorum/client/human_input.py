"""The methods of `AsyncClient` that answer questions, send signals and take part in negotiations."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from taskquorum import responses
from taskquorum.client.base import ClientBase
from taskquorum.client.task import rfc3339
from taskquorum.common.ids import uuid7
from taskquorum.common.json_values import encode
from taskquorum.common.urls import segment


class HumanInputCalls(ClientBase):
    """Methods for tasks that wait for a person, a signal or bids."""

    async def give_input(
        self, task_id: str, value: Any, *, epoch: int | None = None, question: int | None = None, by: str | None = None
    ) -> responses.TaskState:
        """Answers a question that a task has asked with `ctx.ask`.

        Args:
            task_id: The task's id.
            value: The answer.
            epoch: The task's epoch when you read the question. The answer is rejected if the task has moved on since.
            question: The `id` of one of `TaskState.questions`. It is needed once the task has asked a second question,
                because the answer could otherwise reach a question that the person has not read.
            by: The name of the person who answers, of at most 60 characters. The question's step shows it as `answered_by`.

        Raises:
            InvalidError: The value does not match the question's schema.
            ConflictError: The task is not waiting for an answer, or `question` is needed. If somebody else answered first,
                `extra` has `answered_by`.
            StaleEpochError: The task is no longer at `epoch`.
        """
        options = {"epoch": epoch, "question": question, "by": by or None}
        params = {name: str(given) for name, given in options.items() if given is not None}
        call = self.link.call("POST", f"/tasks/{segment(task_id)}/input", params=params, body=encode(value, "the answer"))
        body: responses.TaskState = (await call).body
        return body

    async def inbox(self, *, tenant: str | None = None, limit: int = 100, cursor: str | None = None) -> responses.Inbox:
        """Returns a page of the open questions, with the oldest task first, and the open budget requests.

        Args:
            tenant: The tenant. Defaults to the client's tenant.
            limit: The maximum number of questions, up to 1,000.
            cursor: The `next_cursor` of the previous page.

        Returns:
            A dict with `questions`, `budget_requests` and `next_cursor`. Each item of `questions` has a `task_id`, a `task_type`
            and the `question`. `budget_requests` lists the budgets that ask for more, up to 1,000 on each page.
        """
        params = self._tenant_params(tenant) | {"limit": str(limit)} | ({"cursor": cursor} if cursor else {})
        body: responses.Inbox = (await self.link.call("GET", "/inbox", params=params)).body
        return body

    async def signal(
        self, name: str, value: Any = None, *, task_id: str | None = None, idempotency_key: str | None = None
    ) -> Mapping[str, Any]:
        """Sends a signal to one task, or to all tasks of the tenant.

        Without `task_id`, the signal is delivered to every task that waits for it now or within the next 24 hours. With
        `task_id`, it is added to that task's queue. Each wait in the task takes one signal, in the order in which they were sent.

        Args:
            name: The signal's name.
            value: The value that the waiting task receives.
            task_id: The only task to deliver the signal to.
            idempotency_key: Sending again with the same key adds nothing to the queue. It requires `task_id`.

        Raises:
            ConflictError: The task has already finished.
        """
        raw = encode(value, "the signal")
        if task_id is not None:
            path = f"/tasks/{segment(task_id)}/signals/{segment(name)}"
            key = idempotency_key or uuid7()
            call = self.link.call("POST", path, body=raw, headers={"Idempotency-Key": key}, safe=True)
        elif idempotency_key is not None:
            raise ValueError("idempotency_key applies only to a signal for one task: pass task_id too, or leave the key out")
        else:
            params = None if self.tenant is None else {"tenant": self.tenant}
            call = self.link.call("POST", f"/signals/{segment(name)}", params=params, body=raw)
        body: Mapping[str, Any] = (await call).body
        return body

    async def negotiation(self, task_id: str) -> responses.Negotiation:
        """Returns the calls for bids, the bids and the award of a task's latest negotiation.

        Raises:
            NotFoundError: The task has had no negotiation.
        """
        body: responses.Negotiation = (await self.link.call("GET", f"/negotiations/{segment(task_id)}")).body
        return body

    async def offer_deadline(self, task_id: str, deadline: datetime | str) -> responses.TaskState:
        """Offers a new deadline while agents are bidding for a task. This starts the next round, of at most three."""
        path = f"/negotiations/{segment(task_id)}/offer"
        body: responses.TaskState = (await self.link.call("POST", path, json={"deadline": rfc3339(deadline)})).body
        return body
