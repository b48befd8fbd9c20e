"""Collects the metrics of a node process, from the HTTP server and from the Rust threads (`Native.counters`).

Each process has one registry. It is rendered in full for Prometheus, and as a summary for `/coordination/stats`.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.gc_collector import GCCollector
from prometheus_client.process_collector import ProcessCollector
from prometheus_client.registry import Collector

from taskquorum.common.protocol import API_BASE
from taskquorum_server._http import Request, Server
from taskquorum_server._native import StateReader
from taskquorum_server.features.usage.exposition import exposition
from taskquorum_server.metrics.metric_help import HELP

PREFIX: Final = "taskquorum_"
BOUNDS_US: Final = (
    100, 200, 500, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000, 100_000, 200_000, 500_000, 1_000_000, 5_000_000, 60_000_000,
)  # fmt: skip
GAUGES: Final = frozenset(
    {"commit_index", "applied_index", "lag_entries", "revision", "live_tasks", "live_agents", "peers_up", "state_hash_differs",
     "fenced", "writes_stopped", "checkpoints_held", "kept_aside", "placement_oldest_seconds",
     "start_seconds", "open_files", "open_files_max", "http_connections_max", "log_write_stopped", "policy_machine_code",
     "output_watchers", "blobs_count", "blobs_bytes", "blobs_missing"}
)  # fmt: skip
"""Names of the node's metrics that are gauges and not counters. `_is_gauge` recognises further ones by prefix or suffix."""
METRIC_NAMES: Final = {
    "slots_total": "slots",
    "blobs_count": "blobs",
    "http_body_bytes_held": "http_body_held_bytes",
    "log_write_limit_bytes": "log_write_limit_bytes_per_second",
    "net_bytes_received": "net_received_bytes",
    "net_bytes_sent": "net_sent_bytes",
    "output_bytes_evicted": "output_evicted_bytes",
    "output_bytes_received": "output_received_bytes",
    "proposal_bytes_pending": "proposal_pending_bytes",
    "snapshot_bytes_received": "snapshot_received_bytes",
    "snapshot_bytes_sent": "snapshot_sent_bytes",
}
"""Maps the keys of `/coordination/stats` that break the Prometheus conventions to the names of their metrics."""
STAGES: Final = {
    "consensus": "commit_us", "assignment": "assignment_us", "propagation": "propagation_us", "recovery": "recovery_us",
    "placement": "placement_us",
}  # fmt: skip
"""Maps each latency to the name of its histogram. `runtime::Counters` and `PlacementLatency` define the histograms."""
RECOVERY: Final = {
    "leader_known": "recovery_us", "leader_serves": "takeover_us",
    "agent_lost": "agent_loss_us", "task_reassigned": "reassignment_us",
}  # fmt: skip
"""Maps each stage of recovery from a fault to the histogram that measures its duration."""
NOT_COUNTED: Final = frozenset({429, 507})
PROBES: Final = frozenset(base + path for base in ("", API_BASE) for path in ("/healthz", "/readyz"))
_HITS: Final = "_cache_hits"
_MISSES: Final = "_cache_misses"
PERCENTILES: Final = (0.5, 0.9, 0.99, 0.999)


class _Latency:
    """A latency histogram with the bucket bounds BOUNDS_US."""

    __slots__ = ("counts", "sum_us", "total")

    def __init__(self) -> None:
        self.counts = [0] * (len(BOUNDS_US) + 1)
        self.sum_us = 0
        self.total = 0

    def record(self, us: int) -> None:
        at = 0
        for bound in BOUNDS_US:
            if us <= bound:
                break
            at += 1
        self.counts[at] += 1
        self.sum_us += us
        self.total += 1

    def buckets(self) -> list[tuple[int | None, int]]:
        """Returns the cumulative buckets as (upper bound or None for infinity, count)."""
        total = 0
        out = []
        for bound, count in zip((*BOUNDS_US, None), self.counts, strict=True):
            total += count
            out.append((bound, total))
        return out


def percentiles(count: int, buckets: Sequence[tuple[int | None, int]], largest: int | None = None) -> dict[str, int | None]:
    """Returns p50, p90, p99 and p999, each as the upper bound of its bucket, or None if the histogram is empty.

    A percentile beyond the last bound is reported as `largest`.
    """
    found: dict[str, int | None] = {}
    for share in PERCENTILES:
        name = "p" + f"{share * 100:g}".replace(".", "")
        value = largest
        if count == 0:
            value = None
        else:
            for bound, total in buckets:
                if total >= share * count:
                    value = largest if bound is None else bound if largest is None else min(bound, largest)
                    break
        found[name] = value
    return found


class Metrics(Collector):
    """The Prometheus collector of one node. `server` is set when the HTTP server has been created."""

    def __init__(self, native: StateReader) -> None:
        self.server: Server | None = None
        self.policy: Callable[[], Mapping[str, Any]] = dict
        """Returns the counters of the policy thread, which are empty until the policy is loaded."""
        self.process: Callable[[], Mapping[str, Any]] = dict
        """Returns additional process counters, keyed by metric name."""
        self.output: Callable[[], Mapping[str, int]] = dict
        """Returns the counters for streamed task output."""
        self.alerts: Callable[[], Mapping[str, bool]] = dict
        """Returns whether each alert is firing, keyed by name."""
        self.nodes: Callable[[], Mapping[str, int]] = dict
        """Returns the number of nodes with each status."""
        self.standing: Callable[[], Mapping[str, bool]] = dict
        """Returns whether this node has a leader and whether it is a voter, keyed by metric name."""
        self.tasks: Callable[[], Mapping[str, int]] = dict
        """Returns the number of tasks with each status."""
        self.unplaceable: Callable[[], int] = int
        """Returns the number of ready tasks that no live agent can run."""
        self.certificates: Callable[[], Mapping[str, float]] = dict
        """Returns the expiry time of each kind of certificate, as a Unix timestamp."""
        self.count_demand: Callable[[Callable[[Mapping[str, int]], None]], None] = lambda then: then({})
        """Passes the demand by task type to a callback, which may happen later because the policy thread counts it."""
        self._demand: Mapping[str, int] = {}
        self._native = native
        self._routes: dict[tuple[str, str], _Latency] = {}
        self._statuses: dict[tuple[str, str, int], int] = {}
        self._started = time.monotonic()
        self._last: tuple[float, Mapping[str, Any]] = (self._started, {})
        self._registry = CollectorRegistry(auto_describe=False)
        self._registry.register(self)
        ProcessCollector(registry=self._registry)
        GCCollector(registry=self._registry)

    def declare_responses(self, answers: Iterable[tuple[str, str, int]]) -> None:
        """Initialises the response counters for these (method, path, status) combinations to 0.

        Prometheus's `increase()` ignores the first value of a series, so it would otherwise miss the first burst of failures.
        """
        for key in answers:
            self._statuses.setdefault(key, 0)

    def record_response(self, request: Request) -> None:
        """Counts a response and records its time to the first byte, which includes any long-poll wait."""
        route = request.route
        name: tuple[str, str] = (request.method, route.path) if route is not None else ("other", "unknown")
        key = (*name, request.status)
        self._statuses[key] = self._statuses.get(key, 0) + 1
        latency = self._routes.get(name)
        if latency is None:
            latency = self._routes[name] = _Latency()
        latency.record(int((time.monotonic() - request.started) * 1_000_000))

    def availability_counts(self) -> tuple[int, int]:
        """Returns the numbers of requests and of 5xx responses for the availability alert.

        Rejections for a limit (429) or a full disk (507) are excluded. So are health probes, for which 503 is a valid response.
        """
        requests = errors = 0
        for (_, path, status), count in self._statuses.items():
            if status not in NOT_COUNTED and path not in PROBES:
                requests += count
                errors += count if status >= 500 else 0
        return requests, errors

    def text(self) -> bytes:
        """Renders all metrics in the Prometheus text format."""
        return generate_latest(self._registry) + exposition(self._native.usage(None), PREFIX)

    def render(self, then: Callable[[bytes], None]) -> None:
        """Counts the current demand, and then passes the result of `text` to `then`."""

        def counted(demand: Mapping[str, int]) -> None:
            self._demand = demand
            then(self.text())

        self.count_demand(counted)

    def stats(self) -> dict[str, Any]:
        """Returns the counters, percentiles, and rates since the previous call (or since startup), ready for JSON encoding."""
        now = time.monotonic()
        counters = self._counters()
        before, last = self._last
        self._last = (now, counters)
        seconds = max(now - before, 1e-3)
        numbers = {name: value for name, value in counters.items() if isinstance(value, int | float)}
        rates = {
            f"{name}_per_s": round((value - last.get(name, 0)) / seconds, 3)
            for name, value in numbers.items()
            if not _is_gauge(name)
        }
        times = {
            name: {
                "count": value["count"],
                "mean": round(value["sum"] / value["count"], 1) if value["count"] else None,
                "max": value["max"],
                **percentiles(value["count"], value["buckets"], value["max"]),
            }
            for name, value in counters.items()
            if isinstance(value, dict) and "buckets" in value
        }
        http = {
            f"{method} {path}": {"count": latency.total, **percentiles(latency.total, latency.buckets())}
            for (method, path), latency in sorted(self._routes.items())
        }
        total = numbers.get("slots_total", 0)
        utilisation = {
            "slots_total": total,
            "slots_taken": numbers.get("slots_taken", 0),
            "utilisation": round(numbers.get("slots_taken", 0) / total, 4) if total else None,
            "offered_load": round((numbers.get("slots_taken", 0) + numbers.get("slots_waited_for", 0)) / total, 4)
            if total
            else None,
        }
        stages = {stage: times.get(name) for stage, name in STAGES.items()}
        recovery = {step: times.get(name) for step, name in RECOVERY.items()}
        node = {"counters": numbers, "rates": rates, "interval_s": round(seconds, 3), "histograms": times}
        return {
            "latency_us": stages,
            "recovery_us": recovery,
            "utilisation": utilisation,
            "prediction": _prediction(numbers),
            "caches": _caches(numbers),
            "node": node,
            "http": {"routes_us": http, **self._server_numbers()},
        }

    def _counters(self) -> Mapping[str, Any]:
        counters: dict[str, Any] = msgspec.json.decode(self._native.counters())
        return counters | dict(self.policy()) | dict(self.process()) | dict(self.output())

    def _server_numbers(self) -> dict[str, int]:
        server = self.server
        if server is None:
            return {}
        return {
            "connections_open": server.open_connections,
            "requests": server.requests,
            "requests_refused": server.refused,
            "body_bytes_held": server.body_bytes,
            "received_bytes": server.bytes_in,
            "sent_bytes": server.bytes_out,
        }

    def collect(self) -> Iterator[Metric]:
        """Yields all metrics. The Prometheus registry calls this."""
        for metric in self._families():
            metric.documentation = HELP.get(metric.name.removeprefix(PREFIX), metric.documentation)
            yield metric

    def _families(self) -> Iterator[Metric]:
        for name, value in {**self._counters(), **self.standing()}.items():
            metric = _family(name, value)
            if metric is not None:
                yield metric
        yield _by_label("alert", "Whether the alert is firing on this node (1) or not (0)", "name", self.alerts())
        yield _by_label("nodes", "Number of nodes with each status, as seen by this node", "status", self.nodes())
        yield _by_label("tasks", "Number of retained tasks with each status, as seen by this node", "status", self.tasks())
        yield _by_label(
            "demand_tasks", "Number of ready tasks of each type that nothing holds back (leader only)", "task_type", self._demand
        )
        yield _by_label(
            "certificate_end_timestamp_seconds",
            "Expiry time of the certificate, as a Unix timestamp",
            "kind",
            self.certificates(),
        )
        yield GaugeMetricFamily(
            f"{PREFIX}tasks_untaken", "Number of ready tasks that no available agent can run", value=self.unplaceable()
        )
        for name, number in self._server_numbers().items():
            kind = GaugeMetricFamily if name in ("connections_open", "body_bytes_held") else CounterMetricFamily
            yield kind(_metric_name(f"http_{name}"), name.replace("_", " "), value=number)
        answers = CounterMetricFamily(f"{PREFIX}http_answers", "Number of HTTP responses", labels=["method", "path", "status"])
        for (method, path, status), count in self._statuses.items():
            answers.add_metric([method, path, str(status)], count)
        yield answers
        seconds = HistogramMetricFamily(
            f"{PREFIX}http_answer_seconds", "Time from the start of a request to its response", labels=["method", "path"]
        )
        for (method, path), latency in self._routes.items():
            buckets = [("+Inf" if bound is None else repr(bound / 1e6), float(total)) for bound, total in latency.buckets()]
            seconds.add_metric([method, path], buckets, latency.sum_us / 1e6)
        yield seconds


def _prediction(numbers: Mapping[str, float]) -> dict[str, float | None]:
    """Summarises the accuracy of this node's duration predictions while it was the leader.

    `coverage` is the fraction of attempts that finished within their predicted p90. `factor` is the typical ratio between the
    predicted and the actual duration.
    """
    judged = numbers.get("prediction_judged", 0)
    if not judged:
        return {"judged": 0, "coverage": None, "factor": None}
    factor = math.exp(numbers["prediction_log_error"] / judged)
    return {"judged": judged, "coverage": round(numbers["prediction_covered"] / judged, 4), "factor": round(factor, 3)}


def _caches(numbers: Mapping[str, float]) -> dict[str, dict[str, float | None]]:
    """Returns the hits, misses and hit rate of each cache."""
    found: dict[str, dict[str, float | None]] = {}
    for name in sorted(name.removesuffix(_HITS) for name in numbers if name.endswith(_HITS)):
        hits = numbers[name + _HITS]
        misses = numbers[name + _MISSES]
        found[name] = {"hits": hits, "misses": misses, "hit_rate": round(hits / (hits + misses), 4) if hits + misses else None}
    return found


def _metric_name(key: str) -> str:
    return PREFIX + METRIC_NAMES.get(key, key)


def _is_gauge(name: str) -> bool:
    return name in GAUGES or name.startswith("slots_") or name.endswith(("_depth", "_bytes", "_pending"))


def _by_label(name: str, help: str, label: str, values: Mapping[str, float]) -> Metric:
    family = GaugeMetricFamily(PREFIX + name, help, labels=[label])
    for key, value in values.items():
        family.add_metric([key], float(value))
    return family


def _family(name: str, value: Any) -> Metric | None:
    """Converts one of the node's values, which is a number or a histogram `{count, sum, max, buckets}`, to a
    Prometheus metric.
    """
    if isinstance(value, bool):
        return GaugeMetricFamily(PREFIX + name, name.replace("_", " "), value=int(value))
    if isinstance(value, int | float):
        kind = GaugeMetricFamily if _is_gauge(name) else CounterMetricFamily
        return kind(_metric_name(name), name.replace("_", " "), value=value)
    if not isinstance(value, dict):
        return None
    if "buckets" not in value:  # A dictionary without buckets holds counts by status.
        family = CounterMetricFamily(PREFIX + name, name.replace("_", " "), labels=["status"])
        for status, count in value.items():
            family.add_metric([status], count)
        return family
    scale, base = (1e6, name.removesuffix("_us") + "_seconds") if name.endswith("_us") else (1, name)
    buckets = [("+Inf" if bound is None else repr(bound / scale), float(total)) for bound, total in value["buckets"]]
    return HistogramMetricFamily(PREFIX + base, name.replace("_", " "), buckets=buckets, sum_value=value["sum"] / scale)
