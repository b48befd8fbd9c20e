"""Bidding for tasks.

Calls for bids arrive on the same channel as assignments. The `@agent.bid` functions respond, and the next report carries their
bids to the cluster.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from taskquorum.common.arrays import data_for
from taskquorum.common.json_values import printable, text_of

CALLS_KEPT_MAX = 10_000
"""Number of answered bid requests to remember, so that duplicates are ignored.

Each node resends a request until it has received the bid.
"""
REFUSAL_MAX = 1_000

log = logging.getLogger("taskquorum.agent")


@dataclass(frozen=True, slots=True)
class Call:
    """A request to bid for a task. It is passed to the functions registered with `@agent.bid`."""

    raw: Mapping[str, Any]
    """All fields of the call, as the API sent them."""

    @property
    def task_id(self) -> str:
        """The id of the task."""
        return str(self.raw["task_id"])

    @property
    def task_type(self) -> str:
        """The type of the task."""
        return str(self.raw["task_type"])

    @property
    def data(self) -> Any:
        """The task's data, or None if it is larger than 64 KiB. `raw["task_bytes"]` gives its size."""
        return data_for(None, self.raw.get("task_data"))

    @property
    def about(self) -> str:
        """The criterion by which the bids are compared: `deadline`, `capability` or `writes`."""
        return str(self.raw["about"])

    @property
    def deadline(self) -> str | None:
        """The task's deadline as an RFC 3339 time, or None if it has no deadline."""
        deadline = self.raw.get("deadline")
        return None if deadline is None else str(deadline)


@dataclass(frozen=True, slots=True)
class Bid:
    """An agent's offer to run a task. The cluster trusts an agent's bids less if its tasks finish later than promised."""

    p90_ms: int
    """The time in milliseconds within which the task will finish in nine out of ten cases, measured from its start."""
    cost: float = 0
    """The price of running the task, in any unit that all bidding agents share. Nine decimal places count."""
    start_ms: int = 0
    """The time in milliseconds between winning the task and being able to start it."""
    valid_ms: int = 60_000
    """How long the offer remains valid, in milliseconds."""

    def to_wire(self) -> dict[str, Any]:
        times = {"p90_ms": self.p90_ms, "start_ms": self.start_ms, "valid_ms": self.valid_ms}
        return {name: max(0, round(time_ms)) for name, time_ms in times.items()} | {"cost": max(0.0, float(self.cost))}


BidFunction = Callable[[Call], "Bid | str | Awaitable[Bid | str | None] | None"]
"""A function that returns a bid, a string with the reason for declining, or None to decline without a reason."""


def _refusal(reason: str) -> dict[str, str]:
    return {"refuse": printable(reason, REFUSAL_MAX)}


class Bidding:
    """Responds to each call for bids once, and keeps the bids until they have been sent in a report."""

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
        answer: dict[str, Any] = {"refuse": "this agent has no bid function for this task type"}
        if function is not None:
            try:
                # Run a plain function in a thread, so that a slow one does not block the event loop.
                given = function(call) if inspect.iscoroutinefunction(function) else await asyncio.to_thread(function, call)
                bid = await given if inspect.isawaitable(given) else given
                answer = bid.to_wire() if isinstance(bid, Bid) else _refusal(str(bid or "no reason given"))
            except asyncio.CancelledError:
                raise
            except BaseException as error:
                log.error(
                    "the bid function raised an exception for task %s %s, so the agent declined to bid: %s",
                    call.task_type,
                    call.task_id,
                    text_of(error),
                    exc_info=error,
                )
                answer = _refusal(f"{type(error).__name__}: {text_of(error)}")
        self._bids.append({"task_id": key[0], "round": key[1], **answer})
        self._wake()

    @property
    def waiting(self) -> bool:
        """Whether any bids are waiting to be sent."""
        return bool(self._bids)

    def take(self, most: int) -> list[dict[str, Any]]:
        taken = self._bids[:most]
        self._bids = self._bids[most:]
        return taken

    def requeue(self, bids: list[dict[str, Any]]) -> None:
        """Puts bids back at the front of the queue after the request that carried them has failed."""
        self._bids[:0] = bids
