"""Keeps the accounts by which service classes and tenants (the parties) share the agents.

The party that has used the least is served next. It earns credit only while it competes, meaning that it has a task that could be
placed. After being idle or blocked, it continues from the level of the parties that did compete.
"""

import numpy as np

from taskquorum_server.scheduling.columns import LANES, Accounts
from taskquorum_server.scheduling.kernels.jit import inlined, kernel


@inlined
def rejoin(f: Accounts, partition: int, party: int, was_waiting: bool) -> None:
    """Makes a party a competitor, and removes any credit that it has gained since it last was one."""
    if f.competed[partition, party] != f.turn[partition]:
        _catch_up(f, partition, party, was_waiting)
        f.competed[partition, party] = f.turn[partition]


@kernel
def _catch_up(f: Accounts, partition: int, party: int, was_waiting: bool) -> None:
    used = f.used[partition]
    competed = f.competed[partition]
    turn = f.turn[partition]
    first, end = (0, LANES) if party < LANES else (LANES, used.size)
    level = np.inf
    before = used[party]
    for other in range(first, end):
        if competed[other] == turn:
            level = min(level, used[other])
    if not before < level < np.inf:
        return
    if was_waiting:
        # Other blocked parties may be waiting for the same agent or concurrency key. They keep their distance from this party,
        # up to one task, so that they still share that agent or key by their weights.
        for other in range(first, end):
            if competed[other] != turn and f.waiting[other] > 0 and used[other] > before:
                used[other] = max(used[other], level + min(used[other] - before, f.last[partition, other]))
    used[party] = level


@inlined
def count_waiting(f: Accounts, partition: int, party: int) -> None:
    if f.waiting[party] == 0:
        rejoin(f, 0, party, False)
        rejoin(f, partition, party, False)
    f.waiting[party] += 1


@inlined
def take_turn(f: Accounts, partition: int, lane: int, tenant: int) -> None:
    """Begins a new turn, in which only this service class and tenant compete until `keep_competing` adds others."""
    for party in (lane, LANES + tenant):
        rejoin(f, partition, party, True)
        f.competed[partition, party] += 1
    f.turn[partition] += 1


@inlined
def keep_competing(f: Accounts, partition: int, lane: int, tenant: int) -> None:
    """Carries a service class and a tenant over to the new turn, if they competed in the previous one."""
    for party in (lane, LANES + tenant):
        if f.competed[partition, party] == f.turn[partition] - 1:
            f.competed[partition, party] += 1


@inlined
def add_usage(f: Accounts, partition: int, party: int, amount: float, is_new_task: bool) -> None:
    """Charges a party both in its partition and in the whole cluster."""
    f.used[0, party] += amount
    if partition > 0:
        f.used[partition, party] += amount
    if is_new_task:
        f.last[0, party] = f.last[partition, party] = amount


@inlined
def add_critical_slots(f: Accounts, partition: int, slots: int) -> None:
    f.critical[0] += slots
    if partition > 0:
        f.critical[partition] += slots
