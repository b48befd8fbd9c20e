"""What handlers use: the node's state, its event loop, and the parts of features that live longer than a request.

Everything runs on the loop's thread. Routes are the layer above (`app.py`), and are known here only by the names of their
operations.
"""

from __future__ import annotations

import asyncio
from asyncio import AbstractEventLoop
from collections.abc import Callable, Mapping
from ssl import SSLContext
from typing import TYPE_CHECKING, Final, TypeVar

import msgspec

from taskquorum.errors import UnavailableError
from taskquorum_server.alerts.monitor import AlertMonitor
from taskquorum_server.auth.tenancy import Tenancy
from taskquorum_server.features.agents.heartbeats import Heartbeats
from taskquorum_server.features.agents.polls import Polls
from taskquorum_server.features.agents.registration import RegistrationRate
from taskquorum_server.features.agents.stream import AgentStreams
from taskquorum_server.features.blobs.schema import BlobTotals
from taskquorum_server.features.blobs.service import BlobService
from taskquorum_server.features.cluster.leadership import transfer_if_drained
from taskquorum_server.features.dashboard.feed import DashboardFeed
from taskquorum_server.features.output.service import OutputService
from taskquorum_server.features.schedules.runner import ScheduleRunner
from taskquorum_server.features.state.event_tail import EventTail
from taskquorum_server.features.steps.quota_waits import QuotaWaits
from taskquorum_server.features.tasks.estimates import Estimates
from taskquorum_server.features.tasks.planning_context import NodeContext
from taskquorum_server.http.leader_proxy import IdleConnections
from taskquorum_server.metrics import Metrics
from taskquorum_server.node.node import ANY_AGENT, Failed, Node

if TYPE_CHECKING:
    from taskquorum_server.auth.authenticator import Authenticator
    from taskquorum_server.http.routing import Route
    from taskquorum_server.http.streams import Endable
    from taskquorum_server.http.tracing import Tracing
    from taskquorum_server.scheduling.policy import Policy
    from taskquorum_server.scheduling.query_queue import PolicyQueryQueue

T = TypeVar("T")
SAMPLES_MAX: Final = 64


class ApplyLag:
    """How long applying has been behind committing, sampled at each call."""

    def __init__(self, loop: AbstractEventLoop) -> None:
        self._loop = loop
        self._unapplied: list[tuple[float, int]] = []

    def seconds(self, commit_index: int, applied_index: int) -> float:
        """Age of the oldest commit index seen that is not applied yet."""
        now = self._loop.time()
        self._unapplied = [(at, index) for at, index in self._unapplied[-SAMPLES_MAX:] if index > applied_index]
        if commit_index > applied_index:
            self._unapplied.append((now, commit_index))
        return now - self._unapplied[0][0] if self._unapplied else 0.0


class Services:
    """Made once a process, before its routes."""

    def __init__(self, node: Node, loop: AbstractEventLoop, metrics: Metrics) -> None:
        self.node = node
        """Proposes commands, and reports when this node's state may be read."""
        self.state = node.native
        """Reads of the applied state."""
        self.loop = loop
        self.metrics = metrics
        self.routes: Mapping[str, Route] = {}
        """By the name of their operation, for what describes them and for operations that do what another call does alone."""
        self.authenticator: Authenticator | None = None
        """Authenticates requests; None without access control."""
        self.peers_tls: SSLContext | None = None
        """TLS for requests to other nodes; None: without TLS."""
        self.leader_connections = IdleConnections()
        self.access = "loopback"
        """`Config.access`, as the status shows it."""
        self.tenancy = Tenancy(node.native)
        self.apply_lag = ApplyLag(loop)
        self.stopping = False
        self.disk_full: Callable[[], bool] = lambda: False
        self.tracing: Tracing | None = None
        self.policy_queries: PolicyQueryQueue | None = None
        """Where the policy answers questions; None in a process without one, and while it is being loaded."""
        self.streams: set[Endable] = set()
        self.background: set[asyncio.Task[None]] = set()
        """Tasks of rare calls that wait for another node, kept from being collected."""
        self.event_tail = EventTail(node)
        self.estimates = Estimates(
            node.native.outlook, agents=node.native.agents, watch=lambda changed: node.watch_agent(ANY_AGENT, changed)
        )
        self.planning = NodeContext(node.native, self.estimates)
        self.quota_waits = QuotaWaits(node)
        self.output = OutputService(node, loop)
        metrics.output = self.output.counters
        self.started_blobs: BlobService | None = None
        """Set once the native node runs."""
        self.polls = Polls(self)
        self.heartbeats = Heartbeats(self)
        self.agent_streams = AgentStreams(self)
        self.registration_rate = RegistrationRate(loop.time)
        self.alerts = AlertMonitor(self)
        self.dashboard = DashboardFeed(node, loop, self.status)
        self.schedules = ScheduleRunner(node, loop, context=self.planning)
        node.on_leader_lost = self._disconnect_agents
        node.on_elected = self._on_elected
        node.on_schedules_changed = self.schedules.wake

    @property
    def blobs(self) -> BlobService:
        """Raises UnavailableError before the native node runs."""
        if self.started_blobs is None:
            raise UnavailableError("this node is starting", code="starting", retry_after_s=1)
        return self.started_blobs

    def blob_totals(self) -> BlobTotals:
        return BlobTotals(0, 0, 0) if self.started_blobs is None else self.started_blobs.totals()

    def _disconnect_agents(self) -> None:
        """No leader is known here: they may find one through another node."""
        self.polls.end_all()
        self.agent_streams.end_all()

    def _on_elected(self) -> None:
        transfer_if_drained(self)
        self.schedules.on_elected()
        self.output.on_elected()
        if self.started_blobs is not None:
            self.started_blobs.on_elected()

    def status(self) -> bytes:
        """This node's view of the cluster as JSON, with the alerts that fire here, the mode of access control and its blobs."""
        status = self.state.status()
        shown = msgspec.json.decode(status, type=dict[str, msgspec.Raw])
        more = {"alerts": self.alerts.shown(status), "access": self.access, "blobs": self.blob_totals()}
        return msgspec.json.encode({**shown, **more})

    def query_policy(self, query: Callable[[Policy, int], T], then: Callable[[T], None], failed: Failed) -> None:
        """Queries the placement policy, see `PolicyQueryQueue.submit`. Only the leader's has state: elsewhere it fails with 503
        `no_leader`, and `leader_proxy.forward_to_leader` sends the whole request to the leader."""
        if self.policy_queries is None or not self.node.is_leader:
            failed(UnavailableError("this node does not lead", code="no_leader", retry_after_s=1))
        else:
            self.policy_queries.submit(query, then, failed)

    def stop(self) -> None:
        """Ends what waits, so that all connections can close: polls answer empty, streams end."""
        self.stopping = True
        self.schedules.stop()
        self.dashboard.stop()
        self.polls.end_empty()
        self.quota_waits.stop()
        self.leader_connections.close()
        for stream in list(self.streams):
            stream.end()
