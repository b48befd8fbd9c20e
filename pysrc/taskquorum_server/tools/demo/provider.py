"""A fake model provider on loopback HTTP that charges for calls and keeps its own count.

What always holds: a request is charged when it arrives, whether or not its caller lives to read the answer, unless its
`Idempotency-Key` was charged before. The ledger tells calls apart by task and part, never by key, so a missing or changed key
shows as a call paid twice. Nothing here reads the cluster's state.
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
"""How long the model takes for an answer."""


class Provider:
    """Serves `POST /v1/complete` between `start` and `stop`."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._answers: dict[str, str] = {}
        self._holds: list[Hold] = []
        self.in_flight = 0
        """Requests that are not answered yet."""
        application = web.Application()
        application.router.add_post("/v1/complete", self._complete)
        self._runner = web.AppRunner(application, access_log=None)

    async def start(self) -> str:
        """Listens on a free port; returns the URL to call."""
        await self._runner.setup()
        await web.TCPSite(self._runner, "127.0.0.1", 0).start()
        return f"http://127.0.0.1:{self._runner.addresses[0][1]}/v1/complete"

    async def stop(self) -> None:
        for hold in self._holds:
            hold.released.set()
        await self._runner.cleanup()

    def hold(self, *, calls_min: int, part_min: int = 1) -> Hold:
        """Delays one answer, so that a kill meets a call in flight on a machine of any speed."""
        self._holds.append(Hold(calls_min, part_min))
        return self._holds[-1]

    async def _complete(self, request: web.Request) -> web.Response:
        body = await request.json()
        call, key = Call(body["task_id"], body["part"]), idempotency_key(request)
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
    """Empty when the request has none."""
    return request.headers.get("Idempotency-Key", "")


class Call(NamedTuple):
    """One step of a task, however often it is requested. Parts count from 1."""

    task_id: str
    part: int


@dataclass(slots=True)
class Hold:
    """Once `calls_min` calls have arrived, the first for `part_min` or a later part waits until `released` is set."""

    calls_min: int
    part_min: int
    call: asyncio.Future[Call] = field(default_factory=asyncio.Future)
    released: asyncio.Event = field(default_factory=asyncio.Event)


@dataclass(slots=True)
class Ledger:
    """Requests and charges per call."""

    requests: Counter[Call] = field(default_factory=Counter)
    charges: Counter[Call] = field(default_factory=Counter)
    repeated_after_checkpoint: int = 0
    """Requests for a part that its task had gone past. Each is a lost checkpoint, which keys would hide from the bill."""

    def record(self, call: Call, *, charged: bool) -> None:
        self.repeated_after_checkpoint += Call(call.task_id, call.part + 1) in self.requests
        self.requests[call] += 1
        if charged:
            self.charges[call] += 1

    @property
    def paid_twice(self) -> int:
        """Charges beyond the first of each call."""
        return self.charges.total() - len(self.charges)

    @property
    def answered_by_key(self) -> int:
        return self.requests.total() - self.charges.total()

    def requested_once(self, calls: Collection[Call]) -> int:
        """How many of them were never repeated."""
        return sum(self.requests[call] == 1 for call in calls)
