"""The alerts of a cluster: samples of a node's view in, firing alerts out.

What always holds:

* No clock and no I/O: each sample comes with its time.
* An alert fires when its condition is met, and clears once the condition has not been met for `clear_s`: a value that hovers
  around a threshold stays one alert.
* Without enough data (no assignment, fewer than REQUESTS_MIN requests) nothing fires.

docker/monitoring/rules.yaml has the same rules for Prometheus, and docs/alerts.md what to do about each.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any, Final, NamedTuple

import msgspec

from taskquorum.errors import ConfigError

ELECTION_FAILURES: Final = "election_failures"
ASSIGNMENT_LATENCY: Final = "assignment_latency"
NODE_FAILURES: Final = "node_failures"
STATE_INCONSISTENT: Final = "state_inconsistent"
AVAILABILITY: Final = "availability"
DISK_FULL: Final = "disk_full"
OPEN_FILES: Final = "open_files"
CERTIFICATE_END: Final = "certificate_end"
UNKNOWN_MEMBERS: Final = "unknown_members"
BLOBS_MISSING: Final = "blobs_missing"
TASKS_UNTAKEN: Final = "tasks_untaken"
SCHEDULE_FAILURES: Final = "schedule_failures"
BUDGET_QUESTIONS: Final = "budget_questions"
NODE_TWIN: Final = "node_twin"
NAMES: Final = (
    ELECTION_FAILURES, ASSIGNMENT_LATENCY, NODE_FAILURES, STATE_INCONSISTENT, AVAILABILITY,
    DISK_FULL, OPEN_FILES, CERTIFICATE_END, UNKNOWN_MEMBERS, BLOBS_MISSING, TASKS_UNTAKEN, SCHEDULE_FAILURES, BUDGET_QUESTIONS,
)  # fmt: skip
PER_NODE: Final = frozenset({AVAILABILITY, DISK_FULL, OPEN_FILES, CERTIFICATE_END, UNKNOWN_MEMBERS, BLOBS_MISSING, NODE_TWIN})
"""Notified by each node about itself; all others are notified by one node for the cluster."""
WARNINGS: Final = frozenset(
    {ASSIGNMENT_LATENCY, NODE_FAILURES, OPEN_FILES, BLOBS_MISSING, TASKS_UNTAKEN, SCHEDULE_FAILURES, BUDGET_QUESTIONS}
)
"""All others are critical unless their rule sets a severity: some clients or agents cannot work."""
WITHOUT_NAMES: Final = {TASKS_UNTAKEN: "ready tasks fit no living agent", SCHEDULE_FAILURES: "schedules submit nothing"}
"""For a reader of one tenant, in place of the summaries that name things of any tenant."""
REQUESTS_MIN: Final = 10
"""With fewer requests in a window the availability is not evaluated."""
POINTS_MAX: Final = 300
"""Moments that a window keeps."""
CERTIFICATE_CRITICAL_DAYS: Final = 3
DAY_S: Final = 86_400


class Limits(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Thresholds, and the windows that they are judged over: the table `[alerts]` of the configuration file."""

    election_failures: int = 3
    election_window_s: float = 300
    assignment_ms: float = 500
    """Exact for the bucket bounds of `taskquorum_placement_seconds`; in between is interpolated."""
    assignment_window_s: float = 60
    node_failure_rate: float = 0.1
    inconsistent_s: float = 10
    availability: float = 0.99
    availability_window_s: float = 300
    disk_free: float = 0.15
    """Share of the disk under the data directory; the alert is critical where submits are refused (`disk.FREE_SHARE_MIN`)."""
    open_files: float = 0.8
    """Share of the files that the process may have open, and of the connections that clients may have."""
    certificate_days: float = 30
    untaken_s: float = 60
    blobs_missing_s: float = 600
    clear_s: float = 30


ErrorAt = Callable[[str, str, str], ConfigError]
"""`ConfigFile.error_at`: makes the error for a table, a member and a problem, with their line."""


def limits_from(
    table: Mapping[str, Any], error_at: ErrorAt = lambda table, name, problem: ConfigError(f"--config: [{table}] {problem}")
) -> Limits:
    """The table `[alerts]`. Raises ConfigError that names the setting."""
    try:
        limits = msgspec.convert(table, Limits)
    except msgspec.ValidationError as error:
        # "… - at `$.member`", or "… unknown field `member`"
        raise error_at("alerts", str(error).rstrip("`").rpartition("`")[2].removeprefix("$."), str(error)) from error
    for name in limits.__struct_fields__:
        value = getattr(limits, name)
        if value < 0 or (value == 0 and name.endswith("_window_s")):
            raise error_at("alerts", name, f"{name} is {value}, and must be more than 0")
    return limits


class Alert(msgspec.Struct, frozen=True):
    """Something that somebody should look at, as the API shows it."""

    name: str
    severity: str
    """`critical`: some clients or agents cannot work; `warning`: they soon may not be able to."""
    since: datetime
    summary: str
    value: float | None = None
    """What was measured, in the unit of `threshold`; null for what is not measured."""
    threshold: float | None = None


Buckets = Sequence[tuple[int | None, int]]
"""(upper bound in µs or None for all, how many are not above it)"""


class Sample(NamedTuple):
    """What a node knows at one time. Counters never decrease."""

    election_failures: int = 0
    placements: Buckets = ()
    """How long assignments took from when they were possible."""
    placing_us: int = 0
    """How long the oldest assignment has been possible that is not committed yet."""
    members: int = 0
    down: Sequence[str] = ()
    inconsistent: str = ""
    """Why the replicas are not known to agree, or take no writes; empty when all is well."""
    requests: int = 0
    """Without those that were refused because of a limit (429) or a full disk (507)."""
    errors: int = 0
    """Those of them that were answered with a 5xx."""
    disk_free: float = 1.0
    """Share of this node's disk."""
    disk_free_min: float = 0.0
    """Share below which it refuses submits."""
    files: int = 0
    files_max: int = 1
    """Files that this process has open, connections among them, and how many it may have."""
    connections: int = 0
    connections_max: int = 1
    """The same for connections of clients, which get what the node's own files leave."""
    certificate: str = ""
    """Which of its certificates ends first, in words; "" for none."""
    certificate_s: float = 0.0
    """In how many seconds that is."""
    unknown: Sequence[str] = ()
    """Nodes that `--cluster` names and the cluster does not have."""
    alone: bool = False
    """None of the nodes that it names are members: this node is a cluster of its own."""
    blobs_missing: int = 0
    """Blobs that are stored, or lost, and whose files this node lacks."""
    untaken: int = 0
    """Ready tasks that no live agent can take, however long they wait."""
    untaken_types: Sequence[str] = ()
    schedules: Sequence[str] = ()
    """Schedules whose last due time submitted nothing, each with the reason."""
    budget_questions: int = 0
    """Budgets of all tenants that wait for an answer."""


class _Window:
    """How much counts have grown in the last seconds."""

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
        # Buckets appear with the first assignment.
        return tuple(count - (before[at] if at < len(before) else 0) for at, count in enumerate(counts))


class _Duration:
    """For how long a condition has held without a break."""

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
    """Where it is not always the same."""


class Alerts:
    """The state of all rules at one node."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._elections = _Window(limits.election_window_s)
        self._placements = _Window(limits.assignment_window_s)
        self._answers = _Window(limits.availability_window_s)
        self._inconsistent = _Duration()
        self._unplaceable = _Duration()
        self._blobs_missing = _Duration()
        self._firing: dict[str, tuple[Alert, float]] = {}
        """By name: the alert, and when its condition was last met."""

    @property
    def firing(self) -> list[Alert]:
        """In the order of NAMES."""
        return [self._firing[name][0] for name in NAMES if name in self._firing]

    def observe(self, sample: Sample, now_s: float, wall: datetime) -> list[Alert]:
        """Evaluates a sample taken at `now_s` (monotonic seconds) and `wall`; returns what fires after it."""
        for name, found in (*self._judge(sample, now_s), *self._judge_node(sample, now_s), *self._judge_work(sample, now_s)):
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
        (failures,) = self._elections.growth(now_s, (sample.election_failures,))
        text = f"{failures} elections failed in {limits.election_window_s:g} s: the nodes cannot agree on a leader"
        yield ELECTION_FAILURES, _Finding(failures > limits.election_failures, failures, limits.election_failures, text)

        counts = self._placements.growth(now_s, tuple(count for _, count in sample.placements))
        p99_us = quantile(0.99, [(bound, count) for (bound, _), count in zip(sample.placements, counts, strict=True)])
        late_ms = max(p99_us, sample.placing_us) / 1000
        text = f"assignments take {late_ms:.0f} ms although an agent is free (p99 of {limits.assignment_window_s:g} s)"
        yield ASSIGNMENT_LATENCY, _Finding(late_ms > limits.assignment_ms, late_ms, limits.assignment_ms, text)

        rate = len(sample.down) / sample.members if sample.members else 0.0
        text = f"{len(sample.down)} of {sample.members} nodes down: {', '.join(sample.down[:10])}"
        yield NODE_FAILURES, _Finding(rate > limits.node_failure_rate, rate, limits.node_failure_rate, text)

        lasted_s = self._inconsistent.seconds(bool(sample.inconsistent), now_s)
        text = f"for {lasted_s:.0f} s {sample.inconsistent}"
        yield STATE_INCONSISTENT, _Finding(lasted_s > limits.inconsistent_s, lasted_s, limits.inconsistent_s, text)

        requests, errors = self._answers.growth(now_s, (sample.requests, sample.errors))
        share = 1 - errors / requests if requests >= REQUESTS_MIN else 1.0
        text = f"{errors} of {requests} requests failed at this node in {limits.availability_window_s:g} s"
        yield AVAILABILITY, _Finding(share < limits.availability, share, limits.availability, text)

    def _judge_node(self, sample: Sample, now_s: float) -> Iterator[tuple[str, _Finding]]:
        """What concerns this node's own machine and settings."""
        limits = self._limits
        full = sample.disk_free < sample.disk_free_min
        text = f"{sample.disk_free:.1%} of this node's disk is free" + (": it refuses submits" if full else "")
        severity, threshold = ("critical", sample.disk_free_min) if full else ("warning", limits.disk_free)
        yield DISK_FULL, _Finding(full or sample.disk_free < limits.disk_free, sample.disk_free, threshold, text, severity)

        files, connections = sample.files / sample.files_max, sample.connections / sample.connections_max
        text = f"{sample.files} of {sample.files_max} files are open: raise the limit (ulimit -n, LimitNOFILE)"
        if connections > files:
            text = f"clients have {sample.connections} of {sample.connections_max} connections: further ones are refused"
        share = max(files, connections)
        yield OPEN_FILES, _Finding(share > limits.open_files, share, limits.open_files, text)

        days = sample.certificate_s / DAY_S
        text = f"{sample.certificate} " + (f"ends in {days:.0f} days" if days > 0 else "has ended")
        severity = "warning" if days > CERTIFICATE_CRITICAL_DAYS else "critical"
        ends = bool(sample.certificate) and days < limits.certificate_days
        yield CERTIFICATE_END, _Finding(ends, days, limits.certificate_days, text, severity)

        names = ", ".join(sample.unknown[:10])
        text = f"--cluster names {names}, and the cluster has no such members"
        if sample.alone:
            text = f"this node is a cluster of its own, with one copy of all data, although --cluster names {names} too"
        severity = "critical" if sample.alone else "warning"
        yield UNKNOWN_MEMBERS, _Finding(bool(sample.unknown), len(sample.unknown), 0, text, severity)

        lasted_s = self._blobs_missing.seconds(bool(sample.blobs_missing), now_s)
        text = f"this node has lacked files of blobs for {lasted_s:.0f} s, now {sample.blobs_missing}: see its log"
        yield BLOBS_MISSING, _Finding(lasted_s > limits.blobs_missing_s, sample.blobs_missing, 0, text)

    def _judge_work(self, sample: Sample, now_s: float) -> Iterator[tuple[str, _Finding]]:
        """What was submitted and will not run, as things are."""
        lasted_s = self._unplaceable.seconds(bool(sample.untaken), now_s)
        types = ", ".join(sample.untaken_types[:5])
        text = f"{sample.untaken} ready tasks ({types}) wait, and no living agent can take them"
        yield TASKS_UNTAKEN, _Finding(lasted_s > self._limits.untaken_s, sample.untaken, 0, text)

        text = f"{len(sample.schedules)} schedules submit nothing: {'; '.join(sample.schedules[:3])}"
        yield SCHEDULE_FAILURES, _Finding(bool(sample.schedules), len(sample.schedules), 0, text)

        asking = sample.budget_questions
        text = f"{asking} exhausted {'budget waits' if asking == 1 else 'budgets wait'} for an answer: see the node's log"
        yield BUDGET_QUESTIONS, _Finding(asking > 0, asking, 0, text)


def quantile(share: float, buckets: Buckets) -> float:
    """The value that `share` of the counted are not above, as Prometheus' `histogram_quantile` interpolates it; 0 when
    nothing was counted, and the last bound for what is beyond."""
    total = buckets[-1][1] if buckets else 0
    if total == 0:
        return 0.0
    rank, low, below = share * total, 0, 0
    for bound, count in buckets:
        if bound is None:
            break
        if count >= rank:
            return low + (bound - low) * (rank - below) / (count - below) if count > below else float(bound)
        low, below = bound, count
    return float(low)


# ---- what the node itself remarks ----------------------------------------------------------------

_NODE_ALERTS: Final = (
    (re.compile(r"clock of "), "clock_skew", "warning"),
    (re.compile(r".* runs twice, with copies"), NODE_TWIN, "critical"),
    (re.compile(r".* has fenced itself"), "node_fenced", "critical"),
    (re.compile(r".*state (hash )?differs"), "state_differs", "critical"),
    (re.compile(r"a peer sent a malformed"), "malformed_message", "warning"),
)
"""The node's own alerts are texts (`NodeView::alerts`): what each is called here."""


class NodeAlerts:
    """Classifies the alerts that the native node reports as text, and remembers since when each is reported."""

    def __init__(self) -> None:
        self._since: dict[str, datetime] = {}

    def classify(self, texts: Iterable[str], fenced: str | None, writes_stopped: str | None, wall: datetime) -> list[Alert]:
        """The texts of now as alerts, one a name."""
        alerts: dict[str, Alert] = {}
        for text in texts:
            if text == fenced:
                name, severity = "fenced", "critical"
            elif text == writes_stopped:
                name, severity = "writes_stopped", "critical"
            else:
                name, severity = next(
                    ((name, how) for pattern, name, how in _NODE_ALERTS if pattern.match(text)), ("node", "warning")
                )
            summary = f"{alerts[name].summary}; {text}" if name in alerts else text
            alerts[name] = Alert(name, severity, self._since.get(name, wall), summary)
        self._since = {name: alert.since for name, alert in alerts.items()}
        return list(alerts.values())
