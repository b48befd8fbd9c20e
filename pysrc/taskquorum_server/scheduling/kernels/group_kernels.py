"""Maintains the groups of queued tasks: a hash table from group key to row, and a pairing heap of tasks for each group.

A group is in the table, and in either `active` or `beside`, exactly as long as its heap is not empty. Heaps only contain QUEUED
and DEAD rows. Removing a task from the middle of a heap marks its row DEAD, and the row is freed when it reaches the root.
Pairing heaps (Fredman, Sedgewick, Sleator and Tarjan, 1986) push in O(1) and pop in amortised O(log n).
"""

import numpy as np

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import (
    ACTIVE_COUNT,
    BATCH,
    BESIDE_COUNT,
    BEST_EFFORT,
    CRITICAL,
    DEAD,
    DEAD_COUNT,
    FREE,
    FREE_HEAD,
    GROUPS_FREE,
    GROUPS_USED,
    I64,
    INTERACTIVE,
    LANES,
    QUEUED,
    QUEUED_COUNT,
    U64,
    Groups,
    Queue,
    Shares,
    Tasks,
)
from taskquorum_server.scheduling.kernels.jit import allocating, inlined, kernel
from taskquorum_server.scheduling.kernels.share_kernels import count_waiting

_MULTIPLIER = np.uint64(0x9E3779B97F4A7C15)
_SHIFT = np.uint64(32)
_JOB_BITS = (1 << 62) - 1


@inlined
def lane_of(priority: int) -> int:
    """Returns the service class of a priority: 9 and 10 are critical, 5 to 8 interactive, 0 to 4 batch, and
    below 0 best effort.
    """
    if priority >= 9:
        return CRITICAL
    if priority >= 5:
        return INTERACTIVE
    if priority >= 0:
        return BATCH
    return BEST_EFFORT


@inlined
def step_of(priority: int) -> int:
    """Returns how many levels a priority is above the lowest priority of its service class."""
    if priority >= 9:
        return priority - 9
    if priority >= 5:
        return priority - 5
    if priority >= 0:
        return priority
    return priority + 10


# ---- Heaps ----


@inlined
def before(t: Tasks, a: int, b: int) -> bool:
    """Returns whether task row `a` is served before row `b` of the same group."""
    if t.first[a] != t.first[b]:
        return t.first[a] < t.first[b]
    if t.second[a] != t.second[b]:
        return t.second[a] < t.second[b]
    if t.hi[a] != t.hi[b]:
        return t.hi[a] < t.hi[b]
    return t.lo[a] < t.lo[b]


@inlined
def _meld(t: Tasks, a: int, b: int) -> int:
    if before(t, b, a):
        a, b = b, a
    t.sibling[b] = t.child[a]
    t.child[a] = b
    return a


@inlined
def push(t: Tasks, q: Queue, g: Groups, row: int) -> None:
    """Adds a task to its group's heap, creating the group if needed. The caller is responsible for calling `count_queued`."""
    group = _group_row(t, q, g, row)
    t.group[row] = group
    t.child[row] = -1
    t.sibling[row] = -1
    t.state[row] = QUEUED
    q.cell[QUEUED_COUNT] += 1
    g.root[group] = row if g.root[group] < 0 else _meld(t, g.root[group], row)


@inlined
def pop(t: Tasks, g: Groups, group: int) -> int:
    """Removes and returns the root of a group's heap. The caller must update the row's state and the counters."""
    root = g.root[group]
    paired = -1
    at = t.child[root]
    while at >= 0:
        second = t.sibling[at]
        if second >= 0:
            after = t.sibling[second]
            at = _meld(t, at, second)
        else:
            after = second
        t.sibling[at] = paired
        paired = at
        at = after
    whole = -1
    while paired >= 0:
        after = t.sibling[paired]
        t.sibling[paired] = -1
        whole = paired if whole < 0 else _meld(t, whole, paired)
        paired = after
    g.root[group] = whole
    t.child[root] = -1
    t.sibling[root] = -1
    return root


@inlined
def activate(q: Queue, g: Groups, group: int) -> None:
    """Adds a group to `active`, which makes it eligible for placement."""
    g.active_at[group] = q.cell[ACTIVE_COUNT]
    g.active[q.cell[ACTIVE_COUNT]] = group
    q.cell[ACTIVE_COUNT] += 1


@inlined
def deactivate(q: Queue, g: Groups, group: int) -> None:
    """Removes a group from `active` by moving the last active group into its position."""
    last = g.active[q.cell[ACTIVE_COUNT] - 1]
    g.active[g.active_at[group]] = last
    g.active_at[last] = g.active_at[group]
    g.active_at[group] = -1
    q.cell[ACTIVE_COUNT] -= 1


@inlined
def head(t: Tasks, q: Queue, g: Groups, group: int) -> int:
    """Returns the first live task of a group, freeing any dead rows ahead of it. Deletes the group and returns
    −1 if it is empty.
    """
    while g.root[group] >= 0 and t.state[g.root[group]] == DEAD:
        row = pop(t, g, group)
        q.cell[DEAD_COUNT] -= 1
        free_row(t, q, row)
    if g.root[group] < 0:
        deactivate(q, g, group)
        _table_remove(g, group)
        g.klass[group] = q.cell[GROUPS_FREE]
        q.cell[GROUPS_FREE] = group
        return -1
    return g.root[group]


@kernel
def reorder(t: Tasks, q: Queue, g: Groups, rows: I64, first: I64) -> None:
    """Gives the queued tasks of one graph (`rows`, i64[n]) new sort keys and rebuilds the heaps of their groups."""
    for row in rows:
        group = t.group[row]
        while g.root[group] >= 0:
            top = pop(t, g, group)
            if t.state[top] == DEAD:
                q.cell[DEAD_COUNT] -= 1
                free_row(t, q, top)
    for i in range(rows.size):
        row = rows[i]
        t.first[row] = first[i]
        t.child[row] = -1
        t.sibling[row] = -1
        root = g.root[t.group[row]]
        g.root[t.group[row]] = row if root < 0 else _meld(t, root, row)


@inlined
def free_row(t: Tasks, q: Queue, row: int) -> None:
    """Returns a task row to the free list."""
    t.state[row] = FREE
    t.sibling[row] = q.cell[FREE_HEAD]
    q.cell[FREE_HEAD] = row


# ---- Counts of waiting tasks ----


@inlined
def count_queued(t: Tasks, s: Shares, row: int) -> None:
    """Adds a task to the counts of waiting tasks of its tenant and service class."""
    partition = s.accounts.partition[t.klass[row]]
    count_waiting(s.accounts, partition, lane_of(t.priority[row]))
    count_waiting(s.accounts, partition, LANES + t.tenant[row])


@inlined
def uncount_queued(t: Tasks, s: Shares, row: int) -> None:
    """Stops counting a task as waiting."""
    s.accounts.waiting[lane_of(t.priority[row])] -= 1
    s.accounts.waiting[LANES + t.tenant[row]] -= 1


# ---- Hash table of groups ----


@inlined
def _home(table: I64, unit: int, job: int, tenant: int, klass: int, priority: int, limit: int, expected: int) -> int:
    mixed = np.uint64(klass) | (np.uint64(priority + 10) << np.uint64(32)) | (np.uint64(tenant) << np.uint64(40))
    mixed = (mixed ^ (np.uint64(unit + 1) * _MULTIPLIER) ^ np.uint64(job & _JOB_BITS)) * _MULTIPLIER
    mixed = (mixed ^ np.uint64(expected) ^ (np.uint64(limit) << np.uint64(32))) * _MULTIPLIER
    return int(np.int64(mixed >> _SHIFT) & (table.size - 1))


@inlined
def _home_of(g: Groups, group: int) -> int:
    return _home(
        g.table,
        g.unit[group],
        g.job[group],
        g.tenant[group],
        g.klass[group],
        g.priority[group],
        g.limit[group],
        g.expected[group],
    )


@inlined
def _group_row(t: Tasks, q: Queue, g: Groups, row: int) -> int:
    """Returns the group that a task belongs to, creating the group if it does not exist."""
    unit = t.unit[row]
    tenant = t.tenant[row]
    klass = t.klass[row]
    priority = t.priority[row]
    expected = t.expected[row]
    limit = t.limit[row]
    if unit >= 0:
        expected = 0  # A graph's tasks are ordered by rank, so do not split them into groups by duration.
    if t.gang[row] > 0:
        # Give each gang a queue group of its own, so that a gang that does not fit blocks no other task. The offset of −64 avoids
        # the small negative values of `expected` that encode input sizes.
        expected = -64 - t.gang[row]
    if unit < 0 and t.job[row] != 0 and q.cell[ACTIVE_COUNT] + q.cell[BESIDE_COUNT] >= k.JOB_GROUPS_MAX:
        t.job[row] = k.JOB_BUCKETS + t.job[row] % k.JOB_BUCKETS
    job = t.job[row]
    table = g.table
    at = _home(table, unit, job, tenant, klass, priority, limit, expected)
    while table[at] >= 0:
        group = table[at]
        if (
            g.klass[group] == klass
            and g.tenant[group] == tenant
            and g.unit[group] == unit
            and g.job[group] == job
            and g.priority[group] == priority
            and g.limit[group] == limit
            and g.expected[group] == expected
        ):
            return group
        at = (at + 1) & (table.size - 1)
    group = q.cell[GROUPS_FREE]
    if group >= 0:
        q.cell[GROUPS_FREE] = g.klass[group]
    else:
        group = q.cell[GROUPS_USED]
        q.cell[GROUPS_USED] += 1
    table[at] = group
    g.unit[group] = unit
    g.job[group] = job
    g.tenant[group] = tenant
    g.klass[group] = klass
    g.priority[group] = priority
    g.limit[group] = limit
    g.expected[group] = expected
    g.root[group] = -1
    activate(q, g, group)
    return group


@inlined
def _table_remove(g: Groups, group: int) -> None:
    """Removes a group from the hash table by shifting later entries back, which avoids tombstones."""
    table = g.table
    mask = table.size - 1
    at = _home_of(g, group)
    while table[at] != group:
        at = (at + 1) & mask
    hole = at
    at = (at + 1) & mask
    while table[at] >= 0:
        if ((at - _home_of(g, table[at])) & mask) >= ((at - hole) & mask):
            table[hole] = table[at]
            hole = at
        at = (at + 1) & mask
    table[hole] = -1


@kernel
def forget_groups(q: Queue, g: Groups) -> None:
    """Deletes all groups. The caller then pushes every queued task again."""
    g.table[:] = -1
    g.root[:] = -1
    g.active_at[:] = -1
    q.cell[ACTIVE_COUNT] = 0
    q.cell[BESIDE_COUNT] = 0
    q.cell[GROUPS_USED] = 0
    q.cell[GROUPS_FREE] = -1


@kernel
def stepped(expected: I64, steps: int) -> None:
    """Rounds expected durations (µs) down in place, to `steps` steps per doubling, so that similar tasks share a group."""
    for i in range(expected.size):
        if expected[i] > 0:
            octave = np.floor(np.log2(expected[i]) * steps) / steps
            expected[i] = max(1, int(2.0**octave))


@allocating
def shuffled(ids: U64) -> I64:
    """Returns a pseudo-random sort key (i64[n]) for each task id (u64[n, 2]), for the BY_CHANCE baseline."""
    found = np.empty(ids.shape[0], np.int64)
    for i in range(ids.shape[0]):
        mixed = (ids[i, 0] ^ (ids[i, 1] * _MULTIPLIER)) * _MULTIPLIER
        mixed = (mixed ^ (mixed >> _SHIFT)) * _MULTIPLIER
        found[i] = np.int64(mixed >> np.uint64(12))
    return found
