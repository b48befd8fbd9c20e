"""Creates the components of a node's API and connects them.

This is the only module that sees all of them. Each component gets the collaborators that it uses, and `App` passes each handler
the components that its parameters name. Nothing refers back to the assembly.
"""

from __future__ import annotations

from asyncio import AbstractEventLoop
from collections.abc import Callable
from functools import partial
from typing import Final

from taskquorum_server.alerts.monitor import CHECK_S, AlertMonitor
from taskquorum_server.alerts.rules import Limits
from taskquorum_server.app import App
from taskquorum_server.auth.authenticator import FRESH_S, AccessControl
from taskquorum_server.auth.tenancy import Tenancy
from taskquorum_server.backlog import capacity as backlog_capacity
from taskquorum_server.backlog import map_windows
from taskquorum_server.backlog.room import Room
from taskquorum_server.backlog.waiting_parents import LOOK_S
from taskquorum_server.features.agents.heartbeats import CONNECTED_S, Heartbeats
from taskquorum_server.features.agents.polls import Polls
from taskquorum_server.features.agents.registration import RegistrationRate
from taskquorum_server.features.agents.stream import AgentStreams
from taskquorum_server.features.blobs.operations import BlobOperations
from taskquorum_server.features.blobs.service import NodeBlobs
from taskquorum_server.features.budgets.renewals import RENEWAL_CHECK_S, Renewals
from taskquorum_server.features.cluster import skip_time
from taskquorum_server.features.cluster.first_readiness import FirstReadiness
from taskquorum_server.features.cluster.leadership import transfer_if_drained
from taskquorum_server.features.cluster.status import ClusterStatus
from taskquorum_server.features.dashboard.feed import DashboardFeed
from taskquorum_server.features.demand.meter import DemandMeter
from taskquorum_server.features.demand.pool_reports import PoolReports
from taskquorum_server.features.human_input.operations import QuestionOperations
from taskquorum_server.features.mcp.keyless_calls import KeylessCalls
from taskquorum_server.features.output.service import OutputService
from taskquorum_server.features.schedules.runner import ScheduleRunner
from taskquorum_server.features.sign_in.expiry import EXPIRY_CHECK_S, SignInExpiry
from taskquorum_server.features.sign_in.gate import SignInGate
from taskquorum_server.features.state.event_tail import EventTail
from taskquorum_server.features.steps.quota_waits import QuotaWaits
from taskquorum_server.features.tasks.estimates import Estimates
from taskquorum_server.features.tasks.operations import TaskOperations
from taskquorum_server.features.tasks.planning_context import NodeContext
from taskquorum_server.http import current_streams
from taskquorum_server.http.call import CallHooks
from taskquorum_server.http.caller import Host
from taskquorum_server.http.disk import Disk
from taskquorum_server.http.lifetime import Lifetime
from taskquorum_server.http.peers import Peers
from taskquorum_server.http.routing import Router
from taskquorum_server.http.send_away import WaitingRequests
from taskquorum_server.http.tracing import Tracing
from taskquorum_server.metrics.exporter import Metrics
from taskquorum_server.node.node import ANY_AGENT, Node
from taskquorum_server.process import memory
from taskquorum_server.process.client_limits import StreamLimits
from taskquorum_server.routes import ROUTES
from taskquorum_server.scheduling.policy_queries import PolicyQueries

FENCE_CHECK_S: Final = 0.5
"""How often the node checks whether it has fenced itself, and must end the requests that are waiting."""


class Assembly:
    """The connected components of one node. Its attributes are the parts that the process itself starts and runs."""

    def __init__(
        self,
        node: Node,
        loop: AbstractEventLoop,
        metrics: Metrics,
        access: AccessControl,
        disk: Disk,
        tracing: Tracing,
        alert_limits: Limits | None = None,
        allow_skip_time: bool = False,
        stream_limits: StreamLimits | None = None,
        memory_bytes: int | None = None,
    ) -> None:
        state = node.native
        lifetime = Lifetime(loop)
        peers = Peers(access.peers_tls)
        router = Router(skip_time.allowed(ROUTES) if allow_skip_time else ROUTES)
        self.policy = policy = PolicyQueries(node)
        self.blobs = blobs = NodeBlobs()
        self.waiting_requests = waiting_requests = WaitingRequests(lifetime)

        memory_limit = memory.Limit(memory_bytes)
        self.capacity = capacity = backlog_capacity.Capacity(node, memory_limit, loop.time, partial(loop.run_in_executor, None))
        room = Room(node, disk, capacity, loop)

        estimates = Estimates(state.outlook, agents=state.agents, watch=lambda changed: node.watch_agent(ANY_AGENT, changed))
        planning = NodeContext(state, estimates, room)
        schedules = ScheduleRunner(node, loop, context=planning)
        schedules.has_room = room.has_reserve
        quota_waits = QuotaWaits(node)
        output = OutputService(node, loop, stream_limits or StreamLimits())
        metrics.output = output.counters

        demand = DemandMeter(node, policy)
        pool_reports = PoolReports()
        metrics.count_demand = demand.by_task_type

        heartbeats = Heartbeats(node, loop.time)
        polls = Polls(heartbeats, planning, tracing)
        agent_streams = AgentStreams(tracing)

        self.alerts = alerts = AlertMonitor(
            node, lifetime, metrics, policy, disk, lambda: blobs.totals().missing, schedules.failures, alert_limits
        )
        alerts.has_moved = lambda: blobs.started is not None and blobs.started.home.has_moved
        alerts.memory = lambda: (capacity.read(), room.has_just_refused)
        status = ClusterStatus(state, alerts, access.mode, blobs)
        dashboard = DashboardFeed(node, loop, status.text)

        components = (
            TaskOperations(planning, room, tracing, policy, pool_reports), QuestionOperations(), BlobOperations(blobs),
            estimates, planning, quota_waits, demand, pool_reports, RegistrationRate(loop.time), heartbeats, polls, agent_streams,
            EventTail(node), output, blobs, status, alerts, dashboard, metrics, access, access.browsers, disk,
            tracing, policy, router, SignInGate(access.sign_in), room, FirstReadiness(loop.time), KeylessCalls(),
        )  # fmt: skip
        host = Host(node, Tenancy(state), lifetime, peers)
        self.app = App(router, host, CallHooks(planning.currency, metrics.record_response), access, components)

        def on_elected() -> None:
            if not lifetime.is_stopping:
                transfer_if_drained(node)
            schedules.on_elected()
            output.on_elected()
            blobs.on_elected()

        def on_out_of_service() -> None:
            """Disconnects all agents and waiting clients, so that they try another node."""
            polls.end_all()
            agent_streams.end_all()
            waiting_requests.send_away()

        def end_if_fenced() -> None:
            """Ends all waiting polls and streams if the node has stopped serving its state, because it may be damaged."""
            if state.is_fenced:
                polls.end_all()
                lifetime.end_streams()

        node.on_elected = on_elected
        node.on_out_of_service = on_out_of_service
        node.on_schedules_changed = schedules.wake
        self.periodic: list[tuple[float, Callable[[], None]]] = [
            (FENCE_CHECK_S, end_if_fenced),
            (current_streams.CHECK_S, lambda: lifetime.current_streams.check(node.leader, node.has_current_data)),
            (CHECK_S, alerts.check),
            (backlog_capacity.CHECK_S, capacity.check),
            (LOOK_S, room.waiting.check),
            (map_windows.LOOK_S, map_windows.MapWindows(node, loop, room, disk).check),
            (RENEWAL_CHECK_S, Renewals(node, loop).check),
            (CONNECTED_S, heartbeats.report_connected),
        ]
        """The functions that the process must call repeatedly, each with its interval in seconds."""
        if access.authenticator is not None:
            self.periodic += [(FRESH_S, access.authenticator.sweep), (EXPIRY_CHECK_S, SignInExpiry(node, loop).check)]
        self._lifetime = lifetime
        self._on_stop = (schedules.stop, dashboard.stop, polls.end_empty, quota_waits.stop, peers.idle.close)

    def stop(self) -> None:
        """Ends all waiting requests so that connections can close. Polls get an empty response, and streams are ended."""
        self._lifetime.is_stopping = True
        for stop in self._on_stop:
            stop()
        self._lifetime.end_streams()
