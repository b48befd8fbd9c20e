"""Lets another group of the same tenant and priority take the turn of the group that is first in line.

* Jobs take turns. The job with the fewest running tasks goes first, so a small job does not wait behind a big one. Graphs do not
  take turns with each other, because their remaining work is known and the smaller one goes first anyway.
* Scarce work goes first. A task that fewer slots can run takes the turn, so that a scarce agent does what only it can do.

Neither rule passes over a gang, or moves one ahead. A group gives way only while tasks of its class run, so it cannot starve.
"""

import numpy as np

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import (
    ACTIVE_COUNT,
    CAPACITY,
    I64,
    Agents,
    Classes,
    Groups,
    Queue,
    Shares,
    Slice,
    Tasks,
)
from taskquorum_server.scheduling.kernels.capacity_kernels import duration_of
from taskquorum_server.scheduling.kernels.jit import allocating, inlined, kernel
from taskquorum_server.scheduling.kernels.order_kernels import is_before
from taskquorum_server.scheduling.kernels.reserve_kernels import needs_reservation

_KEY_BITS = (1 << 62) - 1
_EMPTY = -1


@kernel
def find_differences(q: Queue, g: Groups, s: Shares) -> tuple[bool, bool]:
    """Returns whether the queued groups differ in their jobs, and whether they differ in their eligible slots."""
    has_jobs = has_scarce = False
    for i in range(1, q.cell[ACTIVE_COUNT]):
        has_jobs = has_jobs or g.job[g.active[i]] != g.job[g.active[0]]
        has_scarce = has_scarce or s.accounts.reach[g.klass[g.active[i]]] != s.accounts.reach[g.klass[g.active[0]]]
    return has_jobs, has_scarce


@allocating
def count_running(t: Tasks, q: Queue, g: Groups, a: Agents, s: Shares, out: Slice, agents: int, now_us: int) -> None:
    """Counts the running tasks of each job that has queued ones, by tenant and partition.

    Tasks that have run far longer than predicted do not count, or one of them would hold up its job for as long as it runs.
    """
    size = 4
    while size < 2 * q.cell[ACTIVE_COUNT]:
        size *= 2
    _count(t, g, a, s, out, q.cell[ACTIVE_COUNT], agents, now_us, np.full(size, _EMPTY, np.int64), np.empty(size, np.int64))


@kernel
def _count(
    t: Tasks, g: Groups, a: Agents, s: Shares, out: Slice, groups: int, agents: int, now_us: int, keys: I64, index: I64
) -> None:
    """`keys` and `index` are an empty hash table from a job's key to its index in `job_running`."""
    for i in range(groups):
        group = g.active[i]
        key = _key_of(s, g.job[group], g.tenant[group], g.klass[group])
        at = _position(keys, key)
        if keys[at] == _EMPTY:
            keys[at] = key
            index[at] = i
            out.job_running[i] = 0
        out.job_at[group] = index[at]
    for agent in range(agents):
        row = a.tasks[agent]
        while row >= 0:
            at = _position(keys, _key_of(s, t.job[row], t.tenant[row], t.klass[row]))
            if keys[at] != _EMPTY and now_us - t.since[row] < k.TURN_DURATIONS * max(
                duration_of(t, s, row), float(k.DURATION_US)
            ):
                out.job_running[index[at]] += 1
            row = t.after[row]


@inlined
def _key_of(s: Shares, job: int, tenant: int, klass: int) -> int:
    return int((job ^ (tenant << 16) ^ (s.accounts.partition[klass] << 8)) & _KEY_BITS)


@inlined
def _position(keys: I64, key: int) -> int:
    """Returns where a key is, or would be, in an open-addressing hash table."""
    at = (key ^ (key >> 8) ^ (key >> 16) ^ (key >> 40)) & (keys.size - 1)
    while keys[at] != _EMPTY and keys[at] != key:
        at = (at + 1) & (keys.size - 1)
    return at


@inlined
def count_start(out: Slice, group: int) -> None:
    out.job_running[out.job_at[group]] += 1


@kernel
def take_turns(
    t: Tasks, q: Queue, g: Groups, c: Classes, s: Shares, out: Slice, flow: int, has_jobs: bool, has_scarce: bool, now_us: int
) -> int:
    """Moves the group whose turn it is to the top of a flow's heap. Returns the number of groups that it has examined.

    The caller must sift that group down, or remove it, before it reads the heap again.
    """
    start = out.flows[flow, 2]
    heap = out.heaps[start : start + out.flows[flow, 3]]
    if t.gang[g.root[heap[0]]] > 0 or not _may_start(q, c, g.klass[heap[0]]):
        return 0
    examined = 0
    at = 0
    if has_jobs and out.job_running[out.job_at[heap[0]]] > 0 and _can_give_way(t, g, s, heap[0], now_us):
        at = _of_idlest_job(t, q, g, c, out, heap)
        examined += heap.size
    if has_scarce and _can_give_way(t, g, s, heap[at], now_us):
        at = _of_scarcest_work(t, q, g, s, out, heap, at, has_jobs)
        examined += heap.size
    while at > 0:
        above = (at - 1) // 2
        heap[at], heap[above] = heap[above], heap[at]
        at = above
    return examined


@inlined
def _may_start(q: Queue, c: Classes, klass: int) -> bool:
    """Returns whether a turn is of any use to a class: it may fit somewhere, or could reserve an agent."""
    return q.blocked[klass] != q.cell[CAPACITY] or needs_reservation(c.demand[klass])


@inlined
def _is_rival(t: Tasks, g: Groups, group: int, other: int) -> bool:
    return bool(g.priority[other] == g.priority[group] and t.gang[g.root[other]] == 0)


@inlined
def _are_graphs(g: Groups, group: int, other: int) -> bool:
    return bool(g.unit[group] >= 0 and g.unit[other] >= 0)


@inlined
def _of_idlest_job(t: Tasks, q: Queue, g: Groups, c: Classes, out: Slice, heap: I64) -> int:
    """Returns the position in `heap` of the first group of the job with the fewest running tasks."""
    first = heap[0]
    best = 0
    fewest = out.job_running[out.job_at[first]]
    for at in range(1, heap.size):
        group = heap[at]
        running = out.job_running[out.job_at[group]]
        is_better = running < fewest or (running == fewest and is_before(g, out.values, out.places, group, heap[best]))
        if is_better and _is_rival(t, g, first, group) and not _are_graphs(g, first, group) and _may_start(q, c, g.klass[group]):
            best = at
            fewest = running
    return best


@inlined
def _can_give_way(t: Tasks, g: Groups, s: Shares, group: int, now_us: int) -> bool:
    """Returns whether other work may pass a group without starving it, because its class runs or has just run."""
    klass = g.klass[group]
    idle_us = now_us - max(t.ready[g.root[group]], s.accounts.freed_at[klass])
    return bool(s.times.running[klass] > 0 or idle_us < s.median[klass])


@inlined
def _of_scarcest_work(t: Tasks, q: Queue, g: Groups, s: Shares, out: Slice, heap: I64, chosen: int, has_jobs: bool) -> int:
    """Returns the position in `heap` of the group that the fewest slots can run, or `chosen` if none is scarcer than that."""
    first = heap[chosen]
    reach = s.accounts.reach
    best = chosen
    fewest = reach[g.klass[first]]
    for at in range(heap.size):
        group = heap[at]
        slots = reach[g.klass[group]]
        if slots == 0 or slots > fewest or q.blocked[g.klass[group]] == q.cell[CAPACITY]:
            continue
        if slots == fewest and (best == chosen or not is_before(g, out.values, out.places, group, heap[best])):
            continue
        is_busier = has_jobs and out.job_running[out.job_at[group]] > out.job_running[out.job_at[first]]
        shares_limit = g.limit[group] > 0 and g.limit[first] > 0
        if _is_rival(t, g, first, group) and not shares_limit and (not is_busier or _are_graphs(g, first, group)):
            best = at
            fewest = slots
    return best
