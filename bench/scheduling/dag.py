"""Represents task graphs for the benchmarks, and schedules one graph on identical agents with one slot each."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from bench.scheduling.engine import Engine, Task, agent_told, class_told
from taskquorum_server.scheduling.policy import Policy


@dataclass
class Graph:
    """A task graph whose lists are indexed by node number. Durations are in µs."""

    names: list[int | str]
    duration_us: list[int]
    parents: list[list[int]]
    klass: list[int] = field(default_factory=list)
    """Each node's requirement class. If the list is empty, all nodes have the same class."""
    told_us: list[int] = field(default_factory=list)
    """The duration estimates that the policy receives for the nodes. If the list is empty, it receives none."""
    size: list[int] = field(default_factory=list)
    """Each node's input size, which the policy receives when the node becomes ready. The list is empty if sizes are unknown."""

    def critical_path_us(self) -> int:
        """Returns the length of the longest path. Raises ValueError if the graph has a cycle."""
        ends = [-1] * len(self.names)
        for node in topological(self.parents):
            ends[node] = self.duration_us[node] + max((ends[parent] for parent in self.parents[node]), default=0)
        return max(ends, default=0)

    def bound_us(self, agents: int) -> float:
        """Returns a lower bound on the makespan: the critical path or the total work per agent, whichever is longer."""
        return max(self.critical_path_us(), sum(self.duration_us) / agents)


def topological(parents: Sequence[Sequence[int]]) -> list[int]:
    """Returns the nodes in topological order. Raises ValueError if the graph has a cycle."""
    children: list[list[int]] = [[] for _ in parents]
    missing = [len(of) for of in parents]
    for node, of in enumerate(parents):
        for parent in of:
            children[parent].append(node)
    order = [node for node, count in enumerate(missing) if count == 0]
    for node in order:
        for child in children[node]:
            missing[child] -= 1
            if missing[child] == 0:
                order.append(child)
    if len(order) < len(parents):
        raise ValueError("the graph has a cycle")
    return order


def schedule(graph: Graph, agents: int, policy: Policy, **more: Any) -> Engine:
    """Simulates one graph until all its tasks have finished."""
    klass = graph.klass or [0] * len(graph.names)
    tasks = [
        Task(
            name,
            klass[node],
            0,
            graph.duration_us[node],
            unit=1,
            position=node,
            waits_for=len(set(graph.parents[node])),
            size=graph.size[node] if graph.size else 0,
        )
        for node, name in enumerate(graph.names)
    ]
    edges = []
    for node, of in enumerate(graph.parents):
        for parent in sorted(set(of)):
            tasks[parent].children.append(node)
            edges.append((parent, node))
    told = {"unit": 1, "tasks": list(enumerate(klass)), "edges": edges, "expected_us": list(enumerate(graph.told_us))}
    classes = [class_told(number) for number in range(max(klass) + 1)]
    engine = Engine(policy, [agent_told(number) for number in range(agents)], classes, tasks, graphs=[told], **more)
    engine.run()
    return engine


def makespan_us(engine: Engine) -> int:
    """Returns the time at which the last task finished."""
    return max(task.end_us for task in engine.tasks)
