"""Runs a generated agent loop and its child tasks through the real SDK."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from typing import Any

from taskquorum import Dag, GraphFailed, TaskFailed
from tests.replay.retries.programs import ToolCall, save
from tests.replay.retries.shop import PAY, Shop


class Conversation:
    """One call of a task function. `make_task` returns the child task for some data."""

    def __init__(self, shop: Shop, ctx: Any, make_task: Callable[[dict[str, Any]], Any]) -> None:
        self._shop = shop
        self._program = shop.program
        self._ctx = ctx
        self._make_task = make_task

    def close(self) -> None:
        """Makes the SDK treat this object as a client, whose attributes it does not compare."""

    async def run(self, data: dict[str, Any]) -> Any:
        # The oracle reads each payment from the recorded inputs.
        with self._ctx.record_inputs():
            if "call" in data:
                return await self._serve(ToolCall(*data["call"]), data.get("role"))
            await self._set_up()
            loop = self._hidden_loop if self._program.hides_saving else self._loop
            first, made = (self._ctx.checkpoint if any(self._program.saves) else None) or (0, [])
            return await loop(data["version"], first, made)

    async def _serve(self, call: ToolCall, role: str | None) -> None:
        """Makes a payment as a child. A `failing` member of a graph then fails, and a `replanned` one follows such a member."""
        paid_before = self._shop.paid[call.order, call.amount]
        await self._use_tool(call)
        if role == "failing":
            raise TaskFailed("BadResponse", retryable=False)
        if role == "replanned" and self._shop.paid[call.order, call.amount] > paid_before > 0:
            self._shop.faults.append(f"the payment {call.order, call.amount} of a failed graph was made again without a decision")

    async def _set_up(self) -> None:
        match self._program.setup:
            case "plain":
                await self._pay(0, 1)
            case "in_step":
                await self._ctx.step("set up", self._pay, 0, 1)
            case "in_loop":
                for amount in (1, 2):
                    await self._pay(0, amount)
            case "varying":
                await self._pay(0, 1 + (self._ctx.checkpoint or [0])[0])
            case "renamed" if self._ctx.checkpoint:
                await self._ctx.effect(PAY, self._shop.pay, 0, 2)
            case "renamed":
                await self._ctx.effect(PAY, self._shop.pay, 0, 1)

    async def _loop(self, version: int, first: int, made: list[list[int]]) -> list[list[int]]:
        for number in range(first, len(self._program.saves)):
            made = await self._round(version, number, made)
            if way := self._program.saves[number]:
                await self._ctx.save_checkpoint([number + 1, made], forget_steps=way == "forget")
        return made

    async def _hidden_loop(self, version: int, first: int, made: list[list[int]]) -> list[list[int]]:
        for number in range(first, len(self._program.saves)):
            made = await self._round(version, number, made)
            if way := self._program.saves[number]:
                await save(self._ctx, [number + 1, made], way)
        return made

    async def _round(self, version: int, number: int, made: list[list[int]]) -> list[list[int]]:
        with self._ctx.scope(number) if self._program.has_scopes else contextlib.nullcontext():
            calls = [ToolCall(*call) for call in await self._ctx.step("model", self._shop.model, version, number, made)]
            if self._program.is_parallel:
                outcomes = await asyncio.gather(*map(self._use_tool, calls), return_exceptions=True)
                for error in filter(None, outcomes):
                    raise error
            else:
                for call in calls:
                    await self._use_tool(call)
            await self._ctx.step("check", self._shop.check, number)
        return [*made, *([call.order, call.amount] for call in calls)]

    async def _use_tool(self, call: ToolCall) -> None:
        await getattr(self, f"_{call.route}")(call)
        if self._program.sleeps:
            await self._ctx.sleep(0.01, key=call.id)

    # ---- the routes -----------------------------------------------------------------------------

    async def _direct(self, call: ToolCall) -> None:
        await self._pay(call.order, call.amount)

    async def _tool(self, call: ToolCall) -> None:
        await self._ctx.step("refund", self._pay, call.order, call.amount, key=call.id)

    async def _other_tool(self, call: ToolCall) -> None:
        await self._ctx.step("voucher", self._pay_from_other_line, call.order, call.amount, key=call.id)

    async def _effect_tool(self, call: ToolCall) -> None:
        await self._ctx.effect("settle", self._pay, call.order, call.amount, key=call.id)

    async def _child(self, call: ToolCall) -> None:
        await self._ctx.call(self._make_task({"call": call._replace(route="tool" if call.order % 2 else "direct")}))

    async def _grandchild(self, call: ToolCall) -> None:
        await self._ctx.call(self._make_task({"call": call._replace(route="child")}))

    async def _graph(self, call: ToolCall, role: str | None = None) -> None:
        member = self._make_task({"call": call._replace(route=("tool", "direct", "child")[call.order % 3]), "role": role})
        try:
            await self._ctx.call(Dag([member]))
        except GraphFailed as error:
            raise TaskFailed(error.cause["code"] if error.cause else error.code, retryable=False) from error

    async def _failed_graph(self, call: ToolCall) -> None:
        with contextlib.suppress(TaskFailed):
            await self._graph(call, "failing")
        await self._graph(call, "replanned")

    async def _pay(self, order: int, amount: int) -> None:
        await self._ctx.effect(PAY, self._shop.pay, order, amount, **self._options(order))

    async def _pay_from_other_line(self, order: int, amount: int) -> None:
        if self._program.spells_out:
            await self._ctx.effect(PAY, self._shop.pay, order, amount=amount, **self._options(order))
        else:
            await self._ctx.effect(PAY, self._shop.pay, order, amount, **self._options(order))

    def _options(self, order: int) -> dict[str, Any]:
        return {
            "key": order if self._program.has_keys else None,
            "verify": self._shop.is_paid if self._program.has_verify else None,
        }
