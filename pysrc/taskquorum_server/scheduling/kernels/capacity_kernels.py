"""What an agent has left: a task's lease on it, and the charge of that lease to the task's tenant and lane.

What always holds: the capacity of PENDING and HELD rows, and of no others, counts as leased, and exactly these rows are
linked at their agent. A charge is what was predicted; the end settles it by what was used.
"""

import math

import numpy as np

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import (
    CAPACITY,
    LIMIT_OPENED,
    MEAN_COUNT,
    MEAN_RUN_US,
    Agents,
    Classes,
    Queue,
    Shares,
    Tasks,
)
from taskquorum_server.scheduling.kernels.device_kernels import choose_devices, hold_devices
from taskquorum_server.scheduling.kernels.group_kernels import lane_of
from taskquorum_server.scheduling.kernels.jit import inlined

_LANE_WEIGHTS = np.array(k.LANE_WEIGHTS)


@inlined
def duration_of(t: Tasks, s: Shares, row: int) -> float:
    """How long a task is predicted to run, in microseconds: what was said of it, else the p50 of its class for its size."""
    if t.expected[row] > 0:
        return float(t.expected[row])
    klass = t.klass[row]
    slope = s.times.slope[klass]
    if slope == 0.0 or t.size[row] == 0.0 or s.times.size[klass] == 0.0:
        return s.median[klass]
    by_size = slope * (t.size[row] - s.times.size[klass])
    return s.median[klass] * math.exp(min(k.SIZE_REACH, max(-k.SIZE_REACH, by_size)))


@inlined
def book(c: Classes, a: Agents, klass: int, agent: int, times: int) -> None:
    """Counts the demand of a class against an agent (`times` 1) or takes it back (−1); devices have a book of their own."""
    for r in range(c.demand.shape[1]):
        a.leased[agent, r] += times * c.demand[klass, r]
    a.node_leased[a.node[agent]] += times * c.demand[klass, 0]
    a.changed[agent] += 1


@inlined
def link(t: Tasks, a: Agents, row: int, agent: int) -> None:
    """Adds a task to those that lease from an agent."""
    first = a.tasks[agent]
    t.agent[row] = agent
    t.after[row] = first
    t.previous[row] = -1
    if first >= 0:
        t.previous[first] = row
    a.tasks[agent] = row


@inlined
def unlink(t: Tasks, a: Agents, row: int) -> None:
    """Takes a task from those that lease from its agent."""
    after, previous = t.after[row], t.previous[row]
    if previous >= 0:
        t.after[previous] = after
    else:
        a.tasks[t.agent[row]] = after
    if after >= 0:
        t.previous[after] = previous
    t.agent[row] = -1


@inlined
def lease(t: Tasks, c: Classes, a: Agents, s: Shares, row: int, agent: int, now_us: int) -> None:
    """Counts the demand of a task against an agent from `now_us`, and charges its tenant and lane what it is predicted to
    use: dominant share times duration (the stride form of dominant resource fairness; Ghodsi et al., NSDI 2011)."""
    klass = t.klass[row]
    book(c, a, klass, agent, 1)
    if a.device_leased.shape[1] > 0:
        # What the log placed on another view may not fit into the devices as they are booked here: the total still counts.
        t.devices[row] = max(0, choose_devices(a, c.demand[klass], agent))
        hold_devices(a, c.demand[klass], agent, t.devices[row], 1)
    link(t, a, row, agent)
    duration = duration_of(t, s, row)
    t.since[row] = now_us
    t.ends[row] = now_us + int(duration)
    t.bound[row] = int(min(duration * s.times.width[klass], max(duration, s.times.most[klass])))
    s.times.running[klass] += 1
    s.times.started[klass] += now_us
    lane = lane_of(t.priority[row])
    s.leased[t.tenant[row]] += 1
    s.lane_slots[lane] += c.demand[klass, 0]
    t.charge[row] = 0.0
    if t.limit[row] > 0:
        s.limits.running[s.limits.key[t.limit[row]]] += 1
    charge(t, s, row, s.share[klass] * duration)


@inlined
def charge(t: Tasks, s: Shares, row: int, used: float) -> None:
    """Sets what a task is charged, in share-microseconds."""
    more = used - t.charge[row]
    lane = lane_of(t.priority[row])
    s.virtual[t.tenant[row]] += more / s.weight[t.tenant[row]]
    s.lane_pass[lane] += more / _LANE_WEIGHTS[lane]
    t.charge[row] = used


@inlined
def release(t: Tasks, q: Queue, c: Classes, a: Agents, s: Shares, row: int, run_us: int) -> None:
    """Gives back what `lease` took and settles the charge at `run_us` microseconds of use (0: it never ran); blocked classes
    are tried again."""
    klass = t.klass[row]
    agent = t.agent[row]
    book(c, a, klass, agent, -1)
    if t.devices[row] > 0:
        hold_devices(a, c.demand[klass], agent, t.devices[row], -1)
        t.devices[row] = 0
    unlink(t, a, row)
    charge(t, s, row, s.share[klass] * run_us)
    s.times.running[klass] -= 1
    s.times.started[klass] -= t.since[row]
    s.leased[t.tenant[row]] -= 1
    s.lane_slots[lane_of(t.priority[row])] -= c.demand[klass, 0]
    if t.limit[row] > 0:
        s.limits.running[s.limits.key[t.limit[row]]] -= 1
        q.cell[LIMIT_OPENED] = 1
    q.cell[CAPACITY] += 1


@inlined
def learn_mean(s: Shares, run_us: int) -> None:
    """Moves the mean duration by one that ended; the newest MEAN_SAMPLES weigh most."""
    if s.mean[MEAN_COUNT] < k.MEAN_SAMPLES:
        s.mean[MEAN_COUNT] += 1
    s.mean[MEAN_RUN_US] += (run_us - s.mean[MEAN_RUN_US]) / s.mean[MEAN_COUNT]
