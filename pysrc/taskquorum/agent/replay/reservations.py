"""Reserves quota and budget for the steps of one attempt, and waits until there is room."""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from collections.abc import AsyncIterator, Callable, Mapping
from typing import Any, Final

from taskquorum.agent.exceptions import BudgetExhausted
from taskquorum.agent.replay.call import DurableCall, ElasticEstimate, Work
from taskquorum.agent.replay.journal import Journal

ROOM_WAIT_MS, LOAN_WAIT_MS = 5_000, 200
"""How long one request waits on the server for quota capacity, in milliseconds.

A nested step uses the shorter time, so that it notices soon when it can borrow the capacity that its enclosing step holds.
"""
SIBLING_CHECK_S: Final = 0.1
"""Seconds between checks of whether the steps that hold the budget have begun to wait for steps of their own."""
PATIENCE_S = 2.0
"""Seconds for which a model call waits for reservations whose holders may be waiting for it. It then takes what is free."""
GATHER_S, GATHERS_MAX = 0.01, 10
"""How long a step in a parallel branch waits for other steps to arrive before they divide the budget, in seconds.

The wait is repeated while more steps arrive, up to `GATHERS_MAX` times.
"""
EVERYTHING: Final = 1 << 52
POLL_S, POLLS_MAX = 0.2, 600
"""How often a step asks for budget before it suspends the task, if the suspension would do harm."""


class Reservations:
    """Tracks which steps hold a part of the budget, so that a step can wait for them without suspending the task."""

    def __init__(self, journal: Journal, check_held: Callable[[], None]) -> None:
        self._journal = journal
        self._check_held = check_held
        self._holders: dict[DurableCall, Mapping[str, int]] = {}
        """The steps that hold a reservation or are requesting one."""
        self._waiting: dict[DurableCall, Mapping[str, int]] = {}
        """The steps that are waiting for quota or budget, with their estimates."""
        self._released = asyncio.Event()
        self._queue = asyncio.Lock()

    @property
    def has_elastic_holder(self) -> bool:
        """Whether a model call holds a reservation, most of which it will probably release."""
        calls = list(self._holders)
        return any(one.work and isinstance(one.work.estimate, ElasticEstimate) and not one.inner for one in calls)

    def release(self, call: DurableCall) -> None:
        if self._holders.pop(call, None) is not None:
            released, self._released = self._released, asyncio.Event()
            released.set()

    async def take(
        self, call: DurableCall, work: Work, round_: int, loan: contextlib.AsyncExitStack, *, polls: bool
    ) -> Mapping[str, Any]:
        """Waits until the step may run, or until only other tasks can make room in the budget. Returns the last response.

        If an enclosing step holds capacity in the same quota, one nested step at a time can borrow that capacity.
        """
        assert call.id is not None
        lender = call.outer
        polls_left = POLLS_MAX * polls
        is_queued = False
        while lender is not None and not (work.quota and lender.work and lender.work.quota == work.quota):
            lender = lender.outer
        body = {**call.id.to_wire(), "round": round_} | ({} if work.quota is None else {"quota": work.quota})
        clock = asyncio.get_running_loop().time
        patient_until = clock() + PATIENCE_S
        async with self._awaiting_room(call, work.estimate or {}), contextlib.AsyncExitStack() as place_in_queue:
            while True:
                released = self._released
                await self._journal.flush_abandoned()
                self._check_held()
                if lender is not None and not lender.lends_place:
                    lender.lends_place = True
                    body["borrows"] = True
                    loan.callback(setattr, lender, "lends_place", False)
                    lender = None
                working = self._working(call)
                takes_rest = (polls or working) and clock() > patient_until and not self.has_elastic_holder
                response = await self._request(call, work, body, takes_rest, ROOM_WAIT_MS if lender is None else LOAN_WAIT_MS)
                if response["held_back"] is None:
                    return response
                if response["held_back"] != "budget":
                    await place_in_queue.aclose()
                    is_queued = False
                    await asyncio.sleep(response["wait_ms"] / 1000)
                    continue
                self._holders.pop(call, None)
                if not is_queued:  # Only the first of the waiting steps asks again.
                    await place_in_queue.enter_async_context(self._queue)
                    is_queued = True
                if working or released.is_set() or self._working(call):
                    await self._wait_for_siblings(call, released)
                elif (granted := await self._check_beside_enclosing(call, work, body)) is not None:
                    return granted
                elif (polls_left := polls_left - 1) >= 0:
                    await asyncio.sleep(POLL_S)
                else:
                    return response

    async def _check_beside_enclosing(self, call: DurableCall, work: Work, body: dict[str, Any]) -> Mapping[str, Any] | None:
        """Tries to reserve the sum of the estimates of this step and its enclosing steps. Returns the cluster's response if the
        reservation is granted, and otherwise None.

        Raises BudgetExhausted if the budget can never cover the sum. Waiting would not help, because the enclosing steps keep
        their reservations until this step finishes.
        """
        held = [Counter(amounts) for one, amounts in self._holders.items() if call.is_inside(one) and one is not call]
        if not held or not work.estimate:
            return None
        both = {unit: amount + sum(one[unit] for one in held) for unit, amount in work.estimate.items()}
        try:
            response = await self._journal.begin({**body, "estimate": both}, 0)
        except BudgetExhausted as error:
            raise BudgetExhausted(
                f"{call.title} does not fit beside the estimate of its enclosing step: {error.message}"
            ) from None
        if response["held_back"] is not None:
            return None
        self._holders[call] = both
        if isinstance(work.estimate, ElasticEstimate):
            work.estimate.reserved = both
            work.estimate.is_share = True
        return response

    @contextlib.asynccontextmanager
    async def _awaiting_room(self, call: DurableCall, estimate: Mapping[str, int]) -> AsyncIterator[None]:
        self._waiting[call] = estimate
        known = 0
        try:
            for _ in range(GATHERS_MAX if self._least_share(estimate) and _is_in_branch(call) else 0):
                if known < (known := len(self._waiting)):
                    await asyncio.sleep(GATHER_S)
            yield
        finally:
            del self._waiting[call]

    def _least_share(self, estimate: Mapping[str, int] | None) -> Mapping[str, int] | None:
        return estimate.least_share if isinstance(estimate, ElasticEstimate) else None

    def needs(self, estimate: Mapping[str, int]) -> dict[str, Any]:
        """Returns the conditions of a suspension that lasts until the budget has room for the estimate."""
        ceiling = estimate.ceiling if isinstance(estimate, ElasticEstimate) else None
        optional = {"ceiling": ceiling, "least_share": self._least_share(estimate)}
        return {"needs": dict(estimate)} | {name: one for name, one in optional.items() if one}

    def _claims_beside(self, call: DurableCall) -> dict[str, Any]:
        """Returns the request fields that tell the cluster how much of the budget to leave for the task's other steps.

        `siblings` counts the other steps that accept an equal share of the budget. `spared` is the total amount needed by the
        steps that do not.
        """
        siblings = 0
        spared = Counter[str]()
        for one, amounts in (self._holders | self._waiting).items():
            if one is not call and one.work and self._least_share(one.work.estimate) and not _may_wait_for_steps(one):
                siblings += 1
            elif one is not call:
                spared.update(amounts.ceiling or amounts if isinstance(amounts, ElasticEstimate) else amounts)
        return {"siblings": siblings, "spared": {unit: min(amount, EVERYTHING) for unit, amount in spared.items()}}

    async def _request(
        self, call: DurableCall, work: Work, body: dict[str, Any], takes_rest: bool, wait_ms: int
    ) -> Mapping[str, Any]:
        estimate = work.estimate or {}
        fields = {**body, "estimate": dict(estimate)}
        if isinstance(estimate, ElasticEstimate) and estimate.ceiling:
            held = [Counter(amounts) for one, amounts in self._holders.items() if one is not call and _may_wait_for_steps(one)]
            held = [Counter(dict.fromkeys(estimate, EVERYTHING))] if takes_rest else held
            fields |= {"ceiling": estimate.ceiling, "enclosing": dict(sum(held, Counter()))}
        if least_share := self._least_share(estimate):
            fields |= {"least_share": least_share, **self._claims_beside(call)}
        if estimate:
            self._holders[call] = estimate
        response = await self._journal.begin(fields, wait_ms)
        if isinstance(estimate, ElasticEstimate):
            estimate.reserved = response.get("reserved")
            estimate.is_share = response.get("is_share", False)
            self._holders[call] = estimate.reserved or estimate
        return response

    def _working(self, call: DurableCall) -> bool:
        """Returns whether another step holds a reservation, and will release it without waiting for this one."""
        return any(one is not call and not _may_wait_for_steps(one) for one in self._holders)

    async def _wait_for_siblings(self, call: DurableCall, released: asyncio.Event) -> None:
        for _ in range(round(PATIENCE_S / SIBLING_CHECK_S) + 1):
            if released.is_set() or not self._working(call):
                return
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(SIBLING_CHECK_S):
                    await released.wait()


def _may_wait_for_steps(call: DurableCall) -> bool:
    return bool(call.inner) or (call.work is not None and call.work.is_block)


def _is_in_branch(call: DurableCall) -> bool:
    return bool(call.branch) or (call.outer is not None and _is_in_branch(call.outer))
