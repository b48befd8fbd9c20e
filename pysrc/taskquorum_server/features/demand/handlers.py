"""Handlers for demand and pool reports. Only the leader has the data, so other nodes forward the requests."""

from __future__ import annotations

import asyncio
import time
from typing import Final

import msgspec

from taskquorum.common.protocol import OPTIONAL_LABELS, SDK_LABELS, TENANT_LABEL
from taskquorum.errors import ProblemError, UnavailableError
from taskquorum_server.auth import tenancy
from taskquorum_server.features.demand.meter import DemandMeter, outcome_of
from taskquorum_server.features.demand.pool_reports import PoolReports
from taskquorum_server.features.demand.schema import Demand, Described, PoolProblemBody, PoolProblemChanged
from taskquorum_server.features.task_types import agent_rights
from taskquorum_server.http import leader_proxy, query
from taskquorum_server.http.call import Call
from taskquorum_server.node.node import guarded
from taskquorum_server.node.units import basis_points
from taskquorum_server.scheduling.agent_description import POOL_LABEL, AgentDescription

ELECTION_S: Final = 2.5
"""How long a demand request waits for a new leader. KEDA's requests time out after 3 s."""
RETRY_S: Final = 0.05
LEADER_CHECK_S: Final = 0.25
"""How often a forwarded request checks whether the leader has changed."""
FORWARDED_WAIT_S: Final = leader_proxy.FORWARD_S / 2
"""A longer wait is forwarded in several parts."""

_problem: Final = msgspec.json.Decoder(PoolProblemBody)
_demand: Final = msgspec.json.Decoder(Demand)


def _description(call: Call, described: Described, pool: str, field: str) -> AgentDescription:
    """Returns the agent that would result from registering `described` with the caller's token."""
    labels = SDK_LABELS | OPTIONAL_LABELS | tenancy.agent_labels(call, described.labels) | ({POOL_LABEL: pool} if pool else {})
    tenant = agent_rights.tenant_served(call) or labels.get(TENANT_LABEL) or None
    return AgentDescription(
        tenant=tenant,
        task_types=agent_rights.task_types_served(call, described.task_types, field),
        capabilities={name: basis_points(level) for name, level in described.capabilities.items()},
        labels=labels | ({} if tenant is None else {TENANT_LABEL: tenant}),
        resources={"slots": 1, **described.resources},
    )


def get_demand(call: Call, meter: DemandMeter) -> None:
    """Responds with the demand for agents of the description in the query."""
    described = Described(**{name: call.query[name] for name in Described.__struct_fields__ if name in call.query})
    request = _DemandRequest(call, meter, _description(call, described, call.query.get("pool", ""), "task_types"))
    task = call.lifetime.run(request.respond())

    def finish(done: asyncio.Task[None]) -> None:
        cancel_timer()
        call.request.on_gone = None
        if not done.cancelled():
            guarded(done.result, call.fail)

    def cancel() -> None:
        task.cancel()

    # Waiting through the call's timer also ends the request when its token is revoked.
    cancel_timer = call.call_later(call.query.get("wait_ms", 0) / 1000, lambda: None)
    call.request.on_gone = cancel
    task.add_done_callback(finish)


class _DemandRequest:
    """Serves one demand request from whichever node is the leader, also if the leader changes meanwhile."""

    def __init__(self, call: Call, meter: DemandMeter, agent: AgentDescription) -> None:
        self._call = call
        self._meter = meter
        self._agent = agent
        self._above: int = call.query.get("above", 0)
        self._deadline: float = time.monotonic() + call.query.get("wait_ms", 0) / 1000

    async def respond(self) -> None:
        call = self._call
        gives_up_at = None
        while not call.request.is_answered:
            began = time.monotonic()
            try:
                await (self._measure() if self._meter.is_ready else self._forward())
                gives_up_at = None
            except UnavailableError as problem:
                now = time.monotonic()
                if gives_up_at is None or now - began > ELECTION_S:
                    gives_up_at = now + ELECTION_S
                is_forwarded = leader_proxy.FORWARDED in call.request.headers
                is_hopeless = now >= gives_up_at or now >= self._deadline + 2 * ELECTION_S or call.lifetime.is_stopping
                if problem.code not in ("no_leader", "starting") or is_forwarded or is_hopeless:
                    raise
            if not call.request.is_answered:
                await asyncio.sleep(began + RETRY_S - time.monotonic())

    def _may_wait(self) -> bool:
        return time.monotonic() < self._deadline and not self._call.lifetime.is_stopping

    async def _measure(self) -> None:
        call = self._call
        await outcome_of(call.node.await_read_index)
        call.object(await self._meter.measure(self._agent, call.query.get("pool", ""), call.tenant, self._above, self._may_wait))

    async def _forward(self) -> None:
        """Forwards one part of the wait to the leader, and responds unless the request must wait longer."""
        call = self._call
        leader = call.node.leader
        address = leader_proxy.leader_address(call.node)
        if address is None or call.node.is_leader or leader_proxy.FORWARDED in call.request.headers:
            raise _no_leader()
        wait_s = min(FORWARDED_WAIT_S, self._deadline - time.monotonic()) if self._may_wait() else 0
        others = [pair for pair in call.request.query.split("&") if pair and query.decode(pair.partition("=")[0]) != "wait_ms"]
        target = f"{call.request.path}?{'&'.join([*others, f'wait_ms={max(0, round(wait_s * 1000))}'])}"
        sent = asyncio.ensure_future(leader_proxy.request_node(call, address, "GET", target, b"", call.peers.idle))
        try:
            while not (await asyncio.wait([sent], timeout=LEADER_CHECK_S))[0]:
                if call.node.leader != leader:
                    raise _no_leader()
                if wait_s and call.lifetime.is_stopping:
                    return
        finally:
            sent.cancel()
        status, headers, body = sent.result()
        if status == 503:
            raise _no_leader()
        if status != 200 or _demand.decode(body).ready > self._above or self._deadline - time.monotonic() < RETRY_S or not wait_s:
            retry_after = b"Retry-After: 1\r\n" if status == 429 else b""
            call.answer(status, body, headers.get("content-type", "application/json").encode(), None, retry_after)


def _no_leader() -> ProblemError:
    return UnavailableError(
        "the demand is unknown, because no leader can count it now. Retry after the election", code="no_leader", retry_after_s=1
    )


def put_problem(call: Call, reports: PoolReports) -> None:
    """Stores a pool's report that it cannot start agents."""
    pool = call.name("id")
    body = call.decode(_problem)
    agent = _description(call, body, pool, "/task_types")
    if not call.node.is_leader:
        leader_proxy.forward_to_leader(call, keep_alive=True)
        return
    reports.put(pool, call.principal.fleet, agent, body.message, body.ttl_ms / 1000)
    call.object(PoolProblemChanged(pool))


def delete_problem(call: Call, reports: PoolReports) -> None:
    """Withdraws a pool's report."""
    pool = call.name("id")
    if not call.node.is_leader:
        leader_proxy.forward_to_leader(call, keep_alive=True)
        return
    reports.delete(pool, call.principal.fleet, agent_rights.tenant_served(call))
    call.object(PoolProblemChanged(pool))
