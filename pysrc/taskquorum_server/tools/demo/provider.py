"""A fake model provider on a local HTTP port, which charges for calls and keeps its own records.

A request is charged when it arrives, even if the caller dies before the response, unless its `Idempotency-Key` was charged
before. The ledger identifies calls by task and part instead of by key, so a missing or changed key shows up as a call paid twice.
The provider never reads the cluster's state.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import NamedTuple

from aiohttp import web

from taskquorum.demo import model

ANSWER_S = 0.2
"""The simulated latency of a model call."""


class Provider:
    """Serves `POST /v1/complete` between `start` and `stop`."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._answers: dict[str, str] = {}
        self._holds: list[Hold] = []
        self.in_flight = 0
        """Number of requests that are waiting for their response."""
        application = web.Application()
        application.router.add_post("/v1/complete", self._complete)
        self._runner = web.AppRunner(application, access_log=None)

    async def start(self) -> str:
        """Starts listening on a free port, and returns the endpoint's URL."""
        await self._runner.setup()
        await web.TCPSite(self._runner, "127.0.0.1", 0).start()
        return f"http://127.0.0.1:{self._runner.addresses[0][1]}/v1/complete"

    async def stop(self) -> None:
        for hold in self._holds:
            hold.released.set()
        await self._runner.cleanup()

    def hold(self, *, calls_min: int, part_min: int = 1) -> Hold:
        """Arranges for one response to be delayed until the returned `Hold` is released.

        The demo can then kill a process while that call is in flight, however fast the machine is.
        """
        self._holds.append(Hold(calls_min, part_min))
        return self._holds[-1]

    async def _complete(self, request: web.Request) -> web.Response:
        body = await request.json()
        call = Call(body["task_id"], body["part"])
        key = idempotency_key(request)
        self._ledger.record(call, charged=key not in self._answers)
        if key in self._answers:
            return web.json_response({"answer": self._answers[key]})
        answer = model.answer(body["prompt"])
        if key:
            self._answers[key] = answer
        self.in_flight += 1
        try:
            for hold in self._holds:
                if not hold.call.done() and len(self._ledger.requests) >= hold.calls_min and call.part >= hold.part_min:
                    hold.call.set_result(call)
                    await hold.released.wait()
            await asyncio.sleep(ANSWER_S)
        finally:
            self.in_flight -= 1
        return web.json_response({"answer": answer})


def idempotency_key(request: web.Request) -> str:
    """Returns the request's idempotency key, or an empty string if it has none."""
    return request.headers.get("Idempotency-Key", "")


class Call(NamedTuple):
    """Identifies one step's model call, however often it is requested. Parts are numbered from 1."""

    task_id: str
    part: int


@dataclass(slots=True)
class Hold:
    """A request to delay one model call until `released` is set. It applies to the first call for step `part_min` or later that
    arrives after `calls_min` calls.
    """

    calls_min: int
    part_min: int
    call: asyncio.Future[Call] = field(default_factory=asyncio.Future)
    released: asyncio.Event = field(default_factory=asyncio.Event)


@dataclass(slots=True)
class Ledger:
    """Counts the requests and the charges for each call."""

    requests: Counter[Call] = field(default_factory=Counter)
    charges: Counter[Call] = field(default_factory=Counter)
    repeated_after_recorded: int = 0
    """Number of model calls that were sent again although their step had already been recorded. They are counted separately
    because the provider does not charge for a repeated idempotency key.
    """

    def record(self, call: Call, *, charged: bool) -> None:
        self.repeated_after_recorded += Call(call.task_id, call.part + 1) in self.requests
        self.requests[call] += 1
        if charged:
            self.charges[call] += 1

    @property
    def paid_twice(self) -> int:
        """The number of charges beyond the first one for each call."""
        return self.charges.total() - len(self.charges)

    @property
    def answered_by_key(self) -> int:
        return self.requests.total() - self.charges.total()

    def requested_once(self, calls: Collection[Call]) -> int:
        """Returns how many of the given calls were requested exactly once."""
        return sum(self.requests[call] == 1 for call in calls)
