"""Checks histories of transactions that append to lists and read them.

The method is that of Elle (Kingsbury and Alvaro, "Elle: Inferring Isolation Anomalies from Experimental Observations", VLDB
2020). Every element is appended only once, so a list that was read identifies the writes that produced it, in order. This gives
four kinds of edges from a transaction A to a transaction B:

- ww: B appended the element that follows an element of A.
- wr: B read a list whose last element A appended.
- rw: A read a list, and B appended the next element to it.
- rt: A finished before B started.

A cycle in this graph is one of Adya's anomalies (G0, G1c, G-single or G2). If there is no cycle, the graph gives a serial order
of the transactions that respects real time.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Literal

Outcome = Literal["ok", "fail", "unknown"]


@dataclass(frozen=True, slots=True)
class Read:
    key: str
    elements: Sequence[int]


@dataclass(frozen=True, slots=True)
class Append:
    key: str
    element: int


@dataclass(frozen=True, slots=True)
class Txn:
    """One transaction of a history. All times come from the same clock.

    The outcome `fail` means that the transaction had no effect. With `unknown` it may have had one, and its reads are ignored.
    """

    called_us: int
    returned_us: int
    outcome: Outcome
    operations: Sequence[Read | Append]


@dataclass(frozen=True, slots=True)
class Anomaly:
    kind: str
    text: str


@dataclass(slots=True)
class _Key:
    """The order and the writers of one list's elements, as inferred from the history."""

    order: Sequence[int] = ()
    """The longest version of the list that was read. Every other read must be a prefix of it."""
    writers: dict[int, int] = field(default_factory=dict)
    """Maps each element to the index of the transaction that appended it."""


def check(history: Sequence[Txn]) -> list[Anomaly]:
    """Returns all anomalies that are not cycles. If there are none, returns a short cycle for each cyclic component."""
    keys: dict[str, _Key] = {}
    found = list(_writers(history, keys))
    found += _reads(history, keys)
    return found or list(_cycles(history, keys))


def _writers(history: Sequence[Txn], keys: dict[str, _Key]) -> Iterator[Anomaly]:
    for number, txn in enumerate(history):
        for operation in txn.operations:
            key = keys.setdefault(operation.key, _Key())
            if isinstance(operation, Append):
                if operation.element in key.writers:
                    raise ValueError(f"{operation.element} is appended to {operation.key} twice: the history cannot be checked")
                key.writers[operation.element] = number
            elif txn.outcome == "ok" and len(operation.elements) > len(key.order):
                key.order = operation.elements
    for name, key in keys.items():
        if len(set(key.order)) < len(key.order):
            yield Anomaly("duplicate", f"{name} holds an element twice: {key.order}")


def _reads(history: Sequence[Txn], keys: dict[str, _Key]) -> Iterator[Anomaly]:
    """Finds reads that returned an impossible list, or a list that was never committed."""
    for number, txn in enumerate(history):
        if txn.outcome != "ok":
            continue
        own: dict[str, list[int]] = {}
        for operation in txn.operations:
            name, key = operation.key, keys[operation.key]
            if isinstance(operation, Append):
                own.setdefault(name, []).append(operation.element)
                continue
            elements, mine = operation.elements, own.get(name, [])
            if list(elements) != list(key.order[: len(elements)]):
                yield Anomaly("incompatible order", f"{name} was read as {elements} and as {key.order}")
            if list(elements[len(elements) - len(mine) :]) != mine:
                yield Anomaly("internal", f"transaction {number} appended {mine} to {name} and then read {elements}")
            for element in elements:
                writer = key.writers.get(element)
                if writer is None:
                    yield Anomaly("garbage", f"{name} contains {element}, which no transaction appended")
                elif history[writer].outcome == "fail":
                    yield Anomaly(
                        "G1a",
                        f"transaction {number} read {element} in {name}, although transaction {writer}, which appended "
                        "it, failed",
                    )
            others = elements[: len(elements) - len(mine)]
            if any(key.writers.get(element) == number for element in others):
                yield Anomaly(
                    "internal",
                    f"transaction {number} read {elements} in {name}, including an element that it appended only later",
                )
            if others and (writer := key.writers.get(others[-1])) is not None and writer != number:
                last = _appended(history[writer], name)[-1]
                if last != others[-1]:
                    yield Anomaly(
                        "G1b", f"transaction {number} read {name} with only some of the appends of transaction {writer}"
                    )


def _appended(txn: Txn, name: str) -> list[int]:
    return [operation.element for operation in txn.operations if isinstance(operation, Append) and operation.key == name]


def lost(history: Sequence[Txn], final: Mapping[str, Sequence[int]]) -> list[Anomaly]:
    """Returns the acknowledged appends that are missing from the final lists."""
    there = {name: set(elements) for name, elements in final.items()}
    return [
        Anomaly("lost", f"transaction {number} appended {operation.element} to {operation.key}, but the final list lacks it")
        for number, txn in enumerate(history)
        if txn.outcome == "ok"
        for operation in txn.operations
        if isinstance(operation, Append) and operation.key in there and operation.element not in there[operation.key]
    ]


Graph = list[dict[int, str]]


def _graph(history: Sequence[Txn], keys: dict[str, _Key]) -> Graph:
    """Builds the dependency graph. Its nodes are the transactions, followed by the times at which they finished."""
    edges: Graph = [{} for _ in history]

    def edge(from_: int | None, to: int | None, kind: str) -> None:
        if from_ is not None and to is not None and from_ != to:
            edges[from_].setdefault(to, kind)

    for key in keys.values():
        writers = [key.writers.get(element) for element in key.order]
        for before, after in pairwise(writers):
            edge(before, after, "ww")
    for number, txn in enumerate(history):
        if txn.outcome != "ok":
            continue
        for operation in txn.operations:
            if isinstance(operation, Read):
                key, length = keys[operation.key], len(operation.elements)
                if length:
                    edge(key.writers.get(operation.elements[-1]), number, "wr")
                if length < len(key.order):
                    edge(number, key.writers.get(key.order[length]), "rw")
    _real_time(history, edges)
    return edges


def _real_time(history: Sequence[Txn], edges: Graph) -> None:
    """Adds the real-time edges.

    The finish times form a chain of extra nodes. Each transaction gets an edge from the last finish time before its start.
    """
    ends = sorted((txn.returned_us, number) for number, txn in enumerate(history) if txn.outcome == "ok")
    begins = sorted((txn.called_us, number) for number, txn in enumerate(history) if txn.outcome != "fail")
    at = 0
    moment: int | None = None
    for called_us, number in begins:
        while at < len(ends) and ends[at][0] < called_us:
            edges.append({})
            if moment is not None:
                edges[moment][len(edges) - 1] = "rt"
            moment = len(edges) - 1
            edges[ends[at][1]][moment] = "rt"
            at += 1
        if moment is not None:
            edges[moment][number] = "rt"


def _cycles(history: Sequence[Txn], keys: dict[str, _Key]) -> Iterator[Anomaly]:
    edges = _graph(history, keys)
    for tangle in _tangles(edges):
        cycle = _shortest_cycle(edges, tangle, len(history))
        kinds = [edges[a][b] for a, b in zip(cycle, cycle[1:] + cycle[:1], strict=True)]
        yield Anomaly(_name(kinds), _text(history, cycle, kinds))


def _name(kinds: Iterable[str]) -> str:
    kinds = list(kinds)
    anti = kinds.count("rw")
    name = "G2" if anti > 1 else "G-single" if anti else "G1c" if "wr" in kinds else "G0"
    return name + ("-realtime" if "rt" in kinds else "")


def _text(history: Sequence[Txn], cycle: list[int], kinds: list[str]) -> str:
    steps = [
        f"{node} {history[node].operations} --{kind}-->" for node, kind in zip(cycle, kinds, strict=True) if node < len(history)
    ]
    return " ".join(steps) + f" {cycle[0]}"


def _tangles(edges: Graph) -> Iterator[list[int]]:
    """Yields the strongly connected components that have more than one node.

    See Tarjan, "Depth-First Search and Linear Graph Algorithms", 1972.
    """
    index = [-1] * len(edges)
    low = [0] * len(edges)
    on_stack = bytearray(len(edges))
    stack: list[int] = []
    count = 0
    for root in range(len(edges)):
        if index[root] >= 0:
            continue
        work = [(root, iter(edges[root]))]
        index[root] = low[root] = count
        count += 1
        stack.append(root)
        on_stack[root] = 1
        while work:
            node, after = work[-1]
            for following in after:
                if index[following] < 0:
                    index[following] = low[following] = count
                    count += 1
                    stack.append(following)
                    on_stack[following] = 1
                    work.append((following, iter(edges[following])))
                    break
                if on_stack[following]:
                    low[node] = min(low[node], index[following])
            else:
                work.pop()
                if work:
                    low[work[-1][0]] = min(low[work[-1][0]], low[node])
                if low[node] == index[node]:
                    at = stack.index(node) if len(stack) < 64 else len(stack) - 1 - stack[::-1].index(node)
                    tangle = stack[at:]
                    del stack[at:]
                    for member in tangle:
                        on_stack[member] = 0
                    if len(tangle) > 1:
                        yield tangle


def _shortest_cycle(edges: Graph, tangle: list[int], transactions: int) -> list[int]:
    """Finds a cycle that is short enough to read, by breadth-first search from the component's first 32 transactions."""
    inside = set(tangle)
    best: list[int] = []
    for start in sorted(node for node in tangle if node < transactions)[:32]:
        came: dict[int, int] = {start: start}
        queue = deque([start])
        while queue:
            node = queue.popleft()
            if start in edges[node]:
                path = [node]
                while path[-1] != start:
                    path.append(came[path[-1]])
                if not best or len(path) < len(best):
                    best = path[::-1]
                break
            for following in edges[node]:
                if following in inside and following not in came:
                    came[following] = node
                    queue.append(following)
    return best
