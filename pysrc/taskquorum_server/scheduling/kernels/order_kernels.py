"""Decides which task is served next.

The choice has four steps. It picks the service class, and then the tenant, that has used the least of its fair share. It then
picks that tenant's group of tasks with the least predicted work, discounted by waiting time, and finally the first task of that
group. A group of the same priority can take that turn instead (see turn_kernels.py).

Each partition makes this choice with its own accounts. The accounts of the whole cluster then pick one of the partitions, which
matters only if their tasks share a concurrency or rate limit.

The groups of one tenant in one service class and partition are called a *flow*. Waiting changes their order, so they are sorted
again in every scheduling round. That costs O(groups) per round and O(log groups) per task.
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
    Accounts,
    Groups,
    Queue,
    Shares,
    Slice,
    Tasks,
    UnitCosts,
)
from taskquorum_server.scheduling.kernels.capacity_kernels import begin_turn, duration_of
from taskquorum_server.scheduling.kernels.group_kernels import head, lane_of, step_of
from taskquorum_server.scheduling.kernels.jit import allocating, inlined
from taskquorum_server.scheduling.kernels.limit_kernels import come_back, step_aside
from taskquorum_server.scheduling.kernels.share_kernels import keep_competing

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
    places[group, 0] = t.ready[row]
    places[group, 1] = t.first[row]
    places[group, 2] = t.second[row]


@inlined
def is_before(g: Groups, values: F64, places: I64, a: int, b: int) -> bool:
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
            if child < size and is_before(g, values, places, heaps[start + child], heaps[start + first]):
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
    """Builds one heap of task groups for each flow, and returns the number of heaps.

    Groups that are blocked by a concurrency or rate limit are left out. `values` and `places` receive the groups' sort keys, and
    `heaps` (i64[group rows]) receives the heaps. Each row of `flows` (i64[flows, 5]) receives a heap's service class, tenant,
    start, size and partition. The orders used as benchmark baselines put all groups in one heap.
    """
    tenants = s.weight.size
    count = np.zeros(s.accounts.turn.size * LANES * tenants, np.int64)
    come_back(q, g, s.limits, now_us)
    i = 0
    while i < q.cell[ACTIVE_COUNT]:
        group = g.active[i]
        if head(t, q, g, group) < 0 or step_aside(q, g, s.limits, group, now_us):
            continue  # The group was removed from `active`, and another group moved to index i.
        put(t, g, s, u, group, now_us, order, values, places)
        count[_flow_of(g, s, group, tenants, order)] += 1
        i += 1
    found = 0
    start = 0
    place = np.empty(count.size, np.int64)
    for flow in range(count.size):
        if count[flow] > 0:
            flows[found, 0] = flow // tenants % LANES
            flows[found, 1] = flow % tenants
            flows[found, 2] = start
            flows[found, 3] = 0
            flows[found, 4] = flow // tenants // LANES
            place[flow] = found
            start += count[flow]
            found += 1
    for i in range(q.cell[ACTIVE_COUNT]):
        group = g.active[i]
        at = place[_flow_of(g, s, group, tenants, order)]
        heaps[flows[at, 2] + flows[at, 3]] = group
        flows[at, 3] += 1
    for at in range(found):
        for i in range(flows[at, 3] // 2 - 1, -1, -1):
            sift_down(g, values, places, heaps, flows[at, 2], flows[at, 3], i)
    return found


@inlined
def _flow_of(g: Groups, s: Shares, group: int, tenants: int, order: int) -> int:
    if order != BY_AREA:
        return 0
    return (s.accounts.partition[g.klass[group]] * LANES + lane_of(g.priority[group])) * tenants + g.tenant[group]


@inlined
def next_flow(g: Groups, f: Accounts, out: Slice, count: int) -> int:
    """Returns the row of `out.flows` to serve next, or −1 if the first `count` are all empty."""
    flows = out.flows
    best = -1
    first = 0
    while first < count:
        end = first + 1
        while end < count and flows[end, 4] == flows[first, 4]:
            end += 1
        at = _next_in_partition(f, flows, first, end)
        first = end
        if at < 0 or best < 0:
            best = max(at, best)
        elif flows[at, 0] == flows[best, 0] and flows[at, 1] == flows[best, 1]:
            if is_before(g, out.values, out.places, out.heaps[flows[at, 2]], out.heaps[flows[best, 2]]):
                best = at
        elif _has_used_less(f.used[0], flows, at, best):
            best = at
    return best


@inlined
def _next_in_partition(f: Accounts, flows: I64, first: int, end: int) -> int:
    """Picks among the flows `first` to `end`. Critical tasks that must leave room for another tenant come last."""
    best = capped = -1
    used = f.used[flows[first, 4]]
    for at in range(first, end):
        if flows[at, 3] == 0:
            continue
        if _is_capped(f, flows, at, first, end):
            if capped < 0 or _has_used_less(used, flows, at, capped):
                capped = at
        elif best < 0 or _has_used_less(used, flows, at, best):
            best = at
    return best if best >= 0 else capped


@inlined
def _is_capped(f: Accounts, flows: I64, at: int, first: int, end: int) -> bool:
    """Returns whether a flow is critical and has its share of the slots, while another tenant waits in a lower service class."""
    partition = flows[at, 4]
    if flows[at, 0] != CRITICAL or f.critical[partition] < k.CRITICAL_SLOTS * f.slots[partition]:
        return False
    for other in range(end - 1, first - 1, -1):
        if flows[other, 4] != partition:
            continue
        if flows[other, 0] == CRITICAL:
            break  # The flows of a partition are sorted by service class.
        if flows[other, 3] > 0 and flows[other, 1] != flows[at, 1]:
            return True
    return False


@inlined
def _has_used_less(used: F64, flows: I64, at: int, other: int) -> bool:
    """Compares two flows by their service classes, or by their tenants if those are equal. Ties go to the lower index."""
    one = flows[at, 0]
    two = flows[other, 0]
    if one == two:
        one = LANES + flows[at, 1]
        two = LANES + flows[other, 1]
    return used[one] < used[two] or (used[one] == used[two] and one < two)


@inlined
def serve(t: Tasks, s: Shares, flows: I64, count: int, row: int) -> None:
    """Gives the turn to a task that is about to be placed. The flows that are still open have competed for it."""
    f = s.accounts
    begin_turn(t, s, row)
    for at in range(count):
        if flows[at, 3] > 0 and (lane_of(t.priority[row]) == CRITICAL or not _is_capped(f, flows, at, 0, count)):
            keep_competing(f, 0, flows[at, 0], flows[at, 1])
            if flows[at, 4] == f.partition[t.klass[row]]:
                keep_competing(f, flows[at, 4], flows[at, 0], flows[at, 1])
