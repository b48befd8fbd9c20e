"""Evaluates the alerts once a second from this node's view, exports them, and notifies the webhook.

Each node evaluates and logs all alerts. Cluster-wide ones are notified by one node: the leader, or without a leader the first by
name of the nodes that are not down in this node's view. Each node notifies the alerts about its own machine and availability.
"""

from __future__ import annotations

import contextlib
import logging
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final

import msgspec

from taskquorum.common.tls import Ends
from taskquorum_server._native import NativeError
from taskquorum_server.alerts.budget_questions import BudgetQuestions
from taskquorum_server.alerts.rules import (
    NAMES,
    NODE_TWIN,
    PER_NODE,
    Alert,
    Alerts,
    Limits,
    NodeAlerts,
    Sample,
)
from taskquorum_server.alerts.unplaceable_tasks import Unplaceable, unplaceable
from taskquorum_server.http.disk import FREE_SHARE_MIN

if TYPE_CHECKING:
    from taskquorum.errors import ProblemError
    from taskquorum_server.metrics import Metrics
    from taskquorum_server.services import Services

LOG = logging.getLogger("taskquorum.alerts")

CHECK_S: Final = 1.0
START_S: Final = 10.0
UNPLACEABLE_QUERY_S: Final = 5.0
"""Interval at which the leader's policy is queried for tasks that no agent can take."""
DOWN: Final = "down"
DAMAGED: Final = "damaged"
STATUSES: Final = ("healthy", "suspect", DOWN, "draining", "drained", DAMAGED)


class _Member(msgspec.Struct):
    node_id: str
    status: str = ""


class _Hash(msgspec.Struct):
    agrees: bool | None = None


class _Membership(msgspec.Struct):
    voters: list[str] = []
    learners: list[str] = []


class _View(msgspec.Struct):
    """What the alerts need of the node's own view."""

    cluster_id: str | None = None
    nodes: list[_Member] = []
    alerts: list[str] = []
    fenced: str | None = None
    writes_stopped: str | None = None
    state_hash: _Hash = msgspec.field(default_factory=_Hash)
    membership: _Membership = msgspec.field(default_factory=_Membership)
    tasks: dict[str, int] = {}


_view_decoder: Final = msgspec.json.Decoder(_View)
Notify = Callable[[str | None, Sequence[Alert]], None]
"""Gets the cluster's id and all alerts that this node has to notify."""


class AlertMonitor:
    """The alerts of one node. Everything happens on the loop's thread but the reading of its view and its budgets."""

    def __init__(self, services: Services, limits: Limits | None = None) -> None:
        self.notify: Notify = lambda cluster_id, alerts: None
        self.disk_free: Callable[[], float] = lambda: 1.0
        """Share of this node's disk."""
        self.files: Callable[[], tuple[int, int]] = lambda: (0, 1)
        """Open files of the process, and their limit; read on another thread, as counting thousands takes milliseconds."""
        self.connections: Callable[[], tuple[int, int]] = lambda: (0, 1)
        """The same for connections of clients."""
        self.certificates = Ends({})
        self.expected: Sequence[str] = ()
        """The nodes that `--cluster` names."""
        self._services = services
        self._alerts = Alerts(limits or Limits())
        self._node_alerts = NodeAlerts()
        self._checking = False
        self._files = (0, 1)
        self._budgets = BudgetQuestions(services.state)
        self._budget_questions = 0
        self._statuses: Counter[str] = Counter()
        self._tasks: dict[str, int] = {}
        self._members: _Membership | None = None
        self._logged: dict[str, Alert] = {}
        self._unplaceable = Unplaceable()
        self._queried_at = float("-inf")
        self._started_at = services.loop.time()

    def check(self) -> None:
        """To be called every CHECK_S. The view is read on another thread: with thousands of agents that takes milliseconds."""
        if self._checking or self._services.stopping:
            return
        self._checking = True
        future = self._services.loop.run_in_executor(None, self._read)

        def read(done: Any) -> None:
            self._checking = False
            try:
                self.evaluate(_view_decoder.decode(done.result()))
            except Exception:  # Top-level handler: nothing waits for this result, and the next check runs anyway.
                if not self._services.stopping:
                    LOG.exception("alert evaluation failed, retrying in %g s", CHECK_S)

        future.add_done_callback(read)

    def _read(self) -> bytes:
        self._files = self.files()
        # A node whose state is damaged must still raise the alerts that say so.
        with contextlib.suppress(NativeError):
            self._budget_questions = self._budgets.read()
        return self._services.state.status()

    def evaluate(self, view: _View) -> None:
        """Evaluates a view of this node, together with the counters of the process."""
        self._statuses, self._tasks = Counter(member.status for member in view.nodes), view.tasks
        self._log_members(view.membership)
        self._query_unplaceable()
        wall = datetime.now(UTC)
        firing = self._alerts.observe(self._sample(view), time.monotonic(), wall)
        alerts = [*firing, *self._alerts_of_node(view, wall)]
        self._log_alerts({alert.name: alert for alert in alerts})
        reports_for_cluster = self._reports_for_cluster(view)
        self.notify(view.cluster_id, [alert for alert in alerts if reports_for_cluster or alert.name in PER_NODE])

    def _log_members(self, members: _Membership) -> None:
        if members.voters and members != self._members:
            learners = f"; learners: {', '.join(sorted(members.learners))}" if members.learners else ""
            LOG.info("members: voters: %s%s", ", ".join(sorted(members.voters)), learners)
            self._members = members

    def _log_alerts(self, firing: Mapping[str, Alert]) -> None:
        """Logs which alerts start, change severity and end."""
        for name, alert in firing.items():
            before = self._logged.get(name)
            if before is None or before.severity != alert.severity:
                LOG.log(logging.WARNING if alert.severity == "warning" else logging.ERROR, "alert %s: %s", name, alert.summary)
        for name in self._logged.keys() - firing.keys():
            LOG.info("alert %s resolved", name)
        self._logged = dict(firing)

    def _query_unplaceable(self) -> None:
        """Queries the policy every UNPLACEABLE_QUERY_S; the answer is used from the next check on."""
        now = self._services.loop.time()
        if now - self._queried_at < UNPLACEABLE_QUERY_S:
            return
        self._queried_at = now

        def answered(found: Unplaceable) -> None:
            self._unplaceable = found

        def failed(problem: ProblemError) -> None:
            self._unplaceable = Unplaceable()

        self._services.query_policy(unplaceable, answered, failed)

    def _down(self, view: _View) -> list[str]:
        """Ids of nodes that are down; none during START_S, before this node has heard from its peers."""
        if self._services.loop.time() - self._started_at < START_S:
            return []
        return [member.node_id for member in view.nodes if member.status == DOWN]

    def _sample(self, view: _View) -> Sample:
        metrics, node = self._services.metrics, self._services.node
        policy: Mapping[str, Any] = metrics.policy()
        requests, errors = metrics.availability_counts()
        unknown = self._unknown(view)
        certificate, ends_at = self.certificates.first()
        (files, files_max), (connections, connections_max) = self._files, self.connections()
        return Sample(
            election_failures=node.elections.failed,
            placements=policy.get("placement_us", {}).get("buckets", ()),
            # Only the leader reports pending placements; the histogram keeps those of earlier leaderships.
            placing_us=int(policy.get("placement_oldest_seconds", 0) * 1e6) if node.is_leader else 0,
            members=len(view.nodes),
            down=self._down(view),
            inconsistent=_inconsistency(view),
            requests=requests,
            errors=errors,
            disk_free=self.disk_free(),
            disk_free_min=FREE_SHARE_MIN,
            files=files,
            files_max=files_max,
            connections=connections,
            connections_max=connections_max,
            certificate=certificate,
            certificate_s=ends_at - time.time(),
            unknown=unknown,
            alone=bool(unknown) and unknown == self._others(),
            blobs_missing=self._services.blob_totals().missing,
            untaken=self._unplaceable.tasks,
            untaken_types=self._unplaceable.types,
            schedules=self._services.schedules.failures(),
            budget_questions=self._budget_questions,
        )

    def _unknown(self, view: _View) -> list[str]:
        """Nodes that `--cluster` names and that are no members; none during START_S, before this node knows all members."""
        if (
            view.cluster_id is None
            or self._services.node.leader is None
            or self._services.loop.time() - self._started_at < START_S
        ):
            return []
        known = {*view.membership.voters, *view.membership.learners, *(member.node_id for member in view.nodes)}
        return [name for name in self._others() if name not in known]

    def _others(self) -> list[str]:
        return [name for name in self.expected if name != self._services.node.node_id]

    def _reports_for_cluster(self, view: _View) -> bool:
        node = self._services.node
        if node.leader is not None:
            return node.is_leader
        return node.node_id == min((member.node_id for member in view.nodes if member.status != DOWN), default=node.node_id)

    def _alerts_of_node(self, view: _View, wall: datetime) -> list[Alert]:
        return self._node_alerts.classify(view.alerts, view.fenced, view.writes_stopped, wall)

    def shown(self, text: bytes) -> list[Alert]:
        """All alerts, with those in a status of this node (JSON)."""
        return [*self._alerts.firing, *self._alerts_of_node(_view_decoder.decode(text), datetime.now(UTC))]

    def export(self, metrics: Metrics) -> None:
        """Has the metrics show what is known here."""
        metrics.alerts, metrics.nodes = self.gauges, self.nodes
        metrics.tasks, metrics.unplaceable = lambda: self._tasks, lambda: self._unplaceable.tasks
        metrics.certificates = lambda: self.certificates.at
        metrics.declare_responses(
            (route.method, route.path, status)
            for route in self._services.routes.values()
            for status in (min(route.answers, default=200), 500, 503)
        )

    def gauges(self) -> dict[str, bool]:
        """By the name of each alert whether it fires."""
        return {name: name in self._logged for name in (*NAMES, NODE_TWIN)}

    def nodes(self) -> dict[str, int]:
        """How many nodes have each status, as this one saw them last."""
        return {status: self._statuses[status] for status in STATUSES}


def _inconsistency(view: _View) -> str:
    """Why the replicas are not known to agree; empty when all is well."""
    if view.writes_stopped:
        return "no node takes writes"
    damaged = [member.node_id for member in view.nodes if member.status == DAMAGED]
    if damaged:
        return f"the state of {', '.join(damaged)} has been damaged or apart"
    return "the replicas' state hashes have differed" if view.state_hash.agrees is False else ""
