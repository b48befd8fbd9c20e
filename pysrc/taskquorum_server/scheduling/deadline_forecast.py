"""Deadlines that are predicted to be missed, reported to the log, which resolves them as timing conflicts.

Predictions move with every attempt that ends, so a deadline that could be met at the submit may be missed later. The earliest end
of a task is its p50 from now, and that of its graph when what follows the task has ended too. What always holds: nothing is
reported on the ground of an assumed duration; and each task and each graph is reported once in one leadership, of which the log
keeps the first record alone.
"""

from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import I64
from taskquorum_server.scheduling.feed import Batch, column
from taskquorum_server.scheduling.view import View


@dataclass(frozen=True, slots=True)
class Forecasts:
    """Tasks that will be late, or whose graphs will, one column per field, as `policy_forecast` takes them."""

    rows: I64
    """Those that are late themselves, as rows of the view, valid until the next `apply`."""
    graphs: list[int]
    task_ids: bytes
    epochs: bytes
    ends_in_ms: bytes
    graph_ends_in_ms: bytes


class DeadlineForecast:
    """Finds tasks and graphs that will miss their deadlines. One owner: the policy."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._graphs: set[int] = set()
        """Graphs that were reported."""
        self.next_check_us = 0
        """When the next check is due, 0 while no task has a deadline."""

    def apply(self, batch: Batch, now_us: int) -> None:
        """Follows the view: a new task with a deadline is checked soon."""
        if batch.reset:
            self._graphs.clear()
            self.next_check_us = 0
        if (ended := column(batch, "graphs_ended")).size:
            self._graphs.difference_update(ended.tolist())
        if column(batch, "deadline_us").any():
            next_us = now_us + k.SLACK_PAUSE_US
            self.next_check_us = min(self.next_check_us or next_us, next_us)

    def find_late(self, now_us: int) -> Forecasts | None:
        """What will be late, at most LATE_MAX tasks; None when no check is due, or nothing is late."""
        if not 0 < self.next_check_us <= now_us:
            return None
        t = self._view.tasks
        rows = np.flatnonzero((t.deadline > 0) & (t.state != col.FREE) & (t.state != col.DEAD))
        if rows.size == 0:
            self.next_check_us = 0
            return None
        known = self._view.predictor.known(self._view.fleet.classes.kind.size)
        rows = rows[(t.expected[rows] > 0) | known[t.klass[rows]]]
        ends = self._ends(rows, now_us)
        graph_ends = ends + t.path[rows]
        late = (ends > t.deadline[rows]) & (t.flags[rows] & col.LATE == 0)
        self.next_check_us = self._next_check(t.deadline[rows] - (graph_ends - now_us), now_us)
        graphs = self._late_graphs(rows, graph_ends, known)
        found = np.union1d(np.flatnonzero(late), np.fromiter(graphs, np.int64))[: k.LATE_MAX].astype(np.int64)
        if found.size == 0:
            return None
        rows = rows[found]
        return Forecasts(
            rows=rows[late[found]], graphs=[graphs[at] for at in found.tolist() if at in graphs],
            task_ids=self._view.task_id(rows), epochs=t.epoch[rows].astype(np.uint32).tobytes(),
            ends_in_ms=_ms(ends[found] - now_us), graph_ends_in_ms=_ms(graph_ends[found] - now_us),
        )  # fmt: skip

    @staticmethod
    def _next_check(latest: I64, now_us: int) -> int:
        """When the next one would be late if nothing changed; predictions do, so at least once in SLACK_LOOK_US. `latest` is when
        each must have begun."""
        upcoming = latest[latest >= now_us]
        at = int(upcoming.min()) + 1 if upcoming.size else now_us + k.SLACK_LOOK_US
        return min(max(at, now_us + k.SLACK_PAUSE_US), now_us + k.SLACK_LOOK_US)

    def _late_graphs(self, rows: I64, ends: I64, known: NDArray[np.bool_]) -> dict[int, int]:
        """The graphs that will be late and were not reported, by the position in `rows` of a task on their critical path."""
        t = self._view.tasks
        late = np.flatnonzero((ends > t.deadline[rows]) & (t.unit[rows] >= 0))
        # A graph's deadline is that of its tasks, but for those with an earlier one of their own.
        late = late[np.argsort(-t.deadline[rows[late]], kind="stable")]
        units, first = np.unique(t.unit[rows[late]], return_index=True)
        found = {}
        for graph, at in zip((units + 1).tolist(), late[first].tolist(), strict=True):
            if graph not in self._graphs and not self._view.graphs.has_unknown_durations(graph, known):
                found[at] = graph
                if len(found) == k.LATE_MAX:
                    break
        return found

    def mark_reported(self, forecasts: Forecasts) -> None:
        """The forecasts were proposed."""
        self._view.tasks.flags[forecasts.rows] |= col.LATE
        self._graphs.update(forecasts.graphs)

    def _ends(self, rows: I64, now_us: int) -> I64:
        """When tasks will have ended at the earliest, in µs of cluster time."""
        t = self._view.tasks
        klass = t.klass[rows].astype(np.int64)
        predicted = self._view.shares.median[klass] + self._view.size_adjustment_us(klass, t.size[rows])
        run = np.where(t.expected[rows] > 0, t.expected[rows], predicted)
        rest = np.maximum(t.ends[rows] - now_us, k.OVERDUE * (now_us - t.since[rows]))
        ends: I64 = now_us + np.where(t.state[rows] == col.HELD, rest, run).astype(np.int64)
        return ends


def _ms(times_us: I64) -> bytes:
    return (times_us // 1000).astype(np.uint64).tobytes()
