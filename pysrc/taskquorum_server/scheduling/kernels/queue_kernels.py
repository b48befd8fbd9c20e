"""Maintains the ready queue's table from task id to row, and updates the queue as tasks change in the replicated state.

A row is in the table exactly as long as its task is waiting, pending or assigned. `rebuild` frees the rows of removed tasks when
they outnumber the rows in use.
"""

import numpy as np

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import (
    CAPACITY,
    DEAD,
    DEAD_COUNT,
    FREE,
    FREE_HEAD,
    GATHERED,
    HAS_STEPS,
    HELD,
    HELD_COUNT,
    I64,
    IN_EFFECT,
    OP_FREED,
    OP_GONE,
    OP_READY,
    OP_TAKEN,
    PENDING,
    PENDING_COUNT,
    QUEUED,
    QUEUED_COUNT,
    SLACK_AT,
    STALLED,
    STALLED_AT,
    STALLED_COUNT,
    SUSPENDED,
    U16,
    U64,
    USED,
    Agents,
    Classes,
    Deltas,
    Groups,
    Queue,
    Shares,
    Tasks,
    UnitCosts,
)
from taskquorum_server.scheduling.kernels.capacity_kernels import begin_turn, learn_mean, lease, release, set_devices
from taskquorum_server.scheduling.kernels.gang_kernels import gather, lead, part
from taskquorum_server.scheduling.kernels.group_kernels import (
    count_queued,
    forget_groups,
    free_row,
    push,
    uncount_queued,
)
from taskquorum_server.scheduling.kernels.jit import inlined, kernel

_MULTIPLIER = np.uint64(0x9E3779B97F4A7C15)
_SHIFT = np.uint64(32)


# ---- Hash table of tasks ----


@inlined
def _home(table: I64, hi: np.uint64, lo: np.uint64) -> int:
    mixed = (lo ^ (hi * _MULTIPLIER)) * _MULTIPLIER
    return int(np.int64(mixed >> _SHIFT) & (table.size - 1))


@inlined
def find(t: Tasks, table: I64, hi: np.uint64, lo: np.uint64) -> int:
    """Returns the row of a task id, or −1 if the task is unknown."""
    at = _home(table, hi, lo)
    while table[at] >= 0:
        row = table[at]
        if t.lo[row] == lo and t.hi[row] == hi:
            return row
        at = (at + 1) & (table.size - 1)
    return -1


@inlined
def table_insert(t: Tasks, table: I64, row: int) -> None:
    at = _home(table, t.hi[row], t.lo[row])
    while table[at] >= 0:
        at = (at + 1) & (table.size - 1)
    table[at] = row


@inlined
def table_remove(t: Tasks, table: I64, row: int) -> None:
    """Removes a row from the hash table by shifting later entries back, which avoids tombstones."""
    mask = table.size - 1
    at = _home(table, t.hi[row], t.lo[row])
    while table[at] != row:
        at = (at + 1) & mask
    hole = at
    at = (at + 1) & mask
    while table[at] >= 0:
        home = _home(table, t.hi[table[at]], t.lo[table[at]])
        if ((at - home) & mask) >= ((at - hole) & mask):
            table[hole] = table[at]
            hole = at
        at = (at + 1) & mask
    table[hole] = -1


# ---- Rows ----


@inlined
def new_row(t: Tasks, q: Queue) -> int:
    row = q.cell[FREE_HEAD]
    if row >= 0:
        q.cell[FREE_HEAD] = t.sibling[row]
    else:
        row = q.cell[USED]
        q.cell[USED] += 1
    t.excluded[row] = t.failed_on[row] = -1
    t.patient_until[row] = 0
    t.agent[row] = -1
    t.since[row] = 0
    return row


@kernel
def twin(t: Tasks, q: Queue, row: int) -> int:
    """Removes a QUEUED task from the middle of its heap by copying it to a new row, which it returns. The old
    row becomes DEAD.
    """
    new = new_row(t, q)
    t.hi[new] = t.hi[row]
    t.lo[new] = t.lo[row]
    t.klass[new] = t.klass[row]
    t.priority[new] = t.priority[row]
    t.tenant[new] = t.tenant[row]
    t.limit[new] = t.limit[row]
    t.gang[new] = t.gang[row]
    t.job[new] = t.job[row]
    t.flags[new] = t.flags[row]
    t.deadline[new] = t.deadline[row]
    t.path[new] = t.path[row]
    t.unit[new] = t.unit[row]
    t.first[new] = t.first[row]
    t.second[new] = t.second[row]
    t.ready[new] = t.ready[row]
    t.expected[new] = t.expected[row]
    t.epoch[new] = t.epoch[row]
    t.excluded[new] = t.excluded[row]
    t.size[new] = t.size[row]
    t.failed_on[new] = t.failed_on[row]
    t.patient_until[new] = t.patient_until[row]
    table_remove(t, q.table, row)
    table_insert(t, q.table, new)
    t.state[row] = DEAD
    q.cell[QUEUED_COUNT] -= 1
    q.cell[DEAD_COUNT] += 1
    return new


@inlined
def _leave(t: Tasks, q: Queue, g: Groups, c: Classes, a: Agents, s: Shares, row: int, run_us: int) -> None:
    """Removes a task and releases its lease. The row is freed, or marked DEAD if it is still linked in a heap or the stalled
    list.
    """
    table_remove(t, q.table, row)
    if t.state[row] == PENDING or t.state[row] == HELD:
        q.cell[PENDING_COUNT if t.state[row] == PENDING else HELD_COUNT] -= 1
        release(t, q, c, a, s, row, run_us)
        free_row(t, q, row)
    else:
        uncount_queued(t, s, row)
        state = t.state[row]
        if state == QUEUED:
            q.cell[QUEUED_COUNT] -= 1
            q.cell[DEAD_COUNT] += 1
        t.state[row] = DEAD
        if t.gang[row] > 0:
            part(t, q, row)
            lead(t, q, g, t.gang[row])
        if state == GATHERED:
            free_row(t, q, row)


@inlined
def _wait(t: Tasks, q: Queue, g: Groups, s: Shares, row: int) -> None:
    """Marks a task as waiting, either in the queue or for the rest of its gang."""
    count_queued(t, s, row)
    if t.gang[row] > 0:
        gather(t, q, g, row)
    else:
        push(t, q, g, row)


@inlined
def _requeue(t: Tasks, q: Queue, g: Groups, c: Classes, a: Agents, s: Shares, row: int) -> None:
    q.cell[PENDING_COUNT] -= 1
    release(t, q, c, a, s, row, 0)
    _wait(t, q, g, s, row)


@kernel
def requeue(t: Tasks, q: Queue, g: Groups, c: Classes, a: Agents, s: Shares, rows: I64) -> None:
    """Returns PENDING tasks to the queue after their assignments failed."""
    for row in rows:
        _requeue(t, q, g, c, a, s, row)


# ---- Deltas ----


@kernel
def apply_deltas(t: Tasks, q: Queue, g: Groups, c: Classes, a: Agents, s: Shares, u: UnitCosts, d: Deltas, now_us: int) -> None:
    """Applies a batch of committed task changes (`d`) to the queue at cluster time `now_us`.

    The caller must have allocated a task row for each change, and rows for every class, agent, tenant and graph that they
    mention. Changes are never rejected, because they are already committed, and a change that is already known has no effect. A
    change that removes a task does not include the task's class, graph and position, so this function writes them to `d` for the
    caller. The class is −1 for an unknown task.
    """
    for i in range(d.op.size):
        row = find(t, q.table, d.ids[i, 0], d.ids[i, 1])
        if d.op[i] == OP_READY:
            if row >= 0:
                _leave(t, q, g, c, a, s, row, 0)
            _wait(t, q, g, s, _enter(t, q, u, d, i))
        elif d.op[i] == OP_GONE:
            # OP_GONE removes a waiting task. It is ignored for an assigned task, which is removed by OP_FREED instead.
            if row >= 0 and t.state[row] != HELD:
                d.unit[i] = t.unit[row]
                d.second[i] = t.second[row]
                _leave(t, q, g, c, a, s, row, 0)
        elif d.op[i] == OP_TAKEN:
            if row >= 0 and t.state[row] == PENDING and t.agent[row] == d.agent[i]:
                t.state[row] = HELD
                t.epoch[row] = d.epoch[i]
                q.cell[PENDING_COUNT] -= 1
                q.cell[HELD_COUNT] += 1
            else:
                if row >= 0:
                    _leave(t, q, g, c, a, s, row, 0)
                row = _enter(t, q, u, d, i)
                t.state[row] = HELD
                q.cell[HELD_COUNT] += 1
                begin_turn(t, s, row)
                lease(t, c, a, s, row, int(np.int64(d.agent[i])), now_us)
            if d.devices[i] > 0:
                set_devices(t, c, a, row, d.devices[i])
        elif d.op[i] == OP_FREED:
            d.klass[i] = -1
            if row >= 0:
                d.klass[i] = t.klass[row]
                d.unit[i] = t.unit[row]
                d.second[i] = t.second[row]
                d.size[i] = t.size[row]
                d.flags[i] |= t.flags[row]
                if t.state[row] == HELD or t.state[row] == PENDING:
                    d.expected[i] = max(1, t.ends[row] - t.since[row])
                    s.accounts.freed_at[t.klass[row]] = now_us
                    d.bound[i] = t.bound[row]
                    d.since[i] = t.since[row]
                    # An attempt that ends before its start is reported arrives with a run time of 1 µs. Use the time for which
                    # it held its slot, or short tasks would count as free in fair shares and predictions.
                    if d.run_us[i] == 1:
                        d.run_us[i] = max(1, now_us - t.since[row])
            if d.run_us[i] > 0:
                learn_mean(s, int(np.int64(d.run_us[i])))
                if d.success[i]:
                    a.succeeded[d.agent[i]] += 1
                elif d.flags[i] & SUSPENDED == 0:
                    a.failed[d.agent[i]] += 1
            # Only free the capacity if the task still holds it on this agent. A task that is back in the queue has already freed
            # it.
            if row >= 0 and (t.state[row] == HELD or t.state[row] == PENDING) and t.agent[row] == d.agent[i]:
                _leave(t, q, g, c, a, s, row, int(np.int64(d.run_us[i])))


@inlined
def _enter(t: Tasks, q: Queue, u: UnitCosts, d: Deltas, i: int) -> int:
    row = new_row(t, q)
    t.hi[row] = d.ids[i, 0]
    t.lo[row] = d.ids[i, 1]
    t.klass[row] = d.klass[i]
    t.epoch[row] = d.epoch[i]
    t.priority[row] = d.priority[i]
    t.tenant[row] = d.tenant[i]
    t.limit[row] = d.limit[i]
    t.gang[row] = d.gang[i]
    t.job[row] = d.job[i]
    t.flags[row] = d.flags[i]
    t.deadline[row] = d.deadline[i]
    t.path[row] = d.path[i]
    if d.deadline[i] > 0:
        look_at = np.int64(d.ready[i]) + k.SLACK_PAUSE_US
        if q.cell[SLACK_AT] == 0 or look_at < q.cell[SLACK_AT]:
            q.cell[SLACK_AT] = look_at
    t.unit[row] = d.unit[i]
    t.first[row] = d.first[i]
    t.second[row] = d.second[i]
    t.ready[row] = d.ready[i]
    t.expected[row] = d.expected[i]
    t.size[row] = d.size[i]
    if d.unit[i] >= 0 and u.since[d.unit[i]] == 0:
        u.since[d.unit[i]] = d.ready[i]
    table_insert(t, q.table, row)
    return row


@kernel
def note_steps(t: Tasks, q: Queue, ids: U64, flags: U16) -> None:
    """Updates HAS_STEPS and IN_EFFECT for the running tasks in `ids` (u64[n, 2])."""
    for i in range(flags.size):
        row = find(t, q.table, ids[i, 0], ids[i, 1])
        if row >= 0 and t.state[row] == HELD:
            t.flags[row] ^= (t.flags[row] ^ flags[i]) & (HAS_STEPS | IN_EFFECT)


@kernel
def expire(t: Tasks, q: Queue, g: Groups, c: Classes, a: Agents, s: Shares, proposed_before_us: int) -> int:
    """Requeues the assignments proposed before `proposed_before_us` that are still unconfirmed, and returns their number."""
    count = 0
    for row in range(q.cell[USED]):
        if t.state[row] == PENDING and t.since[row] < proposed_before_us:
            _requeue(t, q, g, c, a, s, row)
            count += 1
    return count


@kernel
def unstall(t: Tasks, q: Queue, g: Groups) -> None:
    """Puts STALLED tasks, which excluded every agent that had room, back in the queue if capacity has been freed since then."""
    if q.cell[STALLED_COUNT] == 0 or q.cell[STALLED_AT] == q.cell[CAPACITY]:
        return
    for i in range(q.cell[STALLED_COUNT]):
        row = q.stalled[i]
        if t.state[row] == DEAD:
            free_row(t, q, row)
        elif t.state[row] == STALLED:
            push(t, q, g, row)
    q.cell[STALLED_COUNT] = 0
    q.cell[STALLED_AT] = q.cell[CAPACITY]


@kernel
def rebuild(t: Tasks, q: Queue, g: Groups) -> None:
    """Rebuilds the queue's hash table and heaps, and frees the rows of removed tasks. It is called after the arrays have grown or
    many tasks have been removed.
    """
    q.table[:] = -1
    forget_groups(q, g)
    q.cell[QUEUED_COUNT] = 0
    q.cell[DEAD_COUNT] = 0
    q.cell[STALLED_COUNT] = 0
    q.cell[FREE_HEAD] = -1
    for row in range(q.cell[USED]):
        state = t.state[row]
        if state in (DEAD, FREE):
            free_row(t, q, row)
        else:
            table_insert(t, q.table, row)
            if state in (QUEUED, STALLED):
                push(t, q, g, row)
