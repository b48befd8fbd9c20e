"""Decides which task is served next.

The choice has four steps. It picks the service class, and then the tenant, that has used the least of its fair share. It then
picks that tenant's group of tasks with the least predicted work, discounted by waiting time, and finally the first task of that
group.

The groups of one tenant in one service class are called a *flow*. Waiting changes their order, so they are sorted again in every
scheduling round. That costs O(groups) per round and O(log groups) per task.
"""

import numpy as np

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import (
    ACTIVE_COUNT,
    BY_AREA,
    BY_SUBMIT,
    CRITICAL,
    F64,
    I64,
    LANES,
    MEAN_COUNT,
    MEAN_RUN_US,
    Groups,
    Queue,
    Shares,
    Tasks,
    UnitCosts,
)
from taskquorum_server.scheduling.kernels.capacity_kernels import duration_of
from taskquorum_server.scheduling.kernels.group_kernels import head, lane_of, step_of
from taskquorum_server.scheduling.kernels.jit import allocating, inlined
from taskquorum_server.scheduling.kernels.limit_kernels import come_back, step_aside

_BY_STEP = k.PRIORITY_FACTOR ** -np.arange(11.0)
"""Multiplier for a task's sort key, indexed by its priority level within its service class. Higher priorities get smaller keys.
"""


@inlined
def aged(area: float, waited_us: float, mean_us: float) -> float:
    """Returns a task's sort key: its predicted work, discounted by how long it has waited. Lower keys are served first.

    Small tasks therefore go first, but a large task cannot wait forever. `area` is the predicted work (fraction of the cluster ×
    microseconds). The result is area / (1 + (waited / τ)²), where τ is AGEING_DURATIONS times the mean task duration.
    """
    if mean_us <= 0.0 or waited_us <= 0.0:
        return area
    turns = waited_us / (k.AGEING_DURATIONS * mean_us)
    return area / (1.0 + turns * turns)


@inlined
def value_of(t: Tasks, g: Groups, s: Shares, u: UnitCosts, group: int, now_us: int, order: int) -> float:
    """Returns the sort value of a group among the groups of its tenant. Lower values are served first."""
    row = g.root[group]
    if order == BY_SUBMIT:
        return float(t.ready[row])
    if order != BY_AREA:
        return float(t.first[row])
    unit = g.unit[group]
    # A task that is retried after its graph has finished is treated as a standalone task.
    if unit >= 0 and u.area[unit] > 0.0:
        area = u.area[unit]
        since = u.since[unit]
    else:
        area = s.share[g.klass[group]] * duration_of(t, s, row)
        since = t.ready[row]
    mean_us = s.mean[MEAN_RUN_US] if s.mean[MEAN_COUNT] > 0 else 0.0
    return aged(area, float(now_us - since), mean_us) * _BY_STEP[step_of(g.priority[group])]


@inlined
def put(t: Tasks, g: Groups, s: Shares, u: UnitCosts, group: int, now_us: int, order: int, values: F64, places: I64) -> None:
    """Writes a group's sort value to `values` (f64[group rows]) and its tie-breakers to `places` (i64[group rows, 3]).

    They are copied into compact arrays because the heap compares them thousands of times.
    """
    row = g.root[group]
    values[group] = value_of(t, g, s, u, group, now_us, order)
    places[group, 0], places[group, 1], places[group, 2] = t.ready[row], t.first[row], t.second[row]


@inlined
def _less(g: Groups, values: F64, places: I64, a: int, b: int) -> bool:
    """Returns whether task group `a` is served before group `b`, which has the same tenant and service class.

    If their sort values are equal, the group whose first task became ready earlier wins, unless both belong to the same graph.
    Remaining ties are broken by the sort keys of the first tasks, and then by the groups' row numbers.
    """
    if values[a] != values[b]:
        return values[a] < values[b]
    if places[a, 0] != places[b, 0] and not (g.unit[a] >= 0 and g.unit[a] == g.unit[b]):
        return places[a, 0] < places[b, 0]
    if places[a, 1] != places[b, 1]:
        return places[a, 1] < places[b, 1]
    if places[a, 2] != places[b, 2]:
        return places[a, 2] < places[b, 2]
    return a < b


@inlined
def sift_down(g: Groups, values: F64, places: I64, heaps: I64, start: int, size: int, at: int) -> None:
    """Restores the heap property below index `at` in the binary heap `heaps[start : start + size]`."""
    while True:
        first = at
        for child in (2 * at + 1, 2 * at + 2):
            if child < size and _less(g, values, places, heaps[start + child], heaps[start + first]):
                first = child
        if first == at:
            return
        heaps[start + at], heaps[start + first] = heaps[start + first], heaps[start + at]
        at = first


@allocating
def open_flows(
    t: Tasks, q: Queue, g: Groups, s: Shares, u: UnitCosts, now_us: int, order: int, values: F64, places: I64, heaps: I64,
    flows: I64,
) -> int:  # fmt: skip
    """Builds one heap of task groups for each combination of tenant and service class (a "flow"), and returns the number of
    heaps.

    Groups that are blocked by a concurrency or rate limit are left out. `values` and `places` receive the groups' sort keys, and
    `heaps` (i64[group rows]) receives the heaps. Each row of `flows` (i64[flows, 4]) receives a heap's service class, tenant,
    start and size. The orders used as benchmark baselines put all groups in one heap.
    """
    tenants = s.virtual.size
    count = np.zeros(LANES * tenants, np.int64)
    come_back(q, g, s.limits, now_us)
    i = 0
    while i < q.cell[ACTIVE_COUNT]:
        group = g.active[i]
        if head(t, q, g, group) < 0 or step_aside(q, g, s.limits, group, now_us):
            continue  # The group was removed from `active`, and another group moved to index i.
        put(t, g, s, u, group, now_us, order, values, places)
        count[_flow_of(g, group, tenants, order)] += 1
        i += 1
    found = 0
    start = 0
    place = np.empty(LANES * tenants, np.int64)
    for flow in range(count.size):
        if count[flow] > 0:
            flows[found, 0] = flow // tenants
            flows[found, 1] = flow % tenants
            flows[found, 2] = start
            flows[found, 3] = 0
            place[flow] = found
            start += count[flow]
            found += 1
    for i in range(q.cell[ACTIVE_COUNT]):
        group = g.active[i]
        at = place[_flow_of(g, group, tenants, order)]
        heaps[flows[at, 2] + flows[at, 3]] = group
        flows[at, 3] += 1
    for at in range(found):
        for i in range(flows[at, 3] // 2 - 1, -1, -1):
            sift_down(g, values, places, heaps, flows[at, 2], flows[at, 3], i)
    return found


@inlined
def _flow_of(g: Groups, group: int, tenants: int, order: int) -> int:
    if order != BY_AREA:
        return 0
    return lane_of(g.priority[group]) * tenants + g.tenant[group]


@inlined
def next_flow(s: Shares, flows: I64, count: int, slots: int) -> int:
    """Returns the row of `flows` (one tenant's tasks in one service class) to serve next, or −1 if all are empty.

    It picks the service class that has used the least of its fair share, and then the tenant that has used the least of its
    share. While other service classes are waiting, critical tasks may occupy at most the fraction CRITICAL_SLOTS of `slots`.
    """
    best = -1
    others = False
    for at in range(count):
        if flows[at, 3] > 0 and flows[at, 0] != CRITICAL:
            others = True
    capped = others and s.lane_slots[CRITICAL] >= k.CRITICAL_SLOTS * slots
    for at in range(count):
        if flows[at, 3] == 0 or (capped and flows[at, 0] == CRITICAL):
            continue
        if best < 0:
            best = at
            continue
        lane, best_lane = flows[at, 0], flows[best, 0]
        if lane != best_lane:
            if s.lane_pass[lane] < s.lane_pass[best_lane]:
                best = at
        elif s.virtual[flows[at, 1]] < s.virtual[flows[best, 1]]:
            best = at
    return best
