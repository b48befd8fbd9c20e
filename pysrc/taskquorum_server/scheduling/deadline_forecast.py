"""Finds tasks and graphs that are predicted to miss their deadline, so that the log can record a timing conflict.

Predictions change with every finished attempt, so a deadline that was feasible at submit time can become infeasible later. A task
is expected to finish one median duration from now, and its graph when the path after the task has finished too.

Nothing is reported on the basis of a default duration. Each leader reports a task or graph at most once, and the log only keeps
the first report.
"""

from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import I64
from taskquorum_server.scheduling.feed import Batch, column, has_rows, is_zero
from taskquorum_server.scheduling.view import View


@dataclass(frozen=True, slots=True)
class Forecasts:
    """Tasks that are predicted to miss their own or their graph's deadline, with one array per field as `policy_forecast`
    expects.
    """

    rows: I64
    """Row indexes, in the task arrays, of the tasks that will miss their own deadline. They are valid until the next `apply`."""
    graphs: list[int]
    task_ids: bytes
    epochs: bytes
    ends_in_ms: bytes
    graph_ends_in_ms: bytes


class DeadlineForecast:
    """Finds tasks and graphs that will miss their deadlines. Only the policy thread uses it."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._graphs: set[int] = set()
        """Graphs that have already been reported as late."""
        self.next_check_us = 0
        """Time of the next check, or 0 while no task has a deadline."""

    def apply(self, batch: Batch, now_us: int) -> None:
        """Processes a batch of changes, and schedules a deadline check soon if any task in the batch has a deadline."""
        if batch.reset:
            self._graphs.clear()
            self.next_check_us = 0
        if has_rows(batch, "graphs_ended"):
            self._graphs.difference_update(column(batch, "graphs_ended").tolist())
        if not is_zero(batch, "deadline_us"):
            next_us = now_us + k.SLACK_PAUSE_US
            self.next_check_us = min(self.next_check_us or next_us, next_us)

    def find_late(self, now_us: int) -> Forecasts | None:
        """Returns up to LATE_MAX tasks that will be late, or None if no check is due or no task is late."""
        if not 0 < self.next_check_us <= now_us:
            return None
        t = self._view.tasks
        rows = np.flatnonzero((t.deadline > 0) & (t.state != col.FREE) & (t.state != col.DEAD))
        if rows.size == 0:
            self.next_check_us = 0
            return None
        known = self._view.predictor.known(self._view.fleet.class_kind.size)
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
        """Returns the time of the next check, given the latest time at which each task can start.

        That is when the next task would become late, but at most SLACK_LOOK_US from now because predictions change.
        """
        upcoming = latest[latest >= now_us]
        at = int(upcoming.min()) + 1 if upcoming.size else now_us + k.SLACK_LOOK_US
        return min(max(at, now_us + k.SLACK_PAUSE_US), now_us + k.SLACK_LOOK_US)

    def _late_graphs(self, rows: I64, ends: I64, known: NDArray[np.bool_]) -> dict[int, int]:
        """Returns the task graphs that will miss their deadline and have not been reported yet.

        The result maps the index in `rows` of a task on the graph's critical path to the graph's number.
        """
        t = self._view.tasks
        late = np.flatnonzero((ends > t.deadline[rows]) & (t.unit[rows] >= 0))
        # Tasks inherit their graph's deadline unless their own is earlier, so the latest deadline is the graph's.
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
        """Records that these predicted deadline misses were proposed to the log, so that they are not reported again."""
        self._view.tasks.flags[forecasts.rows] |= col.LATE
        self._graphs.update(forecasts.graphs)

    def _ends(self, rows: I64, now_us: int) -> I64:
        """Returns the expected finish times of tasks if the waiting ones started now, in µs of cluster time."""
        t = self._view.tasks
        klass = t.klass[rows].astype(np.int64)
        predicted = self._view.shares.median[klass] + self._view.size_adjustment_us(klass, t.size[rows])
        run = np.where(t.expected[rows] > 0, t.expected[rows], predicted)
        rest = np.maximum(t.ends[rows] - now_us, k.OVERDUE * (now_us - t.since[rows]))
        ends: I64 = now_us + np.where(t.state[rows] == col.HELD, rest, run).astype(np.int64)
        return ends


def _ms(times_us: I64) -> bytes:
    return (times_us // 1000).astype(np.uint64).tobytes()
