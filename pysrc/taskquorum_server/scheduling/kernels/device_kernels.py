"""Allocates resources that are divided into devices, such as GPUs, and measures the fragmentation that a placement causes.

A demand of at most one device shares the fullest device that can hold it. A larger demand takes whole free devices. The state
machine makes the binding choice by the same rule (`rust/machine/src/agents/devices.rs`). `Agents.device_leased` always equals the
total demand of the agent's tasks that list the device in `Tasks.devices`.
"""

import numpy as np

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import (
    I8,
    I64,
    Agents,
    Classes,
    Match,
)
from taskquorum_server.scheduling.kernels.jit import allocating, kernel

_SCALE = k.SCALE
_FIT_OF_GROWTH = (_SCALE / (1.0 + np.exp(np.arange(-k.GROWTH_MAX, k.GROWTH_MAX + 1) / k.GROWTH_SCALE))).astype(np.int64)
_FIT_OF_GROWTH -= _FIT_OF_GROWTH % k.FIT_QUANTUM
"""Lookup table for the fit score. It is indexed by how much device capacity a placement makes unusable, from −GROWTH_MAX to
GROWTH_MAX thousandths of a device.
"""


@kernel
def _choose(total: I64, size: I64, first: I64, leased: I64, demand: I64) -> int:
    """Implements `choose_devices` on the array rows of a single agent."""
    taken = 0
    for r in range(1, demand.size):
        if size[r] == 0 or demand[r] <= 0:
            continue
        end = first[r] + total[r] // size[r]
        if demand[r] <= size[r]:
            best = -1
            for device in range(first[r], end):
                if size[r] - leased[device] >= demand[r] and (best < 0 or leased[device] > leased[best]):
                    best = device
            if best < 0:
                return -1
            taken |= 1 << best
        else:
            missing = -(-demand[r] // size[r])
            for device in range(first[r], end):
                if missing > 0 and leased[device] == 0:
                    taken |= 1 << device
                    missing -= 1
            if missing > 0:
                return -1
    return taken


@kernel
def choose_devices(a: Agents, demand: I64, agent: int) -> int:
    """Returns the bit set of devices that a demand would use on an agent: 0 if it needs none, or −1 if it does not fit."""
    return int(_choose(a.total[agent], a.device_size[agent], a.device_from[agent], a.device_leased[agent], demand))


@kernel
def hold_devices(a: Agents, demand: I64, agent: int, devices: int, times: int) -> None:
    """Leases a demand from the given devices (`times` = 1) or releases it (−1)."""
    for r in range(1, demand.size):
        size = a.device_size[agent, r]
        if size > 0 and demand[r] > 0:
            first = a.device_from[agent, r]
            for device in range(first, first + a.total[agent, r] // size):
                if (devices >> device) & 1:
                    # Clamp at 0, because the counts were reset if the agent re-registered with different devices.
                    a.device_leased[agent, device] = max(0, a.device_leased[agent, device] + times * min(demand[r], size))


@allocating
def _growth(
    total: I64, leased: I64, size: I64, first: I64, device_leased: I64, demand: I64, devices: int,
    demands: I64, mix: I64, weight: I64, able: I8,
) -> int:  # fmt: skip
    """Returns how much of the agent's free device capacity a placement makes unusable for future tasks, in thousandths of a
    device.

    Future tasks are assumed to resemble the common task classes in `mix`. See Weng et al., Beware of Fragmentation, USENIX ATC
    2023, section 4.
    """
    growth = 0
    before = np.empty(k.DEVICES_MAX, np.int64)
    after = np.empty(k.DEVICES_MAX, np.int64)
    for r in range(1, demand.size):
        if size[r] == 0:
            continue
        count = total[r] // size[r]
        taken = 0
        for i in range(count):
            device = first[r] + i
            before[i] = size[r] - device_leased[device]
            after[i] = before[i]
            if (devices >> device) & 1:
                after[i] -= min(demand[r], size[r])
            taken += before[i] - after[i]
        for at in range(mix.size):
            wanted = demands[mix[at]]
            if wanted[r] <= 0:
                continue
            # `lost` is the change in capacity that is free but that this class cannot use. It equals the change in free capacity
            # (−`taken`) minus the change in usable capacity, which is computed below.
            lost = -taken
            if able[at]:
                least = min(wanted[r], size[r])
                needed = -(-wanted[r] // size[r])
                fits_before = True
                fits_after = True
                for other in range(wanted.size):
                    room = total[other] - leased[other]
                    fits_before = fits_before and wanted[other] <= room
                    fits_after = fits_after and wanted[other] <= room - demand[other]
                usable_before = 0
                found_before = 0
                usable_after = 0
                found_after = 0
                for i in range(count):
                    if before[i] >= least:
                        usable_before += before[i]
                        found_before += 1
                    if after[i] >= least:
                        usable_after += after[i]
                        found_after += 1
                if fits_before and found_before >= needed:
                    lost += usable_before
                if fits_after and found_after >= needed:
                    lost -= usable_after
            growth += weight[at] * (lost * 1000 // size[r])
    return growth // _SCALE


@kernel
def device_fit(a: Agents, c: Classes, m: Match, demand: I64, agent: int) -> int:
    """Returns the `fit` score term for a cluster with devices, in basis points, or −1 if the demand does not fit the agent's
    devices.

    The term is high for a placement that causes little fragmentation, with a small penalty for capacity that is left free.
    """
    total = a.total[agent]
    leased = a.leased[agent]
    size = a.device_size[agent]
    first = a.device_from[agent]
    held = a.device_leased[agent]
    devices = _choose(total, size, first, held, demand)
    if devices < 0:
        return -1
    growth = _growth(total, leased, size, first, held, demand, devices, c.demand, m.mix, m.mix_weight, m.mix_able[agent])
    left = 0
    for r in range(1, demand.size):
        if a.most[r] > 0:
            left += (total[r] - leased[r] - demand[r]) * _SCALE // a.most[r]
    fitting = _FIT_OF_GROWTH[min(max(growth, -k.GROWTH_MAX), k.GROWTH_MAX) + k.GROWTH_MAX]
    return int(max(0, fitting - left * k.LEFTOVER // _SCALE))
