"""Budgets and quotas: written, read, deleted and listed alike; and what a running attempt adds to its reservation."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

import msgspec

from taskquorum.errors import NotFoundError
from taskquorum_server.features.budgets.schema import BudgetAnswer, BudgetPut, QuotaPut, SpendBody
from taskquorum_server.features.state.keys import condition, show
from taskquorum_server.features.tasks.handlers import change, idempotency_key
from taskquorum_server.features.tasks.normalize import DEFAULT_TENANT, body_hash
from taskquorum_server.http import lists
from taskquorum_server.http.call import Call
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome

_spend: Final = msgspec.json.Decoder(SpendBody)
_answer: Final = msgspec.json.Decoder(BudgetAnswer)


@dataclass(frozen=True, slots=True)
class SpendingLimits:
    """The calls on budgets, or on quotas."""

    kind: str
    decoder: msgspec.json.Decoder[Any]
    put_command: type[cmd.PutBudget] | type[cmd.PutQuota]
    delete_command: type[cmd.DeleteBudget] | type[cmd.DeleteQuota]
    scoped: bool = True

    def put(self, call: Call) -> None:
        """Writes the bounds whole; the answer shows them with what is used."""
        tenant, name, body = call.query.get("tenant", DEFAULT_TENANT), call.name("id"), call.decode(self.decoder)

        def applied(outcome: Outcome) -> None:
            self.show(call, 201 if outcome.key_version == 1 else 200)

        fields = msgspec.structs.asdict(body)
        if fields.pop("when_exhausted", None) == "ask":
            fields["asks"] = True
        call.propose(self.put_command(tenant, name, **fields, condition=condition(call)), applied)

    def get(self, call: Call) -> None:
        """One, with its revision as entity tag."""
        call.name("id")
        call.read(lambda: self.show(call, 200))

    def show(self, call: Call, status: int) -> None:
        """Answers with the one that the path names."""
        tenant, name = call.query.get("tenant", DEFAULT_TENANT), call.params["id"]
        revision, text, own_revision = call.services.state.budget_or_quota(self.kind, tenant, name)
        if text is None:
            raise NotFoundError(f"there is no {self.kind} {name[:100]!r}", field="id", revision=revision)
        show(call, text, revision, own_revision, status)

    def delete(self, call: Call) -> None:
        """Deletes one; tasks that cannot run without it end."""

        def applied(outcome: Outcome) -> None:
            call.object({"revision": outcome.revision}, outcome.revision)

        tenant, name = call.query.get("tenant", DEFAULT_TENANT), call.name("id")
        call.propose(self.delete_command(tenant, name, condition(call)), applied)

    def listing(self, call: Call) -> None:
        """All of a tenant, by name."""
        tenant = call.query.get("tenant", DEFAULT_TENANT)
        lists.answer(call, call.services.state.budgets_or_quotas, {"kind": self.kind, "tenant": tenant})


def spend(call: Call) -> None:
    """Adds to what a running attempt has reserved."""
    task_id, key, body = call.task_id(), idempotency_key(call), call.decode(_spend)
    command = cmd.Spend(task_id, body.epoch, body.agent_id, body.cost)
    if key:
        command.idempotency_key, command.body_hash = key, body_hash(call.request.body)
    change(call, task_id, command)


def answer(call: Call) -> None:
    """The owner's answer to a budget that is exhausted: the tasks that wait go on in their order, or fail."""
    tenant, name, body = call.query.get("tenant", DEFAULT_TENANT), call.name("id"), call.decode(_answer)
    call.propose(cmd.AnswerBudget(tenant, name, body.question, body.raise_by), lambda _: BUDGETS.show(call, 200))


BUDGETS: Final = SpendingLimits("budget", msgspec.json.Decoder(BudgetPut), cmd.PutBudget, cmd.DeleteBudget)
QUOTAS: Final = SpendingLimits("quota", msgspec.json.Decoder(QuotaPut), cmd.PutQuota, cmd.DeleteQuota)
