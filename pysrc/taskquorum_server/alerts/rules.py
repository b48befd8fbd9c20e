"""Defines the alert rules, which turn samples of a node's view into firing alerts.

* The rules use no clock and do no I/O. Each sample comes with its own time.
* An alert fires when its condition is met, and clears after the condition has been false for `clear_s`. A value that hovers
  around a threshold therefore causes only one alert.
* A rule does not fire without enough data, such as no assignments or fewer than REQUESTS_MIN requests.

docker/monitoring/rules.yaml has the same rules for Prometheus. docs/operations/alerts.md explains how to respond to each alert.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any, Final, NamedTuple

import msgspec

from taskquorum.errors import ConfigError
from taskquorum_server.alerts.troubles import ClosedQuotas, Troubles
from taskquorum_server.backlog.reading import CRITICAL_SHARE, Reading
from taskquorum_server.node.restore import ON_HOLD

ELECTION_FAILURES: Final = "election_failures"
ASSIGNMENT_LATENCY: Final = "assignment_latency"
NODE_FAILURES: Final = "node_failures"
STATE_INCONSISTENT: Final = "state_inconsistent"
AVAILABILITY: Final = "availability"
DISK_FULL: Final = "disk_full"
MEMORY_FULL: Final = "memory_full"
OPEN_FILES: Final = "open_files"
CERTIFICATE_END: Final = "certificate_end"
UNKNOWN_MEMBERS: Final = "unknown_members"
BLOBS_MISSING: Final = "blobs_missing"
TASKS_UNTAKEN: Final = "tasks_untaken"
SCHEDULE_FAILURES: Final = "schedule_failures"
BUDGET_QUESTIONS: Final = "budget_questions"
TASK_FAILURES: Final = "task_failures"
TASKS_PARKED: Final = "tasks_parked"
QUOTA_CLOSED: Final = "quota_closed"
POLICY_FAILURES: Final = "policy_failures"
WEBHOOK_FAILING: Final = "webhook_failing"
RELOAD_FAILING: Final = "reload_failing"
NODE_TWIN: Final = "node_twin"
LOG_RELEASED: Final = "log_released"
SLOW_DISK: Final = "slow_disk"
CLUSTER_MOVED: Final = "cluster_moved"
CLUSTER_OPEN: Final = "cluster_open"
TOKENS_READ_LOG: Final = "tokens_read_log"
RESTORE_UNCONFIRMED: Final = "restore_unconfirmed"
RETENTION_TOO_LARGE: Final = "retention_too_large"
RETAINED_SHARE_MAX: Final = 0.75
NAMES: Final = (
    ELECTION_FAILURES, ASSIGNMENT_LATENCY, NODE_FAILURES, STATE_INCONSISTENT, AVAILABILITY,
    DISK_FULL, OPEN_FILES, CERTIFICATE_END, UNKNOWN_MEMBERS, BLOBS_MISSING, TASKS_UNTAKEN, SCHEDULE_FAILURES, BUDGET_QUESTIONS,
    TASK_FAILURES, TASKS_PARKED, QUOTA_CLOSED, POLICY_FAILURES, WEBHOOK_FAILING, RELOAD_FAILING, MEMORY_FULL,
    CLUSTER_OPEN, TOKENS_READ_LOG, RESTORE_UNCONFIRMED, RETENTION_TOO_LARGE,
)  # fmt: skip
PER_NODE: Final = frozenset({
    AVAILABILITY, DISK_FULL, OPEN_FILES, CERTIFICATE_END, UNKNOWN_MEMBERS, BLOBS_MISSING, NODE_TWIN, POLICY_FAILURES,
    WEBHOOK_FAILING, RELOAD_FAILING, LOG_RELEASED, MEMORY_FULL, RETENTION_TOO_LARGE,
})  # fmt: skip
"""Alerts that each node sends about itself. A single node sends all other alerts for the whole cluster."""
WARNINGS: Final = frozenset({
    ASSIGNMENT_LATENCY, NODE_FAILURES, OPEN_FILES, BLOBS_MISSING, TASKS_UNTAKEN, SCHEDULE_FAILURES, BUDGET_QUESTIONS,
    TASK_FAILURES, TASKS_PARKED, QUOTA_CLOSED, WEBHOOK_FAILING, RELOAD_FAILING, TOKENS_READ_LOG, RETENTION_TOO_LARGE,
})  # fmt: skip
"""Alerts with the severity "warning". All others are critical, unless their rule sets a severity."""
WITHOUT_NAMES: Final = {
    TASKS_UNTAKEN: "no available agent can run some of the ready tasks",
    SCHEDULE_FAILURES: "some schedules failed to submit their tasks",
    TASK_FAILURES: "some task types keep failing",
    TASKS_PARKED: "some tasks are parked and need a manual retry",
    QUOTA_CLOSED: "some quotas have been closed for a long time",
    CLUSTER_OPEN: "the cluster's security settings are incomplete",
    TOKENS_READ_LOG: "some tokens from an earlier release should be replaced",
    POLICY_FAILURES: "the scheduling policy has failed",
}
"""Summaries shown to a token that is limited to one tenant. The full summaries can contain other tenants' names."""
REQUESTS_MIN: Final = 10
"""Minimum number of requests in the window for the availability to be evaluated."""
BURST_S: Final = 15.0
"""Failed requests that all fall within this many seconds, as during one election, raise only a warning."""
LAGGING_S: Final = 5.0
"""A node that lags counts as failed after this many seconds, like a node that does not respond."""
POINTS_MAX: Final = 300
"""Maximum number of samples that a sliding window keeps."""
CERTIFICATE_CRITICAL_DAYS: Final = 3
DAY_S: Final = 86_400
NAMED_MAX: Final = 5
"""Maximum number of task types, quotas or tenants listed in one alert summary."""


class Limits(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Alert thresholds and evaluation windows, as set in the `[alerts]` table of the configuration file."""

    election_failures: int = 3
    election_window_s: float = 300
    assignment_ms: float = 500
    """Threshold for the p99 assignment latency, which is interpolated between the buckets of `taskquorum_placement_seconds`."""
    assignment_window_s: float = 60
    node_failure_rate: float = 0.1
    inconsistent_s: float = 10
    availability: float = 0.99
    availability_window_s: float = 300
    disk_free: float = 0.15
    """The disk alert fires when less than this fraction is free. It is critical below `disk.FREE_SHARE_MIN`, where submits fail.
    """
    backlog: float = 0.7
    """Fraction of the node's memory for unfinished tasks above which the alert fires. It is critical when submits fail."""
    open_files: float = 0.8
    """Fraction of the open-file limit, or of the client connection limit, above which the alert fires."""
    certificate_days: float = 30
    untaken_s: float = 60
    blobs_missing_s: float = 600
    task_failures: int = 5
    """Number of consecutive failed attempts of one task type at which the alert fires."""
    task_failure_window_s: float = 600
    """A task type stops counting as failing this long after its last failure."""
    quota_closed_s: float = 300
    webhook_failing_s: float = 60
    reload_failing_s: float = 30
    clear_s: float = 30


ErrorAt = Callable[[str, str, str], ConfigError]
"""Type of `ConfigFile.error_at`, which builds an error with a line number from a table, a setting and a message."""


def limits_from(
    table: Mapping[str, Any], error_at: ErrorAt = lambda table, name, problem: ConfigError(f"--config: [{table}] {problem}")
) -> Limits:
    """Parses the `[alerts]` table. Raises a ConfigError that names the invalid setting."""
    try:
        limits = msgspec.convert(table, Limits)
    except msgspec.ValidationError as error:
        # The message ends in "at `$.NAME`" or "unknown field `NAME`". Extract the name.
        raise error_at("alerts", str(error).rstrip("`").rpartition("`")[2].removeprefix("$."), str(error)) from error
    for name in limits.__struct_fields__:
        value = getattr(limits, name)
        if value < 0 or (value == 0 and name.endswith("_window_s")):
            raise error_at("alerts", name, f"{name} must be greater than 0, got {value}")
    return limits


class Alert(msgspec.Struct, frozen=True):
    """A condition that needs an operator's attention."""

    name: str
    severity: str
    """`critical` if some clients or agents cannot work, or `warning` if that may happen soon."""
    since: datetime
    summary: str
    value: float | None = None
    """The measured value, in the same unit as `threshold`. Null if the alert is not based on a measurement."""
    threshold: float | None = None


Buckets = Sequence[tuple[int | None, int]]
"""Cumulative histogram buckets, as (upper bound in µs or None for infinity, count)."""


class PolicyHealth(NamedTuple):
    """Failure history of this node's scheduling policy."""

    failures: int = 0
    left_out: Sequence[str] = ()
    """Tenants whose tasks are not being assigned, because they may have caused the failures."""


class Sample(NamedTuple):
    """The inputs of the alert rules at one moment. Counters never decrease."""

    election_failures: int = 0
    is_isolated: bool = False
    """Whether this node reaches neither a leader nor a majority. It cannot know whether the other nodes still have a leader."""
    placements: Buckets = ()
    """Histogram of the time from when an assignment became possible until it was committed."""
    placing_us: int = 0
    """Age of the oldest assignment that is possible but not committed yet."""
    members: int = 0
    down: Sequence[str] = ()
    lagging: Mapping[str, str] = {}
    """The members that respond but do not follow the current log, each with the reason."""
    inconsistent: str = ""
    """Reason why the replicas may disagree or are not accepting writes, or "" if there is no problem."""
    requests: int = 0
    """Number of requests, excluding those rejected because of a limit (429) or a full disk (507)."""
    errors: int = 0
    """Number of requests that got a 5xx response."""
    disk_free: float = 1.0
    """Fraction of this node's disk that is free."""
    disk_free_min: float = 0.0
    """Free fraction of the disk below which the node rejects submits."""
    memory: Reading = Reading()
    has_refused_tasks: bool = False
    """Whether this node has just refused a request for lack of memory."""
    files: int = 0
    files_max: int = 1
    """Limit on this process's open files, including connections. `files` is the current number."""
    connections: int = 0
    connections_max: int = 1
    """Limit on client connections. By default, it depends on how many file descriptors the node does not need for its own files.
    """
    certificate: str = ""
    """Description of the node's certificate that expires first, or "" if it has none."""
    certificate_s: float = 0.0
    """Seconds until the certificate described by `certificate` expires."""
    unknown: Sequence[str] = ()
    """Nodes that are listed in `--cluster` but are not members of the cluster."""
    alone: bool = False
    """Whether none of the other nodes in `--cluster` is a member, so that this node forms a cluster by itself."""
    blobs_missing: int = 0
    """Number of blobs whose files should be on this node but are missing."""
    untaken: int = 0
    """Number of ready tasks that no live agent can run, however long they wait."""
    untaken_types: Sequence[str] = ()
    schedules: Sequence[str] = ()
    """Schedules that failed to submit a task when they were last due, each with the reason."""
    budget_questions: int = 0
    """Number of exhausted budgets, across all tenants, that are waiting for an answer."""
    handed_back: str = ""
    troubles: Troubles = Troubles()
    policy: PolicyHealth = PolicyHealth()
    webhook_failure: str = ""
    """Reason why webhook deliveries are failing, or "" if they succeed."""
    reload_failures: Sequence[str] = ()
    """Options whose files have changed but cannot be loaded."""
    access_gap: str = ""
    """What keeps a cluster with access control from refusing strangers, or "" if nothing does."""
    broad_tokens: Sequence[str] = ()
    """The tokens that can read the Raft log without the scope `log`."""
    is_held: bool = False
    """Whether the cluster waits for the confirmation of its restore."""
    retained_share: float = 0
    """The part of this node's disk that retention allows for finished tasks."""


class _Window:
    """Measures how much a set of counters has increased within a sliding time window."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._seen: deque[tuple[float, tuple[int, ...]]] = deque()

    def growth(self, now_s: float, counts: tuple[int, ...]) -> tuple[int, ...]:
        """Adds the current counters, and returns the growth of each within the window."""
        seen = self._seen
        while len(seen) > 1 and seen[1][0] <= now_s - self._seconds:
            seen.popleft()
        if not seen or now_s - seen[-1][0] >= self._seconds / POINTS_MAX:
            seen.append((now_s, counts))
        before = seen[0][1]
        # Earlier samples can have fewer counters, because the histogram has no buckets before the first assignment.
        return tuple(count - (before[at] if at < len(before) else 0) for at, count in enumerate(counts))


class _Duration:
    """Measures how long a condition has been continuously true."""

    def __init__(self) -> None:
        self._since_s: float | None = None

    def seconds(self, holds: bool, now_s: float) -> float:
        if not holds:
            self._since_s = None
            return 0.0
        if self._since_s is None:
            self._since_s = now_s
        return now_s - self._since_s


class _Finding(NamedTuple):
    """The result of one rule for a sample."""

    is_met: bool
    value: float
    threshold: float
    summary: str
    severity: str = ""
    """Overrides the alert's default severity if it is not empty."""


class Alerts:
    """Evaluates all rules for one node and tracks which alerts are firing."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._elections = _Window(limits.election_window_s)
        self._election_failures = 0
        self._isolated_failures = 0
        self._was_isolated = False
        self._placements = _Window(limits.assignment_window_s)
        self._answers = _Window(limits.availability_window_s)
        self._errors = 0
        self._errors_at_s: deque[float] = deque(maxlen=POINTS_MAX)
        self._lagging_since_s: dict[str, float] = {}
        self._inconsistent = _Duration()
        self._unplaceable = _Duration()
        self._blobs_missing = _Duration()
        self._webhook_failing = _Duration()
        self._reload_failing = _Duration()
        self._closed_quotas = ClosedQuotas()
        self._policy_failures = 0
        self._firing: dict[str, tuple[Alert, float]] = {}
        """Maps the name of each firing alert to the alert and the time at which its condition was last met."""

    @property
    def firing(self) -> list[Alert]:
        """The firing alerts, in the order of NAMES."""
        return [self._firing[name][0] for name in NAMES if name in self._firing]

    def observe(self, sample: Sample, now_s: float, wall: datetime) -> list[Alert]:
        """Evaluates a sample taken at `now_s` (monotonic seconds) and `wall`, and returns the firing alerts."""
        judges = (self._judge, self._judge_node, self._judge_work, self._judge_troubles)
        for name, found in (finding for judge in judges for finding in judge(sample, now_s)):
            previous = self._firing.get(name)
            if found.is_met:
                since = wall if previous is None else previous[0].since
                severity = found.severity or ("warning" if name in WARNINGS else "critical")
                alert = Alert(name, severity, since, found.summary, round(found.value, 4), found.threshold)
                self._firing[name] = (alert, now_s)
            elif previous is not None and now_s - previous[1] >= self._limits.clear_s:
                del self._firing[name]
        return self.firing

    def _judge(self, sample: Sample, now_s: float) -> Iterator[tuple[str, _Finding]]:
        limits = self._limits
        yield ELECTION_FAILURES, self._judge_elections(sample, now_s)

        counts = self._placements.growth(now_s, tuple(count for _, count in sample.placements))
        p99_us = quantile(0.99, [(bound, count) for (bound, _), count in zip(sample.placements, counts, strict=True)])
        late_ms = max(p99_us, sample.placing_us) / 1000
        text = (
            f"assigning a task takes {late_ms:.0f} ms although an agent is free (p99 over {limits.assignment_window_s:g} "
            "s). Check the leader's CPU load and disk latency."
        )
        yield ASSIGNMENT_LATENCY, _Finding(late_ms > limits.assignment_ms, late_ms, limits.assignment_ms, text)

        yield NODE_FAILURES, self._judge_members(sample, now_s)

        lasted_s = self._inconsistent.seconds(bool(sample.inconsistent), now_s)
        text = f"{sample.inconsistent} for {lasted_s:.0f} s. Check the nodes' logs and see docs/operations/alerts.md."
        yield STATE_INCONSISTENT, _Finding(lasted_s > limits.inconsistent_s, lasted_s, limits.inconsistent_s, text)

        requests, errors = self._answers.growth(now_s, (sample.requests, sample.errors))
        share = 1 - errors / requests if requests >= REQUESTS_MIN else 1.0
        text = f"{errors} of {requests} requests to this node failed in {limits.availability_window_s:g} s. Check the node's log."
        yield (
            AVAILABILITY,
            _Finding(
                share < limits.availability, share, limits.availability, text, self._severity_of_errors(sample.errors, now_s)
            ),
        )

    def _judge_elections(self, sample: Sample, now_s: float) -> _Finding:
        """Failures during isolation say nothing about the cluster, so they cause only a warning, which ends with it."""
        if sample.is_isolated or self._was_isolated:
            self._isolated_failures += sample.election_failures - self._election_failures
        self._election_failures = sample.election_failures
        self._was_isolated = sample.is_isolated
        failures, isolated = self._elections.growth(now_s, (sample.election_failures, self._isolated_failures))
        limit = self._limits.election_failures
        shared = failures - isolated
        if sample.is_isolated and shared <= limit:
            text = (
                "this node has no leader and cannot reach a majority of the voters. Either it is cut off, or the majority is "
                "down. Run `taskquorum cluster status` on another node."
            )
            return _Finding(failures > limit, failures, limit, text, "warning")
        text = (
            f"{shared} leader elections failed in {self._limits.election_window_s:g} s. Check that a majority of the nodes can "
            "reach each other."
        )
        return _Finding(shared > limit, shared, limit, text)

    def _judge_members(self, sample: Sample, now_s: float) -> _Finding:
        self._lagging_since_s = {node_id: self._lagging_since_s.get(node_id, now_s) for node_id in sample.lagging}
        lagging = [node_id for node_id, since_s in self._lagging_since_s.items() if now_s - since_s >= LAGGING_S]
        sentences = [f"{node_id} lags, because {sample.lagging[node_id]}." for node_id in lagging[:NAMED_MAX]]
        if sample.down:
            count = f"{len(sample.down)} of {sample.members} nodes"
            names = ", ".join(sample.down[:10])
            down = f"{count} down: {names}. Restart or replace them."
            if sample.is_isolated:
                down = f"this node cannot reach {count}: {names}. Either it is cut off, or they are down."
            sentences.insert(0, down)
        rate = (len(sample.down) + len(lagging)) / sample.members if sample.members else 0.0
        limit = self._limits.node_failure_rate
        return _Finding(rate > limit, rate, limit, " ".join(sentences))

    def _severity_of_errors(self, errors: int, now_s: float) -> str:
        times = self._errors_at_s
        window_s = self._limits.availability_window_s
        if errors > self._errors:
            times.append(now_s)
        self._errors = errors
        while times and times[0] < now_s - window_s:
            times.popleft()
        return "critical" if times and times[-1] - times[0] > min(BURST_S, window_s / 2) else "warning"

    def _judge_node(self, sample: Sample, now_s: float) -> Iterator[tuple[str, _Finding]]:
        """Evaluates the rules about this node's own machine and settings."""
        limits = self._limits
        full = sample.disk_free < sample.disk_free_min
        text = f"only {sample.disk_free:.1%} of this node's disk is free" + (", so it rejects submits" if full else "")
        text += ". Free some space or enlarge the disk."
        severity, threshold = ("critical", sample.disk_free_min) if full else ("warning", limits.disk_free)
        yield DISK_FULL, _Finding(full or sample.disk_free < limits.disk_free, sample.disk_free, threshold, text, severity)

        yield MEMORY_FULL, _judge_memory(sample.memory, sample.has_refused_tasks, limits.backlog)

        files = sample.files / sample.files_max
        connections = sample.connections / sample.connections_max
        text = f"{sample.files} of at most {sample.files_max} files are open. Raise the limit (ulimit -n or LimitNOFILE)."
        if connections > files:
            text = (
                f"clients use {sample.connections} of at most {sample.connections_max} connections, and further ones will "
                "be rejected. Raise connections_max in [node], or spread the clients over more nodes."
            )
        share = max(files, connections)
        yield OPEN_FILES, _Finding(share > limits.open_files, share, limits.open_files, text)

        days = sample.certificate_s / DAY_S
        text = f"{sample.certificate} " + (f"expires in {days:.0f} days. Renew it." if days > 0 else "has expired. Renew it.")
        severity = "warning" if days > CERTIFICATE_CRITICAL_DAYS else "critical"
        ends = bool(sample.certificate) and days < limits.certificate_days
        yield CERTIFICATE_END, _Finding(ends, days, limits.certificate_days, text, severity)

        names = ", ".join(sample.unknown[:10])
        text = f"--cluster lists nodes that are not members of the cluster: {names}. Add them, or correct --cluster."
        if sample.alone:
            text = (
                "this node forms a cluster by itself and has the only copy of all data, although --cluster also lists "
                f"{names}. Add the other nodes with `taskquorum cluster add`."
            )
        severity = "critical" if sample.alone else "warning"
        yield UNKNOWN_MEMBERS, _Finding(bool(sample.unknown), len(sample.unknown), 0, text, severity)

        lasted_s = self._blobs_missing.seconds(bool(sample.blobs_missing), now_s)
        text = f"blob files have been missing on this node for {lasted_s:.0f} s ({sample.blobs_missing} now). See its log."
        yield BLOBS_MISSING, _Finding(lasted_s > limits.blobs_missing_s, sample.blobs_missing, 0, text)

        failures, left_out = sample.policy
        has_failed = failures > self._policy_failures
        self._policy_failures = failures
        text = "the scheduling policy has failed on this node. See the node's log for the cause."
        if left_out:
            text += f" Tasks of these tenants are not being assigned for now: {_some([repr(tenant) for tenant in left_out])}"
        yield POLICY_FAILURES, _Finding(has_failed or bool(left_out), failures, 0, text)

        lasted_s = self._webhook_failing.seconds(bool(sample.webhook_failure), now_s)
        text = f"the alert webhook has been failing for {lasted_s:.0f} s: {sample.webhook_failure}. Check the receiver."
        yield WEBHOOK_FAILING, _Finding(lasted_s > limits.webhook_failing_s, lasted_s, limits.webhook_failing_s, text)

        lasted_s = self._reload_failing.seconds(bool(sample.reload_failures), now_s)
        text = (
            f"this node has been unable to reload some files for {lasted_s:.0f} s, so their previous contents stay in use: "
            f"{'; '.join(sample.reload_failures)}. See its log."
        )
        yield RELOAD_FAILING, _Finding(lasted_s > limits.reload_failing_s, lasted_s, limits.reload_failing_s, text)

        yield RESTORE_UNCONFIRMED, _Finding(sample.is_held, 1, 0, ON_HOLD)

        text = (
            f"finished tasks may take {sample.retained_share:.0%} of this node's disk. Lower retention.tasks_bytes_max to a "
            "quarter of the disk with `taskquorum settings set`, or enlarge the disk."
        )
        is_too_large = sample.retained_share > RETAINED_SHARE_MAX
        yield RETENTION_TOO_LARGE, _Finding(is_too_large, sample.retained_share, RETAINED_SHARE_MAX, text)

        yield CLUSTER_OPEN, _Finding(bool(sample.access_gap), 1, 0, sample.access_gap)

        text = (
            f"these tokens from an earlier release can read deleted data in the Raft log: {_some(sample.broad_tokens)}. Replace "
            "them. Prometheus needs only the scope metrics, and the mirror needs read and log."
        )
        yield TOKENS_READ_LOG, _Finding(bool(sample.broad_tokens), len(sample.broad_tokens), 0, text)

    def _judge_work(self, sample: Sample, now_s: float) -> Iterator[tuple[str, _Finding]]:
        """Evaluates the rules about work that cannot start without intervention."""
        lasted_s = self._unplaceable.seconds(bool(sample.untaken), now_s)
        types = ", ".join(sample.untaken_types[:5])
        text = f"no available agent can run {sample.untaken} ready tasks ({types}). Run `taskquorum explain ID` to see why."
        text += sample.handed_back and f" One was handed back because {sample.handed_back}"
        yield TASKS_UNTAKEN, _Finding(lasted_s > self._limits.untaken_s, sample.untaken, 0, text)

        text = f"{len(sample.schedules)} schedules have dropped runs: {'; '.join(sample.schedules[:3])}"
        yield SCHEDULE_FAILURES, _Finding(bool(sample.schedules), len(sample.schedules), 0, text)

        asking = sample.budget_questions
        text = (
            f"{asking} exhausted {'budget is' if asking == 1 else 'budgets are'} waiting for an answer. Answer in the "
            "dashboard's inbox, or with `taskquorum budget answer`. The node's log has the budgets and their tenants."
        )
        yield BUDGET_QUESTIONS, _Finding(asking > 0, asking, 0, text)

    def _judge_troubles(self, sample: Sample, now_s: float) -> Iterator[tuple[str, _Finding]]:
        """Evaluates the rules about work that has started but is not finishing."""
        limits = self._limits
        troubles = sample.troubles
        recent = (one for one in troubles.failing if one.ago_ms <= limits.task_failure_window_s * 1000)
        failing = sorted((one for one in recent if one.attempts >= limits.task_failures), key=lambda one: -one.attempts)
        text = "task types keep failing: " + _some([f"{one} ({one.attempts} attempts in a row)" for one in failing])
        yield TASK_FAILURES, _Finding(bool(failing), failing[0].attempts if failing else 0, limits.task_failures, text)

        parked = troubles.parked
        text = f"{parked} parked {'task needs' if parked == 1 else 'tasks need'} a manual retry: {_some(troubles.parked_types)}"
        yield TASKS_PARKED, _Finding(parked > 0, parked, 0, text.removesuffix(": "))

        closed_s = self._closed_quotas.observe(troubles.closed_quotas, now_s)
        closed = [quota for quota, lasted_s in closed_s.items() if lasted_s > limits.quota_closed_s]
        text = f"quotas have been closed for more than {limits.quota_closed_s:g} s: {_some(closed)}"
        yield QUOTA_CLOSED, _Finding(bool(closed), max(closed_s.values(), default=0), limits.quota_closed_s, text)


def _judge_memory(memory: Reading, has_refused: bool, threshold: float) -> _Finding:
    share = memory.backlog / memory.own_capacity
    is_full = share >= 1 or (has_refused and memory.own_capacity == memory.capacity)
    is_nearly_exhausted = memory.used > CRITICAL_SHARE * memory.limit
    text = (
        f"this node uses {memory.used >> 20} of {memory.limit >> 20} MiB of memory, and unfinished tasks take {share:.0%} of "
        f"the room for them{', so submits are rejected' if is_full else ''}. Start more agents, or give the nodes more memory."
    )
    is_met = is_full or is_nearly_exhausted or share > threshold
    return _Finding(is_met, share, threshold, text, "critical" if is_full else "warning")


def _some(items: Sequence[object]) -> str:
    more = f" and {len(items) - NAMED_MAX} more" if len(items) > NAMED_MAX else ""
    return ", ".join(map(str, items[:NAMED_MAX])) + more


def quantile(share: float, buckets: Buckets) -> float:
    """Estimates the `share` quantile of a histogram by interpolation, like Prometheus's `histogram_quantile`.

    Returns 0 for an empty histogram, and the last finite bound if the quantile lies beyond it.
    """
    total = buckets[-1][1] if buckets else 0
    if total == 0:
        return 0.0
    rank = share * total
    low = 0
    below = 0
    for bound, count in buckets:
        if bound is None:
            break
        if count >= rank:
            return low + (bound - low) * (rank - below) / (count - below) if count > below else float(bound)
        low = bound
        below = count
    return float(low)


# ---- Alerts reported by the native node ----

_NODE_ALERTS: Final = (
    (re.compile(r"clock of "), "clock_skew", "warning"),
    (re.compile(r"slow disk: "), SLOW_DISK, "warning"),
    (re.compile(r"new (addresses|place): "), CLUSTER_MOVED, "warning"),
    (re.compile(r"unfinished upgrade: "), "upgrade_unfinished", "warning"),
    (re.compile(r"log released: "), LOG_RELEASED, "warning"),
    (re.compile(r".* runs twice, with copies"), NODE_TWIN, "critical"),
    (re.compile(r".* has fenced itself"), "node_fenced", "critical"),
    (re.compile(r".*state (hash )?differs"), "state_differs", "critical"),
    (re.compile(r"a peer sent a malformed"), "malformed_message", "warning"),
)
"""Patterns that assign a name and a severity to the alerts that the Rust code reports as plain strings (`NodeView::alerts`)."""
NATIVE_NAMES: Final = (*(name for _, name, _ in _NODE_ALERTS), "fenced", "writes_stopped", "node")
"""The names of all alerts that the Rust code raises."""
_FENCED_MEANS: Final = (
    ". Until the node has copied the state, it acknowledges no writes. With three voters, losing one more node stops all writes."
)


class NodeAlerts:
    """Classifies the alerts that the native node reports as strings, and tracks when each one started."""

    def __init__(self) -> None:
        self._since: dict[str, datetime] = {}

    def classify(self, texts: Iterable[str], fenced: str | None, writes_stopped: str | None, wall: datetime) -> list[Alert]:
        """Converts the node's current alert strings to alerts, merging those that have the same name."""
        alerts: dict[str, Alert] = {}
        for text in texts:
            if text == fenced:
                name = "fenced"
                severity = "critical"
            elif text == writes_stopped:
                name = "writes_stopped"
                severity = "critical"
            else:
                name, severity = next(
                    ((name, how) for pattern, name, how in _NODE_ALERTS if pattern.match(text)), ("node", "warning")
                )
            summary = f"{alerts[name].summary}; {text}" if name in alerts else text
            alerts[name] = Alert(name, severity, self._since.get(name, wall), summary)
        self._since = {name: alert.since for name, alert in alerts.items()}
        for name in alerts.keys() & {"fenced", "node_fenced"}:
            alerts[name] = msgspec.structs.replace(alerts[name], summary=alerts[name].summary + _FENCED_MEANS)
        return list(alerts.values())
