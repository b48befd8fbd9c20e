"""Tracks the task graphs on the leader, including the order of their tasks and their remaining work.

The feed sends each graph in full, and sends it again when it grows. Tasks are identified by their position in the graph. Each
task gets the sort keys (`first`, `second`), and the queue serves lower keys first. No Python code runs per task.
"""

import itertools
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import F64, I32, I64
from taskquorum_server.scheduling.feed import GraphUpdate
from taskquorum_server.scheduling.kernels import rank_kernels

_DEGREE_MAX = (1 << 20) - 1


def position_of(second: I64) -> I64:
    """Extracts the tasks' positions in their graphs from their `second` sort keys."""
    return second & 0xFFFFFFFF


def by_number(numbers: I64, rows: I64) -> list[tuple[int, I64]]:
    """Groups `rows` by the corresponding value in `numbers`, in ascending order of that value. Takes O(n log n)."""
    if numbers.size == 0:
        return []
    order = np.argsort(numbers, kind="stable")
    found, starts = np.unique(numbers[order], return_index=True)
    return list(zip(found.tolist(), np.split(rows[order], starts[1:]), strict=True))


@dataclass
class _Graph:
    """One task graph. Its arrays are indexed by node, in order of position."""

    position: I64
    klass: I64
    expected: I64
    """Duration given at submit time, in µs, or −1 if none was given."""
    children_from: I32
    children: I32
    parents_from: I32
    parents: I32
    order: I32
    """The nodes in topological order."""
    duration: I64
    """Predicted run time of each node, in µs."""
    length: I64
    """Predicted run time of each task plus the time to send it to an agent and back, in µs. `rank` is computed from it."""
    rank: I64
    """Length of the longest path from the start of each node to the end of the graph, in µs."""
    first: I64
    second: I64
    done: NDArray[np.bool_]
    area: float = 0.0


class TaskGraphs:
    """Holds the task graphs that the scheduler knows about, and orders their tasks. The view owns this object.

    If `plans` is false, tasks are always ordered by the longest path from the task to the end of its graph.
    """

    def __init__(self, plans: bool = True) -> None:
        self._plans = plans
        self._of_class: dict[int, set[int]] = {}
        """Maps each requirement class to the graphs whose task order depends on the predicted duration of that class."""
        self._ranked_at: F64 = np.zeros(0)
        """Predicted duration of each requirement class when the task order of the graphs that use it was last computed."""
        self._graphs: dict[int, _Graph] = {}
        self._to_rank: dict[int, None] = {}
        """Numbers of the graphs whose task order must be recomputed. The dict is used as an ordered set."""

    def __len__(self) -> int:
        return len(self._graphs)

    def replace(self, update: GraphUpdate, median: F64, transfer: F64, share: F64, slots: int) -> None:
        """Adds a graph or replaces its previous version.

        For each task class, `median` holds the predicted duration (µs), `transfer` the time to send a task to an agent and back
        (µs), and `share` the fraction of the cluster that a task needs. `slots` is the maximum number of concurrent tasks. The
        state machine allows neither cycles nor edges to unknown tasks, but both are tolerated here.
        """
        if not update.tasks:  # All of the graph's tasks have finished. If one is retried, it counts as a standalone task.
            self.remove(update.unit)
            return
        rows = np.array(update.tasks, np.int64).reshape(-1, 2)
        rows = rows[np.argsort(rows[:, 0], kind="stable")]
        expected = np.full(len(rows), -1, np.int64)
        if update.expected_us:
            by_position = dict(update.expected_us)
            expected[:] = [by_position.get(position, -1) for position in rows[:, 0].tolist()]
        edges = np.array(update.edges, np.int64).reshape(-1, 2)
        nodes = np.searchsorted(rows[:, 0], edges)
        valid = np.append(rows[:, 0], -1)[np.minimum(nodes, len(rows))] == edges
        nodes = nodes[valid.all(axis=1)]
        nodes = nodes[np.argsort(nodes[:, 0], kind="stable")]
        children_from = np.zeros(len(rows) + 1, np.int32)
        np.cumsum(np.bincount(nodes[:, 0], minlength=len(rows)), out=children_from[1:])
        children = np.ascontiguousarray(nodes[:, 1], np.int32)
        parents_from, parents = rank_kernels.reversed_edges(len(rows), children_from, children)
        degree = np.minimum(children_from[1:] - children_from[:-1], _DEGREE_MAX).astype(np.int64)
        graph = _Graph(
            position=rows[:, 0].copy(), klass=rows[:, 1].copy(), expected=expected, children_from=children_from,
            children=children, parents_from=parents_from, parents=parents,
            order=rank_kernels.topological(len(rows), children_from, children, parents_from),
            duration=expected, length=expected, rank=np.zeros(len(rows), np.int64), first=np.zeros(len(rows), np.int64),
            second=(_DEGREE_MAX - degree) << 32 | rows[:, 0], done=np.zeros(len(rows), np.bool_),
        )  # fmt: skip
        self._rank(graph, median, transfer, share, slots)
        self.remove(update.unit)
        self._graphs[update.unit] = graph
        for klass in np.unique(graph.klass[graph.expected < 0]).tolist():
            self._of_class.setdefault(klass, set()).add(update.unit)

    def _rank(self, graph: _Graph, median: F64, transfer: F64, share: F64, slots: int) -> None:
        """Computes the order in which a graph's tasks should run.

        For a small graph whose tasks all have an expected duration, a search finds a good schedule. In any other graph, the task
        with the longest path to the end of the graph comes first.
        """
        predicted = np.maximum(1, median[graph.klass]).astype(np.int64)
        graph.duration = np.where(graph.expected >= 0, graph.expected, predicted)
        graph.length = graph.duration + transfer[graph.klass].astype(np.int64)
        graph.area = float((share[graph.klass] * graph.duration)[~graph.done].sum())
        rank = rank_kernels.ranks(graph.order, graph.children_from, graph.children, graph.length)
        graph.rank = rank
        small = len(graph.order) == len(graph.done) <= k.PLAN_NODES
        if self._plans and small and slots > 0 and (graph.expected >= 0).all():
            graph.first[:] = rank_kernels.plan(
                graph.children_from, graph.children, graph.parents_from, graph.parents, graph.length, rank, slots, k.PLAN_WORK
            )
        else:
            graph.first[:] = -rank

    def keys(self, unit: int, position: I64, longer: I64) -> tuple[I64, I64]:
        """Returns the sort keys (`first`, `second`) for the given positions in a graph. Unknown positions sort last.

        `longer` is how many µs each task is predicted to exceed its class's median, now that its input size is known.
        """
        graph = self._graphs.get(unit)
        if graph is None:
            return np.zeros(position.size, np.int64), position
        node = np.minimum(np.searchsorted(graph.position, position), graph.position.size - 1)
        known = graph.position[node] == position
        first = graph.first[node] - np.where(graph.expected[node] < 0, longer, 0)
        return np.where(known, first, 0), np.where(known, graph.second[node], _DEGREE_MAX << 32 | position)

    def path(self, unit: int, position: I64) -> I64:
        """Returns the predicted duration (µs) of the longest path after each of the given tasks, or 0 where it is unknown."""
        graph = self._graphs.get(unit)
        if graph is None:
            return np.zeros(position.size, np.int64)
        node = np.minimum(np.searchsorted(graph.position, position), graph.position.size - 1)
        return np.where(graph.position[node] == position, np.maximum(graph.rank[node] - graph.length[node], 0), 0)

    def has_unknown_durations(self, unit: int, known: NDArray[np.bool_]) -> bool:
        """Returns whether a graph has an unfinished task whose duration cannot be predicted.

        That is a task that was submitted without an expected duration and whose requirement class has too few samples. `known`
        (bool[classes]) marks the classes that have enough.
        """
        graph = self._graphs.get(unit)
        if graph is None:
            return True
        left = ~graph.done & (graph.expected < 0)
        return not bool(known[graph.klass[left]].all())

    def area(self, unit: int) -> float:
        """Returns the predicted work left in a graph.

        This is the sum, over its unfinished tasks, of the fraction of the cluster that a task needs times its duration in µs.
        """
        graph = self._graphs.get(unit)
        return 0.0 if graph is None else max(graph.area, 0.0)

    def mark_done(self, unit: int, position: I64, share: F64) -> None:
        """Marks tasks of a graph as finished. Tasks that are unknown or already finished are ignored."""
        graph = self._graphs.get(unit)
        if graph is None:
            return
        node = np.searchsorted(graph.position, position)
        node = node[np.append(graph.position, -1)[node] == position]
        node = np.unique(node[~graph.done[node]])
        graph.done[node] = True
        graph.area -= float((share[graph.klass[node]] * graph.duration[node]).sum())

    def remove(self, unit: int) -> None:
        """Deletes a graph that has finished."""
        graph = self._graphs.pop(unit, None)
        if graph is None:
            return
        self._to_rank.pop(unit, None)
        for klass in np.unique(graph.klass[graph.expected < 0]).tolist():
            self._of_class[klass].discard(unit)

    def rerank(self, median: F64, transfer: F64, share: F64) -> list[int]:
        """Recomputes the ranks of graphs whose predictions have changed, and returns the numbers of those graphs.

        A prediction has changed if a class's duration, including transfer time, differs by more than the fraction RANK_MOVED from
        the one last used. At most RANKED_AT_ONCE graphs are ranked per call, and later calls handle the rest.
        """
        known = self._ranked_at.size
        length = median + transfer
        if known < length.size:
            self._ranked_at = np.append(self._ranked_at, length[known:])
        classes = np.flatnonzero(np.abs(length - self._ranked_at) > k.RANK_MOVED * self._ranked_at).tolist()
        self._ranked_at[classes] = length[classes]
        for klass in classes:
            self._to_rank.update(dict.fromkeys(sorted(self._of_class.get(klass, ()))))
        found = list(itertools.islice(self._to_rank, k.RANKED_AT_ONCE))
        for unit in found:
            del self._to_rank[unit]
            self._rank(self._graphs[unit], median, transfer, share, 0)
        return found
