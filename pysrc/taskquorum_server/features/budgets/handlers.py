"""Handlers for budgets and quotas, for the cost of a task, and for increasing the reservation of a running attempt."""

from __future__ import annotations

import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

import msgspec

from taskquorum.common.ids import uuid_bytes
from taskquorum.errors import InvalidError, NotFoundError
from taskquorum_server.features.budgets.renewals import period_end_us
from taskquorum_server.features.budgets.schema import BudgetAnswer, BudgetPut, BudgetShown, QuotaPut, QuotaShown, SpendBody
from taskquorum_server.features.state.keys import condition, show
from taskquorum_server.features.state.state_use import note_state_use
from taskquorum_server.features.tasks import idempotency
from taskquorum_server.features.tasks.normalize import DEFAULT_TENANT
from taskquorum_server.features.tasks.transitions import show_state
from taskquorum_server.features.tasks.wait import unknown_task
from taskquorum_server.http import bodies, lists, problems, reads
from taskquorum_server.http.call import Call
from taskquorum_server.http.put_bodies import Fields, decode_put
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome

_spend: Final = msgspec.json.Decoder(SpendBody)
_answer: Final = msgspec.json.Decoder(BudgetAnswer)


@dataclass(frozen=True, slots=True)
class SpendingLimits:
    """The handlers for either budgets or quotas, which are written, read, deleted and listed in the same way."""

    kind: str
    decoder: msgspec.json.Decoder[Any]
    shown: type[msgspec.Struct]
    put_command: type[cmd.PutBudget] | type[cmd.PutQuota]
    delete_command: type[cmd.DeleteBudget] | type[cmd.DeleteQuota]
    scoped: bool = True

    def put(self, call: Call) -> None:
        """Creates or replaces a budget or quota, and responds with its limits and current usage."""
        tenant = call.query.get("tenant", DEFAULT_TENANT)
        name = call.name("id")
        body = decode_put(call, self.decoder, self.shown, _restore_limits)

        def applied(outcome: Outcome) -> None:
            self.show(call, 201 if outcome.key_version == 1 else 200)

        fields = msgspec.structs.asdict(body)
        if isinstance(body, BudgetPut):
            _check_has_limits(body)
            fields |= {"limits": body.limits or {}, "each": body.each or {}}
        if fields.pop("when_exhausted", None) == "ask":
            fields["asks"] = True
        period = fields.pop("period", None)
        timezone = fields.pop("timezone", None)
        if period:
            fields["renewal"] = cmd.Renewal(period, timezone or "UTC", period_end_us(period, timezone or "UTC", time.time()))
        elif timezone:
            raise InvalidError("timezone needs a period. Set period to day, week or month", field="/timezone")
        call.propose(self.put_command(tenant, name, **fields, condition=condition(call)), applied)

    def get(self, call: Call) -> None:
        """Returns one budget or quota, with its revision as the ETag."""
        call.name("id")
        call.read(lambda: self.show(call, 200))

    def show(self, call: Call, status: int) -> None:
        """Responds with the budget or quota named in the path."""
        tenant = call.query.get("tenant", DEFAULT_TENANT)
        name = call.params["id"]
        with_split = "include" in call.query

        def respond(found: tuple[int, bytes | None, int]) -> None:
            revision, text, own_revision = found
            if text is None:
                raise NotFoundError(
                    f"the {self.kind} {name[:100]!r} was not found. Check the name and the tenant, or create the {self.kind}",
                    field="id",
                    revision=revision,
                )
            if with_split:
                call.json(text, revision)  # It has no ETag, because the customers' sum changes without the budget's revision.
            else:
                show(call, text, revision, own_revision, status)

        reads.run(call, lambda: call.state.budget_or_quota(self.kind, tenant, name, with_split), respond)

    def delete(self, call: Call) -> None:
        """Deletes a budget or quota. Tasks that need the budget wait until it exists again. Tasks that need the quota fail."""

        def applied(outcome: Outcome) -> None:
            call.object({"revision": outcome.revision}, outcome.revision)

        tenant = call.query.get("tenant", DEFAULT_TENANT)
        name = call.name("id")
        call.propose(self.delete_command(tenant, name, condition(call)), applied)

    def listing(self, call: Call) -> None:
        """Lists a tenant's budgets or quotas, ordered by name."""
        tenant = call.query.get("tenant", DEFAULT_TENANT)
        filters = {"kind": self.kind, "tenant": tenant}
        if "prefix" in call.query:
            filters["prefix"] = call.query["prefix"]
        lists.answer(call, call.state.budgets_or_quotas, filters)


def _check_has_limits(body: BudgetPut) -> None:
    if not body.limits and not body.each:
        code = "missing_field" if body.limits is msgspec.UNSET else "invalid"
        raise InvalidError("a budget needs 'limits' with at least one unit, or 'each'", code=code, field="/limits")


class _Limit(msgspec.Struct):
    limit: msgspec.Raw


_units: Final = msgspec.json.Decoder(dict[str, _Limit])


def _restore_limits(fields: Fields) -> None:
    """Fills in a missing `limits` from `units`, so that a client can PUT the response to a GET."""
    if "units" in fields and "limits" not in fields:
        units = bodies.decode(_units, bytes(fields["units"]), "/units")
        fields["limits"] = msgspec.Raw(msgspec.json.encode({name: unit.limit for name, unit in units.items()}))


def spend(call: Call) -> None:
    """Increases the budget reservation of a running attempt."""
    task_id = call.task_id()
    key = idempotency.idempotency_key(call)
    text = call.request.body
    body = call.decode(_spend)
    command = cmd.Spend(task_id, body.epoch, body.agent_id, body.cost, idempotency_key=key)

    def applied(outcomes: Sequence[Outcome]) -> None:
        outcome = outcomes[0]
        if outcome.refusal:
            # The function may go on without the money, so its result must not be reused.
            note_state_use(call, task_id, lambda: call.fail(problems.from_outcome(outcome)))
        else:
            show_state(call, task_id, outcome)

    idempotency.propose_and_report(call, idempotency.Hashed(command, text), applied)


def cost(call: Call) -> None:
    """Returns the cost of a task, both alone and together with its descendants."""
    raw = uuid_bytes(call.task_id())

    def read() -> tuple[bytes, int]:
        revision, text = call.state.task_cost(raw)
        if text is None:
            raise unknown_task()
        return text, revision

    call.read(lambda: reads.run(call, read, lambda found: call.json(*found)))


def answer(call: Call) -> None:
    """Applies the owner's answer to an exhausted budget's question. The waiting tasks then continue in order, or fail."""
    tenant = call.query.get("tenant", DEFAULT_TENANT)
    name = call.name("id")
    body = call.decode(_answer)
    call.propose(
        cmd.AnswerBudget(tenant, name, question=body.question, raise_by=body.raise_by), lambda _: BUDGETS.show(call, 200)
    )


def reset(call: Call) -> None:
    """Sets a budget's spent amounts to zero. Its limits, its period and the reservations of running tasks are kept."""
    tenant = call.query.get("tenant", DEFAULT_TENANT)
    name = call.name("id")
    call.propose(cmd.ResetBudget(tenant, name), lambda _: BUDGETS.show(call, 200))


BUDGETS: Final = SpendingLimits("budget", msgspec.json.Decoder(BudgetPut), BudgetShown, cmd.PutBudget, cmd.DeleteBudget)
QUOTAS: Final = SpendingLimits("quota", msgspec.json.Decoder(QuotaPut), QuotaShown, cmd.PutQuota, cmd.DeleteQuota)
