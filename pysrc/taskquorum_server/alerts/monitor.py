"""Evaluates the alerts once a second from this node's view, exports them as metrics, and notifies the webhook.

Every node evaluates and logs all alerts, and sends notifications for the alerts about itself. Only one node sends those for
cluster-wide alerts. That is the leader or, if there is none, the alphabetically first node that is not down. A node
that is cut off therefore sends them too, and the rules word them as that node's own view.
"""

from __future__ import annotations

import contextlib
import logging
import time
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final

import msgspec

from taskquorum.common.tls import Ends
from taskquorum_server._native import NativeError
from taskquorum_server.alerts import troubles
from taskquorum_server.alerts.broad_tokens import BroadTokens
from taskquorum_server.alerts.rules import (
    NAMES,
    NATIVE_NAMES,
    PER_NODE,
    Alert,
    Alerts,
    Limits,
    NodeAlerts,
    PolicyHealth,
    Sample,
)
from taskquorum_server.alerts.unplaceable_tasks import Unplaceable, unplaceable
from taskquorum_server.backlog.reading import Reading
from taskquorum_server.http.disk import FREE_SHARE_MIN, Disk
from taskquorum_server.http.lifetime import Lifetime
from taskquorum_server.http.routing import Route
from taskquorum_server.node import restore
from taskquorum_server.node.node import Node
from taskquorum_server.scheduling.policy_queries import PolicyQueries

if TYPE_CHECKING:
    from taskquorum.errors import ProblemError
    from taskquorum_server.metrics.exporter import Metrics

LOG = logging.getLogger("taskquorum.alerts")
LOG_DISK_MARGIN: Final = 0.02
"""The log that is kept for lagging members is released this fraction of the disk before the alert `disk_full` would fire."""

CHECK_S: Final = 1.0
START_S: Final = 10.0
UNPLACEABLE_QUERY_S: Final = 5.0
"""Interval at which the leader's policy is queried for tasks that no agent can run."""
SUSPECT: Final = "suspect"
DOWN: Final = "down"
DAMAGED: Final = "damaged"
_MOVED: Final = (
    "new place: this node's data directory was moved or copied. If it was moved, run `taskquorum cluster confirm-move`"
)
STATUSES: Final = ("healthy", "lagging", SUSPECT, DOWN, "draining", "drained", DAMAGED)


class _Member(msgspec.Struct):
    node_id: str
    status: str = ""
    state: str | None = None
    lagging: str | None = None


class _Hash(msgspec.Struct):
    agrees: bool | None = None


class _Membership(msgspec.Struct):
    voters: list[str] = []
    learners: list[str] = []


class _View(msgspec.Struct):
    """The fields of the node's status that the alerts use."""

    cluster_id: str | None = None
    nodes: list[_Member] = []
    alerts: list[str] = []
    fenced: str | None = None
    writes_stopped: str | None = None
    state_hash: _Hash = msgspec.field(default_factory=_Hash)
    membership: _Membership = msgspec.field(default_factory=_Membership)
    tasks: dict[str, int] = {}


_view_decoder: Final = msgspec.json.Decoder(_View)
Notify = Callable[[str | None, Sequence[Alert]], str | None]
"""Callback that receives the cluster id and the alerts that this node must send. Returns the reason if delivery is failing."""


class AlertMonitor:
    """Monitors the alerts of one node. It runs on the event loop, and reads the status and budgets on a worker thread."""

    def __init__(
        self,
        node: Node,
        lifetime: Lifetime,
        metrics: Metrics,
        queries: PolicyQueries,
        disk: Disk,
        blobs_missing: Callable[[], int],
        schedule_failures: Callable[[], list[str]],
        limits: Limits | None = None,
    ) -> None:
        self.notify: Notify = lambda cluster_id, alerts: None
        self.files: Callable[[], tuple[int, int]] = lambda: (0, 1)
        """Returns the number of open files and their limit. Called on a worker thread, because counting can take milliseconds."""
        self.connections: Callable[[], tuple[int, int]] = lambda: (0, 1)
        """Returns the number of client connections and their limit."""
        self.memory: Callable[[], tuple[Reading, bool]] = lambda: (Reading(), False)
        """Returns the node's memory, and whether the node has just refused tasks for lack of it."""
        self.reload_failures: Callable[[], Sequence[str]] = lambda: ()
        """Returns the options whose files cannot be reloaded."""
        self.access_gap: Callable[[], str] = lambda: ""
        """Returns what keeps a cluster with access control from refusing strangers."""
        self.has_moved: Callable[[], bool] = lambda: False
        """Returns whether the node deletes nothing from its bucket, because its data directory may be a copy."""
        self.certificates = Ends({})
        self.expected: Sequence[str] = ()
        """Ids of the nodes listed in `--cluster`."""
        self.policy = PolicyHealth()
        """Health of the scheduling policy. The policy thread replaces this value."""
        self._node = node
        self._lifetime = lifetime
        self._metrics = metrics
        self._queries = queries
        self._disk = disk
        self._blobs_missing = blobs_missing
        self._schedule_failures = schedule_failures
        self._alerts = Alerts(limits or Limits())
        self._disk_free_for_log = max((limits or Limits()).disk_free, FREE_SHARE_MIN) + LOG_DISK_MARGIN
        self._is_disk_low = False
        self._node_alerts = NodeAlerts()
        self._checking = False
        self._files = (0, 1)
        self._budget_questions = 0
        self._troubles = troubles.Troubles()
        self._handed_back = ""
        self._broad_tokens = BroadTokens(node.native)
        self._is_held = False
        self._retained_bytes_max = 0
        self._webhook_failure = ""
        self._statuses: Counter[str] = Counter()
        self._tasks: dict[str, int] = {}
        self._members: _Membership | None = None
        self._is_voter: bool | None = None
        self._logged: dict[str, Alert] = {}
        self._unplaceable = Unplaceable()
        self._queried_at = float("-inf")
        self._started_at = lifetime.loop.time()

    def check(self) -> None:
        """Starts an evaluation. Call it every CHECK_S.

        The status is read on a worker thread, because that takes milliseconds with thousands of agents.
        """
        if self._checking or self._lifetime.is_stopping:
            return
        future = self._lifetime.loop.run_in_executor(None, self._read)
        self._checking = True  # Set last, because an error in starting the thread would otherwise block all later checks.

        def read(done: Any) -> None:
            self._checking = False
            try:
                self.evaluate(_view_decoder.decode(done.result()))
            except Exception:  # Top-level handler: nothing waits for this result, and the next check runs anyway.
                if not self._lifetime.is_stopping:
                    LOG.exception("alert evaluation failed, retrying in %g s", CHECK_S)

        future.add_done_callback(read)

    def _read(self) -> bytes:
        self._files = self.files()
        # Ignore read errors, because a node with damaged state must still raise the alerts about that damage.
        with contextlib.suppress(NativeError):
            self._budget_questions = self._count_budget_questions()
            self._troubles = troubles.decode(self._node.native.troubles())
            self._broad_tokens.read_next_page()
            self._is_held = restore.read(self._node.native.document).is_held
            settings = msgspec.json.decode(self._node.native.document("settings", "", "")[1] or b"{}")
            self._retained_bytes_max = settings.get("retention", {}).get("tasks_bytes_max", 0)
            task_id = self._unplaceable.handed_back
            placement = task_id and self._node.native.task_placement(task_id)[1]
            self._handed_back = msgspec.json.decode(placement or b"{}").get("handed_back", "")
        return self._node.native.status()

    def _count_budget_questions(self) -> int:
        """Returns the number of budgets that are waiting for an answer, and logs the new questions."""
        count, new = self._node.native.budget_questions()
        # Log each budget's name, because the alert's summary is visible to all tenants and cannot include it.
        for tenant, name, unit, missing in new:
            LOG.info(
                "budget %r of tenant %r is exhausted and asks for %d more of %r. Respond with `taskquorum budget answer`.",
                name,
                tenant,
                missing,
                unit,
            )
        return count

    def evaluate(self, view: _View) -> None:
        """Evaluates all alerts for the node's status and the counters of this process."""
        self._statuses = Counter(member.status for member in view.nodes)
        self._tasks = view.tasks
        self._is_voter = self._node.node_id in view.membership.voters
        self._log_members(view.membership)
        self._query_unplaceable()
        self._report_disk_space()
        wall = datetime.now(UTC)
        firing = self._alerts.observe(self._sample(view), time.monotonic(), wall)
        alerts = [*firing, *self._alerts_of_node(view, wall)]
        self._log_alerts({alert.name: alert for alert in alerts})
        reports_for_cluster = self._reports_for_cluster(view)
        notified = [alert for alert in alerts if reports_for_cluster or alert.name in PER_NODE]
        self._webhook_failure = self.notify(view.cluster_id, notified) or ""

    def _log_members(self, members: _Membership) -> None:
        if members.voters and members != self._members:
            learners = f"; learners: {', '.join(sorted(members.learners))}" if members.learners else ""
            LOG.info("members: voters: %s%s", ", ".join(sorted(members.voters)), learners)
            self._members = members

    def _report_disk_space(self) -> None:
        is_low = self._disk.free_share() < self._disk_free_for_log
        if is_low != self._is_disk_low and self._node.native.report_disk_space(is_low):
            self._is_disk_low = is_low

    def _log_alerts(self, firing: Mapping[str, Alert]) -> None:
        """Logs the alerts that have started, changed severity or been resolved."""
        for name, alert in firing.items():
            before = self._logged.get(name)
            if before is None or before.severity != alert.severity:
                LOG.log(logging.WARNING if alert.severity == "warning" else logging.ERROR, "alert %s: %s", name, alert.summary)
        for name in self._logged.keys() - firing.keys():
            LOG.info("alert %s resolved", name)
        self._logged = dict(firing)

    def _query_unplaceable(self) -> None:
        """Queries the policy for unplaceable tasks every UNPLACEABLE_QUERY_S. The next check uses the result."""
        now = self._lifetime.loop.time()
        if now - self._queried_at < UNPLACEABLE_QUERY_S:
            return
        self._queried_at = now

        def answered(found: Unplaceable) -> None:
            self._unplaceable = found

        def failed(problem: ProblemError) -> None:
            self._unplaceable = Unplaceable()

        self._queries.submit(unplaceable, answered, failed)

    def _down(self, view: _View) -> list[str]:
        """Returns the ids of the nodes that are down. It is empty for the first START_S, while the node connects to its peers."""
        if self._lifetime.loop.time() - self._started_at < START_S:
            return []
        return [member.node_id for member in view.nodes if member.status == DOWN]

    def _lagging(self, view: _View) -> dict[str, str]:
        """Returns the reason for each member that lags. A joining member is expected to lag, and without a leader all do."""
        if self._node.leader is None:
            return {}
        return {member.node_id: member.lagging for member in view.nodes if member.lagging and member.state != "joining"}

    def _is_isolated(self, view: _View) -> bool:
        """Returns whether this node has no leader and is in contact with no majority of the voters."""
        voters = view.membership.voters
        if self._node.leader is not None or not voters:
            return False
        reachable = {member.node_id for member in view.nodes if member.status not in (SUSPECT, DOWN)}
        return 2 * len(reachable.intersection(voters)) <= len(voters)

    def _sample(self, view: _View) -> Sample:
        metrics = self._metrics
        node = self._node
        policy: Mapping[str, Any] = metrics.policy()
        requests, errors = metrics.availability_counts()
        unknown = self._unknown(view)
        certificate, ends_at = self.certificates.first()
        (files, files_max), (connections, connections_max) = self._files, self.connections()
        memory, has_refused_tasks = self.memory()
        return Sample(
            election_failures=node.elections.failed,
            is_isolated=self._is_isolated(view),
            placements=policy.get("placement_us", {}).get("buckets", ()),
            # Report the age of pending assignments only on the leader. A former leader may still have an outdated value.
            placing_us=int(policy.get("placement_oldest_seconds", 0) * 1e6) if node.is_leader else 0,
            members=len(view.nodes),
            down=self._down(view),
            lagging=self._lagging(view),
            inconsistent=_inconsistency(view),
            requests=requests,
            errors=errors,
            disk_free=self._disk.free_share(),
            disk_free_min=FREE_SHARE_MIN,
            memory=memory,
            has_refused_tasks=has_refused_tasks,
            files=files,
            files_max=files_max,
            connections=connections,
            connections_max=connections_max,
            certificate=certificate,
            certificate_s=ends_at - time.time(),
            unknown=unknown,
            alone=bool(unknown) and unknown == self._others(),
            blobs_missing=self._blobs_missing(),
            untaken=self._unplaceable.tasks,
            untaken_types=self._unplaceable.types,
            handed_back=self._handed_back,
            schedules=self._schedule_failures(),
            budget_questions=self._budget_questions,
            troubles=self._troubles,
            policy=self.policy if node.is_leader else PolicyHealth(self.policy.failures),
            webhook_failure=self._webhook_failure,
            reload_failures=self.reload_failures(),
            access_gap=self.access_gap(),
            broad_tokens=self._broad_tokens.ids,
            is_held=self._is_held,
            retained_share=self._retained_bytes_max / self._disk.total_bytes if view.cluster_id and self._disk.total_bytes else 0,
        )

    def _unknown(self, view: _View) -> list[str]:
        """Returns the nodes in `--cluster` that are not members. It is empty for the first START_S, while the node catches up."""
        if view.cluster_id is None or self._node.leader is None or self._lifetime.loop.time() - self._started_at < START_S:
            return []
        known = {*view.membership.voters, *view.membership.learners, *(member.node_id for member in view.nodes)}
        return [name for name in self._others() if name not in known]

    def _others(self) -> list[str]:
        return [name for name in self.expected if name != self._node.node_id]

    def _reports_for_cluster(self, view: _View) -> bool:
        node = self._node
        if node.leader is not None:
            return node.is_leader
        return node.node_id == min((member.node_id for member in view.nodes if member.status != DOWN), default=node.node_id)

    def _alerts_of_node(self, view: _View, wall: datetime) -> list[Alert]:
        texts = [*view.alerts, _MOVED] if self.has_moved() else view.alerts
        return self._node_alerts.classify(texts, view.fenced, view.writes_stopped, wall)

    def shown(self, text: bytes) -> list[Alert]:
        """Returns all firing alerts, including those reported in the node's JSON status `text`."""
        return [*self._alerts.firing, *self._alerts_of_node(_view_decoder.decode(text), datetime.now(UTC))]

    def export(self, routes: Iterable[Route]) -> None:
        """Exposes the alerts, node counts, task counts and certificate expiry times as metrics."""
        metrics = self._metrics
        metrics.alerts = self.gauges
        metrics.nodes = self.nodes
        metrics.standing = self.standing
        metrics.tasks, metrics.unplaceable = lambda: self._tasks, lambda: self._unplaceable.tasks
        metrics.certificates = lambda: self.certificates.at
        metrics.declare_responses(
            (route.method, route.path, status) for route in routes for status in (min(route.answers, default=200), 500, 503)
        )

    def gauges(self) -> dict[str, bool]:
        """Returns whether each alert is firing, by name."""
        return {name: name in self._logged for name in (*NAMES, *NATIVE_NAMES)}

    def standing(self) -> dict[str, bool]:
        """Returns whether this node has a leader and, once the first check has read the membership, whether it is a voter."""
        standing = {"has_leader": self._node.leader is not None}
        if self._is_voter is not None:
            standing["is_voter"] = self._is_voter
        return standing

    def nodes(self) -> dict[str, int]:
        """Returns the number of nodes with each status at the last check."""
        return {status: self._statuses[status] for status in STATUSES}


def _inconsistency(view: _View) -> str:
    """Returns the reason why the replicas may disagree, or "" if there is no problem."""
    if view.writes_stopped:
        return "no node has accepted writes"
    damaged = [member.node_id for member in view.nodes if member.status == DAMAGED]
    if damaged:
        return f"the state of {', '.join(damaged)} has been damaged or has differed from the other replicas"
    return "the replicas' state hashes have differed" if view.state_hash.agrees is False else ""
