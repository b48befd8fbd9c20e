"""Tracks the capacity that tasks use on agents, and charges it to each task's tenant and service class for fair sharing.

A task uses ("leases") capacity exactly while it is PENDING or HELD, and is linked into its agent's task list during that time.
The predicted usage is charged when the task is placed, and is corrected to the actual usage when the attempt finishes.
"""

import math

import numpy as np

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import (
    CAPACITY,
    CRITICAL,
    LANES,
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
from taskquorum_server.scheduling.kernels.share_kernels import add_critical_slots, add_usage, take_turn

_LANE_WEIGHTS = np.array(k.LANE_WEIGHTS)


@inlined
def duration_of(t: Tasks, s: Shares, row: int) -> float:
    """Returns a task's predicted run time in microseconds: the submitter's estimate, or else the class median scaled by input
    size.
    """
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
    """Adds a class's demand to an agent's leased capacity (`times` = 1) or removes it (−1). Devices are tracked separately."""
    for r in range(c.demand.shape[1]):
        a.leased[agent, r] += times * c.demand[klass, r]
    a.node_leased[a.node[agent]] += times * c.demand[klass, 0]
    a.changed[agent] += 1


@inlined
def link(t: Tasks, a: Agents, row: int, agent: int) -> None:
    """Adds a task to an agent's linked list of tasks."""
    first = a.tasks[agent]
    t.agent[row] = agent
    t.after[row] = first
    t.previous[row] = -1
    if first >= 0:
        t.previous[first] = row
    a.tasks[agent] = row


@inlined
def unlink(t: Tasks, a: Agents, row: int) -> None:
    """Removes a task from its agent's linked list of tasks."""
    after = t.after[row]
    previous = t.previous[row]
    if previous >= 0:
        t.after[previous] = after
    else:
        a.tasks[t.agent[row]] = after
    if after >= 0:
        t.previous[after] = previous
    t.agent[row] = -1


@inlined
def set_devices(t: Tasks, c: Classes, a: Agents, row: int, devices: int) -> None:
    """Changes the devices that a task leases on its agent."""
    if devices != t.devices[row]:
        demand = c.demand[t.klass[row]]
        hold_devices(a, demand, t.agent[row], t.devices[row], -1)
        hold_devices(a, demand, t.agent[row], devices, 1)
        t.devices[row] = devices
        a.changed[t.agent[row]] += 1


@inlined
def begin_turn(t: Tasks, s: Shares, row: int) -> None:
    """Records that a task's service class and tenant are being served. Call it before `lease` charges them."""
    partition = s.accounts.partition[t.klass[row]]
    lane = lane_of(t.priority[row])
    take_turn(s.accounts, 0, lane, t.tenant[row])
    if partition > 0:
        take_turn(s.accounts, partition, lane, t.tenant[row])


@inlined
def lease(t: Tasks, c: Classes, a: Agents, s: Shares, row: int, agent: int, now_us: int) -> None:
    """Takes the capacity that a task needs from an agent, and charges the predicted usage to the task's tenant and service class.

    The usage is the task's duration multiplied by the largest fraction of any cluster resource that it needs. This applies
    dominant resource fairness (Ghodsi et al., NSDI 2011) over time.
    """
    klass = t.klass[row]
    book(c, a, klass, agent, 1)
    link(t, a, row, agent)
    if a.device_leased.shape[1] > 0:
        # This predicts the state machine's choice, which replaces it once the assignment is committed.
        set_devices(t, c, a, row, max(0, choose_devices(a, c.demand[klass], agent)))
    duration = duration_of(t, s, row)
    t.since[row] = now_us
    t.ends[row] = now_us + int(duration)
    t.bound[row] = int(min(duration * s.times.width[klass], max(duration, s.times.most[klass])))
    s.times.running[klass] += 1
    s.times.started[klass] += now_us
    if lane_of(t.priority[row]) == CRITICAL:
        add_critical_slots(s.accounts, s.accounts.partition[klass], c.demand[klass, 0])
    t.charge[row] = 0.0
    if t.limit[row] > 0:
        s.limits.running[s.limits.key[t.limit[row]]] += 1
    charge(t, s, row, s.share[klass] * duration)


@inlined
def charge(t: Tasks, s: Shares, row: int, used: float) -> None:
    """Sets the usage charged for a task to `used` (fraction of the cluster × microseconds), and adds the change to the totals of
    its tenant and service class.
    """
    more = used - t.charge[row]
    lane = lane_of(t.priority[row])
    partition = s.accounts.partition[t.klass[row]]
    is_new = t.charge[row] == 0.0
    add_usage(s.accounts, partition, LANES + t.tenant[row], more / s.weight[t.tenant[row]], is_new)
    add_usage(s.accounts, partition, lane, more / _LANE_WEIGHTS[lane], is_new)
    t.charge[row] = used


@inlined
def release(t: Tasks, q: Queue, c: Classes, a: Agents, s: Shares, row: int, run_us: int) -> None:
    """Frees the capacity that a task used, and corrects the usage charged for it to the actual run time `run_us` (0 if it never
    ran). Task classes that were skipped for lack of room are then tried again.
    """
    klass = t.klass[row]
    agent = t.agent[row]
    book(c, a, klass, agent, -1)
    set_devices(t, c, a, row, 0)
    unlink(t, a, row)
    charge(t, s, row, s.share[klass] * run_us)
    s.times.running[klass] -= 1
    s.times.started[klass] -= t.since[row]
    if lane_of(t.priority[row]) == CRITICAL:
        add_critical_slots(s.accounts, s.accounts.partition[klass], -c.demand[klass, 0])
    if t.limit[row] > 0:
        s.limits.running[s.limits.key[t.limit[row]]] -= 1
        q.cell[LIMIT_OPENED] = 1
    q.cell[CAPACITY] += 1


@inlined
def learn_mean(s: Shares, run_us: int) -> None:
    """Updates the mean duration with a finished attempt. The latest MEAN_SAMPLES attempts carry most of the weight."""
    if s.mean[MEAN_COUNT] < k.MEAN_SAMPLES:
        s.mean[MEAN_COUNT] += 1
    s.mean[MEAN_RUN_US] += (run_us - s.mean[MEAN_RUN_US]) / s.mean[MEAN_COUNT]
