"""Bid functions: each call gets an answer, whatever the function does."""

from __future__ import annotations

import asyncio
import sys
from typing import Any

from taskquorum import Bid
from taskquorum.agent.bidding import Bidding, Call


async def test_a_function_that_fails_or_exits_refuses_with_its_reason() -> None:
    async def leave(call: Call) -> Bid:
        sys.exit("no")

    def odd(call: Call) -> Bid:
        return Bid(p90_ms="soon")  # type: ignore[arg-type]  # As a typing error would have it.

    told = asyncio.Event()
    functions: dict[str, Any] = {"leave": leave, "odd": odd, "good": lambda call: Bid(p90_ms=5), "none": lambda call: None}
    bidding = Bidding(functions, told.set)
    bidding.on_calls([{"task_id": kind, "round": 1, "task_type": kind} for kind in [*functions, "unknown"]])
    answers: dict[str, Any] = {}
    while len(answers) < 5:
        await asyncio.wait_for(told.wait(), 10)
        told.clear()
        answers |= {bid["task_id"]: bid for bid in bidding.take(10)}
    assert answers["leave"]["refuse"] == "SystemExit: no"
    assert answers["odd"]["refuse"].startswith("TypeError")
    assert answers["none"]["refuse"] == "no reason given"
    assert answers["unknown"]["refuse"] == "this agent does not bid for such tasks"
    assert answers["good"]["p90_ms"] == 5
