"""Reads an attempt's devices from its assignment, and translates them into a value for `CUDA_VISIBLE_DEVICES`."""

from __future__ import annotations

import logging
import os
from collections.abc import Collection, Mapping
from fractions import Fraction
from typing import Any, Final

GPU_RESOURCE: Final = "gpu_milli"
CUDA_VARIABLE: Final = "CUDA_VISIBLE_DEVICES"
_DEVICE_SUFFIX: Final = "/device"

type Shares = dict[tuple[str, int], Fraction]
"""The fraction of each device that is in use, by the device's resource and number."""

log = logging.getLogger("taskquorum.agent")


def devices_of(assignment: Mapping[str, Any]) -> list[int]:
    """Returns the numbers of the attempt's GPUs, or else those of the divided resource whose name comes first."""
    by_resource = assignment.get("devices") or {}
    return list(by_resource.get(_main_resource(by_resource), ()))


def shares_of(assignment: Mapping[str, Any], offered: Mapping[str, int]) -> Shares:
    """Returns the attempt's shares on an agent with the resources `offered`. Nodes of 0.8.0 send no amounts."""
    amounts = assignment.get("resources") or {}
    shares: Shares = {}
    for resource, numbers in (assignment.get("devices") or {}).items():
        size = offered[resource + _DEVICE_SUFFIX]
        for number in numbers:
            shares[resource, number] = Fraction(min(amounts.get(resource, size), size), size)
    return shares


class CudaDevices:
    """The GPUs of one agent, under the names that CUDA has for them."""

    def __init__(self, resources: Mapping[str, int]) -> None:
        """Raises ValueError if the agent offers more devices than its own `CUDA_VISIBLE_DEVICES` lists."""
        divided = [name for name in resources if resources.get(name + _DEVICE_SUFFIX)]
        self._resource = _main_resource(divided)
        own = os.environ.get(CUDA_VARIABLE)
        self._names = None if own is None else [name.strip() for name in own.split(",") if name.strip()]
        if not divided:
            log.warning(
                "the agent offers no devices, so its tasks will see no GPU. Give it resources such as gpu_milli=2000 and "
                "gpu_milli/device=1000."
            )
            return
        count = resources[self._resource] // resources[self._resource + _DEVICE_SUFFIX]
        if self._names is not None and len(self._names) < count:
            raise ValueError(
                f"the agent offers {count} devices of {self._resource}, but its {CUDA_VARIABLE} lists {len(self._names)}: "
                f"{own!r:.200}. Offer fewer devices, or list more."
            )

    def visible_to(self, assignment: Mapping[str, Any]) -> str:
        """Returns the value of `CUDA_VISIBLE_DEVICES` for an attempt. An empty value hides all GPUs."""
        numbers = (assignment.get("devices") or {}).get(self._resource, ())
        return ",".join(str(number) if self._names is None else self._names[number] for number in numbers)


def _main_resource(names: Collection[str]) -> str:
    return GPU_RESOURCE if GPU_RESOURCE in names else min(names, default="")
