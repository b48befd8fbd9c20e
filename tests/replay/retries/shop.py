"""The world outside a generated agent loop: its model, its bank and the person who is asked. It is also the oracle."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any, Final

from tests.replay.retries.programs import Program, ToolCall

Payment = tuple[int, int]
"""The order and the amount."""
Row = Mapping[str, Any]

PAY: Final = "pay"
PROGRAM_ERRORS: Final = ("BadResponse", "TimeoutError")
REFUSALS: Final = ("step_failed", "step_changed", "replay_diverged", "question_in_effect")


class BadResponse(Exception):
    pass


class Shop:
    """Outlives the agents, and is shared by a task, its children and its forks."""

    def __init__(self, program: Program) -> None:
        self.program = program
        self.era = 0
        self.paid: Counter[Payment] = Counter()
        self.kept: set[Payment] = set()
        self.decisions: Counter[str] = Counter()
        """Number of times that `verify` or a person was asked about each payment."""
        self.refusals = 0
        self.faults: list[str] = []
        self.story: list[str] = []

    def close(self) -> None:
        """Makes the SDK treat this object as a client, whose attributes it does not compare."""

    # ---- the steps and effects of the task ------------------------------------------------------

    async def model(self, data: int, number: int, conversation: list[list[int]]) -> list[ToolCall]:
        known = {order for order, _ in conversation}
        calls = [call for call in self.program.eras[self.era].rounds[number] if call.order not in known]
        self.story.append(f"round {number}: the model calls {[tuple(call) for call in calls]}")
        return calls

    async def check(self, number: int) -> None:
        if number == self.program.eras[self.era].failing_round:
            raise BadResponse

    async def pay(self, order: int, amount: int) -> None:
        await asyncio.sleep(0.001 * (order % 3))
        self.story.append(f"{order, amount} is paid")
        if (order, amount) in self.kept:
            self.faults.append(f"the kept payment {order, amount} was made again without a decision")
        self.paid[order, amount] += 1
        if order == self.program.eras[self.era].timed_out_order:
            raise TimeoutError

    async def is_paid(self, order: int, amount: int) -> bool:
        return self._decide("verify", (order, amount))

    # ---- the people -----------------------------------------------------------------------------

    def answer(self, question: Row, rows: list[Row]) -> bool:
        """Says whether the work of the effect that has asked this question was already done."""
        parent = next(row["parent"] for row in rows if is_asking(row, question))
        effect = next(row for row in rows if parent.items() <= row.items())
        return self._decide("a person", payment_of(effect))

    def _decide(self, who: str, payment: Payment) -> bool:
        self.decisions[f"{who} about {payment}"] += 1
        self.story.append(f"{who} says that {payment} is {'' if self.paid[payment] else 'not '}paid")
        return self.paid[payment] > 0

    def begin_era(self, how: str, start: Row, kept: Iterable[Row]) -> None:
        """Notes a retry or fork. `kept` are the rows that its response or its preview lists as kept."""
        payments = {payment_of(row) for row in kept if row["name"] == PAY}
        self.kept |= payments & set(+self.paid)
        self.era += 1
        self.story.append(f"*** {how} from {start['name']} {start['key']} #{start['n']}, which keeps {sorted(payments)}")

    def judge(self, status: str, conversation: Any, error: Row | None, warnings: Iterable[Row]) -> None:
        """Checks how the task or a fork has ended. `conversation` is its result."""
        codes = sorted({warning["code"] for warning in warnings})
        self.story.append(f"the task is {status}: {error['code'] if error else conversation}, with the warnings {codes}")
        if status == "completed":
            missing = [payment for payment in map(tuple, conversation) if not self.paid[payment]]
            if missing:
                self.faults.append(f"the task has completed without making the payments {missing}")
        elif error is not None and error["code"] in REFUSALS:
            self.refusals += 1
        elif error is None or error["code"] not in PROGRAM_ERRORS:
            self.faults.append(f"the task is {status}: {error}")


def is_asking(row: Row, question: Row) -> bool:
    return bool(row["name"] == question["name"] and row["status"] == "asked")


def payment_of(effect: Row) -> Payment:
    given = effect["notes"]["input"]
    order, amount = [*given["args"], *given.get("kwargs", {}).values()][-2:]
    return order, amount
