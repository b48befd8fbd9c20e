"""How an agent bids for tasks: calls come like assignments, `@agent.bid` functions answer, the next report carries the bids."""

from __future__ import annotations

import asyncio
import inspect
import logging
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from taskquorum.common.json_values import printable, text_of

CALLS_KEPT_MAX = 10_000
"""Calls that are remembered as answered: nodes repeat a call until the answer has reached all of them."""
REFUSAL_MAX = 1_000

log = logging.getLogger("taskquorum.agent")


@dataclass(frozen=True, slots=True)
class Call:
    """A task that the agent is asked to bid for."""

    raw: Mapping[str, Any]
    """The call as the API has it."""

    @property
    def task_id(self) -> str:
        return str(self.raw["task_id"])

    @property
    def task_type(self) -> str:
        return str(self.raw["task_type"])

    @property
    def data(self) -> Any:
        """The task's data; None when it is larger than 64 KiB (`raw["task_bytes"]` says how large)."""
        return self.raw.get("task_data")

    @property
    def about(self) -> str:
        """`deadline`, `capability` or `writes`: what decides between the bids."""
        return str(self.raw["about"])

    @property
    def deadline(self) -> str | None:
        """RFC 3339, if the task has one."""
        deadline = self.raw.get("deadline")
        return None if deadline is None else str(deadline)


@dataclass(frozen=True, slots=True)
class Bid:
    """What the agent promises; trust in its bids falls when awarded tasks end later."""

    p90_ms: int
    """From the start to the end, in nine of ten cases."""
    cost: int = 0
    """In whatever unit the agents have agreed on."""
    start_ms: int = 0
    """From the award until it can start."""
    valid_ms: int = 60_000

    def to_wire(self) -> dict[str, Any]:
        amounts = {"p90_ms": self.p90_ms, "cost": self.cost, "start_ms": self.start_ms, "valid_ms": self.valid_ms}
        return {name: max(0, round(amount)) for name, amount in amounts.items()}


BidFunction = Callable[[Call], "Bid | str | Awaitable[Bid | str | None] | None"]
"""Returns a bid, or why the agent refuses (None for no reason)."""


def _refusal(reason: str) -> dict[str, str]:
    return {"refuse": printable(reason, REFUSAL_MAX)}


class Bidding:
    """Answers each call once, and keeps the answers until a report has carried them."""

    def __init__(self, functions: Mapping[str, BidFunction], wake: Callable[[], None]) -> None:
        self._functions = functions
        self._wake = wake
        self._answered: OrderedDict[tuple[str, int], None] = OrderedDict()
        self._bids: list[dict[str, Any]] = []
        self._answering: set[asyncio.Task[None]] = set()

    def on_calls(self, calls: Sequence[Mapping[str, Any]]) -> None:
        for raw in calls:
            key = (str(raw["task_id"]), int(raw["round"]))
            if key in self._answered:
                continue
            self._answered[key] = None
            while len(self._answered) > CALLS_KEPT_MAX:
                self._answered.popitem(last=False)
            answering = asyncio.create_task(self._answer(key, Call(raw)))
            self._answering.add(answering)
            answering.add_done_callback(self._answering.discard)

    async def _answer(self, key: tuple[str, int], call: Call) -> None:
        function = self._functions.get(call.task_type)
        answer: dict[str, Any] = {"refuse": "this agent does not bid for such tasks"}
        if function is not None:
            try:
                # A plain function may take its time: the loop must go on meanwhile.
                given = function(call) if inspect.iscoroutinefunction(function) else await asyncio.to_thread(function, call)
                bid = await given if inspect.isawaitable(given) else given
                answer = bid.to_wire() if isinstance(bid, Bid) else _refusal(str(bid or "no reason given"))
            except asyncio.CancelledError:
                raise
            except BaseException as error:
                log.error(
                    "the bid function failed for task %s %s: %s", call.task_type, call.task_id, text_of(error), exc_info=error
                )
                answer = _refusal(f"{type(error).__name__}: {text_of(error)}")
        self._bids.append({"task_id": key[0], "round": key[1], **answer})
        self._wake()

    @property
    def waiting(self) -> bool:
        """There are bids to send."""
        return bool(self._bids)

    def take(self, most: int) -> list[dict[str, Any]]:
        taken, self._bids = self._bids[:most], self._bids[most:]
        return taken

    def requeue(self, bids: list[dict[str, Any]]) -> None:
        """Sends them again: the request that carried them failed."""
        self._bids[:0] = bids
