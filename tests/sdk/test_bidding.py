"""Checks that every call for bids gets a response, even if the bid function fails."""

from __future__ import annotations

import asyncio
import sys
from typing import Any

from taskquorum import Bid
from taskquorum.agent.bidding import Bidding, Call


async def test_a_bid_function_that_fails_or_exits_declines_with_a_reason() -> None:
    async def leave(call: Call) -> Bid:
        sys.exit("no")

    def odd(call: Call) -> Bid:
        return Bid(p90_ms="soon")  # type: ignore[arg-type]  # Wrong type on purpose.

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
    assert answers["unknown"]["refuse"] == "this agent has no bid function for this task type"
    assert answers["good"]["p90_ms"] == 5
