"""Computes upward ranks and list schedules for task graphs, and searches for better orders of small graphs.

A graph is stored in compressed sparse row form. With `children_from` i32[n+1] and `children` i32[e], the children of node i are
`children[children_from[i]:children_from[i+1]]`. `parents_from` and `parents` work the same way. Durations are whole microseconds.
All results are deterministic, because ties go to the larger out-degree and then to the lower node index.
"""

import numpy as np

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import I32, I64
from taskquorum_server.scheduling.kernels.jit import allocating, kernel
from taskquorum_server.scheduling.kernels.noise_kernels import noise


@allocating
def reversed_edges(n: int, children_from: I32, children: I32) -> tuple[I32, I32]:
    """Returns the reversed edges as (`parents_from` i32[n+1], `parents` i32[e])."""
    parents_from = np.zeros(n + 1, np.int32)
    for child in children:
        parents_from[child + 1] += 1
    for i in range(n):
        parents_from[i + 1] += parents_from[i]
    place = parents_from[:n].copy()
    parents = np.empty(children.size, np.int32)
    for node in range(n):
        for at in range(children_from[node], children_from[node + 1]):
            parents[place[children[at]]] = node
            place[children[at]] += 1
    return parents_from, parents


@allocating
def topological(n: int, children_from: I32, children: I32, parents_from: I32) -> I32:
    """Returns the nodes in topological order (Kahn, CACM 1962). The result has fewer than n nodes if the graph has a cycle."""
    open_parents = parents_from[1:] - parents_from[:-1]
    order = np.empty(n, np.int32)
    count = 0
    for node in range(n):
        if open_parents[node] == 0:
            order[count] = node
            count += 1
    at = 0
    while at < count:
        node = order[at]
        at += 1
        for i in range(children_from[node], children_from[node + 1]):
            child = children[i]
            open_parents[child] -= 1
            if open_parents[child] == 0:
                order[count] = child
                count += 1
    return order[:count]


@allocating
def ranks(order: I32, children_from: I32, children: I32, duration: I64) -> I64:
    """Returns the upward rank of each node in µs, which is the length of the critical path that starts at the node.

    The rank is the node's duration plus the largest rank of its children. This is rank_u of Topcuoglu, Hariri and Wu (TPDS 13(3),
    2002), with the transfer time into a node assumed constant and included in its duration.
    """
    rank = np.zeros(duration.size, np.int64)
    for i in range(order.size - 1, -1, -1):
        node = order[i]
        longest = 0
        for at in range(children_from[node], children_from[node + 1]):
            longest = max(longest, rank[children[at]])
        rank[node] = duration[node] + longest
    return rank


@kernel
def _before(key: I64, degree: I32, a: int, b: int) -> bool:
    if key[a] != key[b]:
        return key[a] < key[b]
    if degree[a] != degree[b]:
        return degree[a] > degree[b]
    return a < b


@kernel
def _put(heap: I32, size: int, node: int, key: I64, degree: I32) -> None:
    at = size
    while at > 0:
        up = (at - 1) // 2
        if not _before(key, degree, node, heap[up]):
            break
        heap[at] = heap[up]
        at = up
    heap[at] = node


@kernel
def _take(heap: I32, size: int, key: I64, degree: I32) -> int:
    """Removes and returns the first node of a heap with `size` nodes."""
    first = heap[0]
    last = heap[size - 1]
    at = 0
    while True:
        child = 2 * at + 1
        if child >= size - 1:
            break
        if child + 1 < size - 1 and _before(key, degree, heap[child + 1], heap[child]):
            child += 1
        if not _before(key, degree, heap[child], last):
            break
        heap[at] = heap[child]
        at = child
    heap[at] = last
    return first


@allocating
def list_schedule(
    children_from: I32, children: I32, parents_from: I32, duration: I64, key: I64, degree: I32, slots: int, start: I64
) -> int:
    """Simulates list scheduling on `slots` identical slots (Graham, 1969), always starting the ready node with the lowest `key`.

    Writes the start times to `start` (i64[n]) and returns the makespan in µs.
    """
    n = duration.size
    open_parents = parents_from[1:] - parents_from[:-1]
    ready = np.empty(n, np.int32)
    waiting = 0
    for node in range(n):
        if open_parents[node] == 0:
            _put(ready, waiting, node, key, degree)
            waiting += 1
    running = np.empty(min(slots, n), np.int32)
    busy = 0
    now = 0
    end = 0
    done = 0
    while done < n:
        while waiting > 0 and busy < slots:
            node = _take(ready, waiting, key, degree)
            waiting -= 1
            start[node] = now
            end = max(end, now + duration[node])
            running[busy] = node
            busy += 1
        now = start[running[0]] + duration[running[0]]
        for i in range(1, busy):
            now = min(now, start[running[i]] + duration[running[i]])
        i = 0
        while i < busy:
            node = running[i]
            if start[node] + duration[node] > now:
                i += 1
                continue
            busy -= 1
            running[i] = running[busy]
            done += 1
            for at in range(children_from[node], children_from[node + 1]):
                child = children[at]
                open_parents[child] -= 1
                if open_parents[child] == 0:
                    _put(ready, waiting, child, key, degree)
                    waiting += 1
    return end


@allocating
def plan(
    children_from: I32, children: I32, parents_from: I32, parents: I32, duration: I64, rank: I64, slots: int, work_max: int
) -> I64:
    """Searches for a task order that finishes a graph sooner than ordering by rank. Returns sort keys (i64[n]) for
    `list_schedule`, which are never worse than the ranks.

    It uses forward–backward improvement (Li and Willis, EJOR 56, 1992; Tormos and Lova, Annals of OR 102, 2001). That method
    alternately schedules the reversed graph and the original graph, each in the order of the previous schedule, until the total
    duration stops improving. It then restarts from ranks with more and more random noise. The search stops when it reaches the
    lower bound max(critical path, total work / slots), or after scheduling about `work_max` nodes.
    """
    n = duration.size
    degree = children_from[1:] - children_from[:-1]
    back_degree = parents_from[1:] - parents_from[:-1]
    best = -rank
    start = np.zeros(n, np.int64)
    shortest = list_schedule(children_from, children, parents_from, duration, best, degree, slots, start)
    bound = max(rank.max(), -(-duration.sum() // slots)) if n > 0 else 0
    key = best.copy()
    back = np.zeros(n, np.int64)
    work = n
    turn = 0
    while shortest > bound and work < work_max:
        if turn > 0:
            # Perturb the ranks with noise that grows with each restart, up to a quarter of the rank.
            spread = 1 + turn % k.PLAN_SPREADS
            for node in range(n):
                key[node] = -(rank[node] + rank[node] * (noise(turn, node) >> 21) * spread // (1024 * 4 * k.PLAN_SPREADS))
        length = list_schedule(children_from, children, parents_from, duration, key, degree, slots, start)
        work += n
        for _ in range(k.PLAN_PASSES):
            if length < shortest:
                shortest = length
                best = key.copy()
            back_key = -(start + duration)
            list_schedule(parents_from, parents, children_from, duration, back_key, back_degree, slots, back)
            # The node that finishes last in the reversed schedule starts first.
            forward = -(back + duration)
            again = list_schedule(children_from, children, parents_from, duration, forward, degree, slots, start)
            work += 2 * n
            if again >= length:
                if again < shortest:
                    shortest = again
                    best = forward
                break
            length = again
            key[:] = forward
        turn += 1
    return best
