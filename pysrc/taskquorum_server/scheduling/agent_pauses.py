"""Decides which pauses of failing agents are in force.

The kernels apply a pause to a whole task type, and tenants share their task classes. A pause for some tenants is therefore lifted
while another tenant has a waiting task that the agent can run.
"""

from collections import defaultdict

import numpy as np

from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling.fleet import Fleet
from taskquorum_server.scheduling.kernels.match_kernels import match_mix
from taskquorum_server.scheduling.reliability import ALL_TENANTS, Standing

_Waiting = dict[int, dict[int, set[int]]]
"""The tenants that have waiting tasks, by task type and then by class."""


class AgentPauses:
    """Builds `Match.records` from the agents' standings and the waiting tasks."""

    def __init__(self) -> None:
        self._records: col.I64 = np.zeros((0, 4), np.int64)
        self._for_some_tenants: dict[int, Standing] = {}
        """The standings whose pause depends on the waiting tasks, by their row in `_records`."""
        self._able: dict[int, set[int]] = {}
        """For each class, the agents in `_for_some_tenants` that can run it. It is valid for one value of `Agents.version`."""
        self._able_version = -1

    @property
    def depend_on_queue(self) -> bool:
        return bool(self._for_some_tenants)

    def update(self, standings: list[Standing]) -> None:
        rows = [(one.task_type, one.agent, one.success_bp, bool(one.paused_for)) for one in standings]
        self._records = np.array(rows, np.int64).reshape(-1, 4)
        self._for_some_tenants = {
            row: one for row, one in enumerate(standings) if one.paused_for and ALL_TENANTS not in one.paused_for
        }
        self._able.clear()

    def records(self, fleet: Fleet, tasks: col.Tasks, queue: col.Queue, groups: col.Groups) -> col.I64:
        """Returns the content for `Match.records`."""
        if not self.depend_on_queue:
            return self._records
        records = self._records.copy()
        waiting = _waiting_tenants(fleet, tasks, queue, groups)
        for row, standing in self._for_some_tenants.items():
            of_others = (klass for klass, tenants in waiting[standing.task_type].items() if tenants - standing.paused_for)
            records[row, 3] = not any(standing.agent in self._able_agents(fleet, klass) for klass in of_others)
        return records

    def _able_agents(self, fleet: Fleet, klass: int) -> set[int]:
        if self._able_version != fleet.agents.version[0]:
            self._able_version = int(fleet.agents.version[0])
            self._able.clear()
        if klass not in self._able:
            able = np.zeros((fleet.agents.epoch.size, 1), np.uint8)
            match_mix(fleet.classes, fleet.agents, fleet.agent_count, np.array([klass], np.int64), able)
            self._able[klass] = {one.agent for one in self._for_some_tenants.values() if able[one.agent, 0]}
        return self._able[klass]


def _waiting_tenants(fleet: Fleet, tasks: col.Tasks, queue: col.Queue, groups: col.Groups) -> _Waiting:
    """Leaves out the groups that a concurrency or rate limit holds back, because they do not wait for an agent."""
    active = groups.active[: queue.cell[col.ACTIVE_COUNT]]
    stalled = queue.stalled[: queue.cell[col.STALLED_COUNT]]
    stalled = stalled[tasks.state[stalled] == col.STALLED]
    classes = np.concatenate((groups.klass[active], tasks.klass[stalled]))
    tenants = np.concatenate((groups.tenant[active], tasks.tenant[stalled]))
    # NumPy finds distinct numbers much faster than distinct pairs.
    classes, tenants = np.divmod(np.unique(classes << 32 | tenants), 1 << 32)
    waiting: _Waiting = defaultdict(lambda: defaultdict(set))
    for task_type, klass, tenant in zip(fleet.class_kind[classes].tolist(), classes.tolist(), tenants.tolist(), strict=True):
        waiting[task_type][klass].add(tenant)
    return waiting
