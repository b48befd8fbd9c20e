"""Describes an agent that may not exist yet, and decides which tasks it could run.

The scheduler's arrays cannot decide this, because they only track the names that a registered agent offers. The rules are those
of `rust/machine/src/agents/agent.rs` and `kernels/device_kernels.py`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final

from taskquorum.common.protocol import VERSION_LABEL

POOL_LABEL: Final = "taskquorum.pool"
"""The label that names the pool to which an agent belongs."""


@dataclass(frozen=True)
class AgentDescription:
    """The properties of an agent that decide which tasks it can run."""

    tenant: str | None
    """The only tenant that the agent works for, or None for all tenants."""
    task_types: frozenset[str]
    """The task types that the agent accepts. An empty set accepts all types."""
    capabilities: Mapping[str, int]
    """Levels in basis points."""
    labels: Mapping[str, str]
    resources: Mapping[str, int]
    """Amounts by name, including `slots`."""

    @cached_property
    def key(self) -> tuple[object, ...]:
        """A hashable value that is equal for equal descriptions."""
        return (
            self.tenant,
            self.task_types,
            *(frozenset(part.items()) for part in (self.capabilities, self.labels, self.resources)),
        )

    def at_once(
        self,
        task_type: str,
        capabilities: Iterable[tuple[str, int, int]],
        labels: Iterable[tuple[str, str]],
        resources: Iterable[tuple[str, int]],
    ) -> int:
        """Returns how many tasks with these requirements the agent could run at once, or 0 if it cannot run them.

        The requirements have the form of `feed.ClassSpec`. The tenant is not checked.
        """
        if self.task_types and task_type not in self.task_types:
            return 0
        if not all(satisfies(key, wanted, self.labels.get(key)) for key, wanted in labels):
            return 0
        if any(self.capabilities.get(name, 0) < least for name, least, _ in capabilities):
            return 0
        return min((self._room_for(name, amount) for name, amount in resources if amount > 0), default=self.resources["slots"])

    def can_run(self, tenant: str, placement: Mapping[str, Any]) -> bool:
        """Returns whether the agent could run a task of `tenant`. `placement` comes from `Native.task_placement`."""
        needs = placement["requirements"]
        capabilities = [(name, round(need["min"] * 10_000), 0) for name, need in needs["capabilities"].items()]
        at_once = self.at_once(placement["task_type"], capabilities, needs["labels"].items(), needs["resources"].items())
        return at_once > 0 and self.tenant in (None, tenant)

    def _room_for(self, resource: str, amount: int) -> int:
        total = self.resources.get(resource, 0)
        device = self.resources.get(f"{resource}/device", 0)
        if not 0 < device <= total:
            return total // amount
        # A small task shares one device, and a large task takes whole devices.
        return total // device * (device // amount) if amount <= device else total // device // -(-amount // device)


def satisfies(key: str, wanted: str, value: str | None) -> bool:
    """Returns whether an agent's label, which is None if it is missing, meets a task's requirement."""
    if key == VERSION_LABEL and wanted.startswith("!"):
        return (value or "") not in wanted[1:].split("|")
    return value == wanted or value in wanted.split("|")
