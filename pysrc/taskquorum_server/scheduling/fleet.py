"""What agents declare and classes require, as arrays.

What always holds: only dimensions, resources, labels and task types that some class requires have a column; a class that requires
a new one fills the column from what the agents declared. What is kept per class and per agent as Python objects is small and
changes rarely.
"""

from collections.abc import Mapping
from typing import Any

import msgspec
import numpy as np
from numpy.typing import NDArray

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.array_growth import grown
from taskquorum_server.scheduling.columns import (
    SCORED_ASKED,
    SCORED_USED,
)
from taskquorum_server.scheduling.failure_detector import FailureDetector
from taskquorum_server.scheduling.feed import (
    AgentUpdate,
    Batch,
    ClassSpec,
    column,
)
from taskquorum_server.scheduling.fleet_arrays import aligned, no_agents, no_classes, no_match, no_scores, zeros
from taskquorum_server.scheduling.kernels.match_kernels import match_mix

_SLOTS = "slots"
_DEVICE = "/device"
"""An agent's resource `gpu_milli/device` says what one of the devices that make up `gpu_milli` holds."""
_ALTERNATIVES = "|"
"""A class may require a label with one of several values: `T4|A10`."""
_TENANT = ""
"""No label has this name: required by classes of one tenant, and set on agents of that tenant and of all tenants."""
_MEASURED = {"cpu_milli": 0, "memory_mb": 1}
_CLASSES = msgspec.json.Decoder(list[ClassSpec])
_AGENTS = msgspec.json.Decoder(list[AgentUpdate])
_Needs = tuple[str, frozenset[tuple[Any, ...]], frozenset[tuple[str, int]], frozenset[tuple[str, str]]]
"""What makes a class: task type, capabilities, resources, labels with its tenant."""


class Fleet:
    """Agents, requirement classes, and the match between them. One owner: the view. `agents`, `classes` and `match` are replaced
    when they grow."""

    def __init__(self) -> None:
        classes, agents = 16, 16
        i64, u8 = np.int64, np.uint8
        self.classes = no_classes(classes)
        self.agents = no_agents(agents)
        self.match = no_match(classes, agents)
        self.scores = no_scores(agents)
        self._mix_at = 0
        self._mix_version = -1
        self.drain_until = zeros(i64, agents)
        """Per agent: by when (cluster µs) its draining node must be free of tasks; 0 for one that does not drain."""
        self.cordoned_until = zeros(i64, agents)
        """Per agent: until when (cluster µs) it gets no work."""
        self.prefetch = zeros(u8, agents)
        """Per agent: tasks that it can prefetch."""
        self._declared_placeable = zeros(np.bool_, agents)
        self.reported = zeros(np.int32, agents, 3)
        """Running mean of reported cpu, memory and network load in basis points."""
        self.newest_load = zeros(np.int32, agents)
        """The largest of the three in the newest report."""
        self._slowdown = zeros(np.int32, agents)
        self.failure_detector = FailureDetector(agents)
        self.agent_count = 0
        self.class_count = 0
        self._needs = 0
        self._agent_specs: list[AgentUpdate | None] = []
        self._agent_at: dict[str, int] = {}
        self._dimensions: dict[str, int] = {}
        self._resources: dict[str, int] = {_SLOTS: 0}
        self._labels: dict[tuple[str, str], int] = {}
        self._answered: dict[tuple[str, str], list[int]] = {}
        """The bits that a label of an agent answers."""
        self._kinds: dict[str, int] = {}
        self.kind_names: list[str] = []
        """Task types by number."""
        self._nodes: dict[str, int] = {}
        self._class_of: dict[_Needs, int] = {}
        self._forms: dict[_Needs, int] = {}
        self._class_specs: dict[int, ClassSpec] = {}
        self._columns_changed = False
        """There is a column that was not filled from the agents' declarations yet."""

    def class_of(self, task_type: str, requirements: Mapping[str, Any], tenant: str = "") -> int | None:
        """The class of tasks with these requirements, None when there was none yet. `requirements` as in a submit command
        (`node/commands`): levels in basis points. `tenant` counts where classes have theirs."""
        capabilities = frozenset(
            (name, need.get("min_bp", 0), need.get("weight_milli", 1000))
            for name, need in requirements.get("capabilities", {}).items()
        )
        resources = frozenset({_SLOTS: 1, **requirements.get("resources", {})}.items())
        labels = frozenset(requirements.get("labels", {}).items())
        shared = self._class_of.get((task_type, capabilities, resources, labels))
        return self._class_of.get((task_type, capabilities, resources, labels | {(_TENANT, tenant)}), shared)

    def kind_of(self, task_type: str) -> int | None:
        """The number of a task type, None when no class has it."""
        return self._kinds.get(task_type)

    def class_spec(self, klass: int) -> ClassSpec:
        """The specification of a class."""
        return self._class_specs[klass]

    def agent_spec(self, row: int) -> AgentUpdate | None:
        """The newest update of an agent, None when it has only a number."""
        return self._agent_specs[row]

    def dimension_of(self, name: str) -> int | None:
        """The column of a dimension, None when no class requires it."""
        return self._dimensions.get(name)

    def dimension_at(self, name: str) -> int:
        """The column of a dimension that some class requires."""
        return self._dimensions[name]

    def resource_at(self, name: str) -> int:
        """The column of a resource that some class requires."""
        return self._resources[name]

    def label_at(self, label: tuple[str, str]) -> int:
        """The bit of a label that some class requires."""
        return self._labels[label]

    def tenant_at(self, tenant: str) -> int:
        """The bit of a tenant that some class has."""
        return self._labels[_TENANT, tenant]

    def agent_at(self, agent_id: str) -> int | None:
        """The row of an agent, None for an unknown one."""
        return self._agent_at.get(agent_id)

    def shares(self) -> tuple[NDArray[np.int64], NDArray[np.float64]]:
        """Total resources of all placeable agents, i64[resources], and the dominant share of each class, f64[classes]: the
        largest of its shares over the resources it requires."""
        total: NDArray[np.int64] = (self.agents.total * (self.agents.placeable != 0)[:, None]).sum(axis=0)
        known = np.minimum(self.classes.demand[: self.class_count] / np.maximum(total, 1), 1.0)
        return total, np.where(total > 0, known, 0.0).max(axis=1, initial=0.0)

    # ---- classes --------------------------------------------------------------------------------------------------

    def apply_classes(self, encoded: bytes) -> bool:
        """Adds new classes; whether there were any."""
        items = _CLASSES.decode(encoded) if encoded else ()
        for item in items:
            self.ensure_classes(item.klass + 1)
            self._ensure_needs(len(item.capabilities))
            c = self.classes
            c.kind[item.klass] = self._kind(item.task_type)
            c.need_from[item.klass] = self._needs
            c.need_count[item.klass] = len(item.capabilities)
            for dimension, least, weight in sorted((self._dimension(name), *need) for name, *need in item.capabilities):
                c.need_dimension[self._needs] = dimension
                c.need_min[self._needs] = least
                c.need_weight[self._needs] = weight
                self._needs += 1
            for name, amount in item.resources:
                at = self._resource(name)
                self.classes.demand[item.klass, at] = amount
            labels = [*item.labels, (_TENANT, item.tenant)] if item.tenant else item.labels
            for label in labels:
                bit = self._label(label)
                self.classes.labels[item.klass, bit // 64] |= np.uint64(1 << (bit % 64))
            self.classes.match_row[item.klass] = -1
            self.classes.seen[item.klass] = item.seen
            needs = frozenset(item.capabilities), frozenset(item.resources), frozenset(labels)
            self._class_of[item.task_type, *needs] = item.klass
            hard = frozenset((name, least) for name, least, _ in item.capabilities if least > 0)
            self.classes.form[item.klass] = self._forms.setdefault((item.task_type, hard, *needs[1:]), len(self._forms) + 1)
            self._class_specs[item.klass] = item
        if self._columns_changed:
            self._fill_agents()
        return bool(items)

    def ensure_classes(self, count: int) -> None:
        """Grows the arrays to `count` classes."""
        c = self.classes
        if count > c.kind.size:
            self.classes = c._replace(
                need_from=grown(c.need_from, (count,), 0), need_count=grown(c.need_count, (count,), 0),
                demand=grown(c.demand, (count, 0), 0), labels=grown(c.labels, (count, 0), 0), kind=grown(c.kind, (count,), 0),
                form=grown(c.form, (count,), 0), match_row=grown(c.match_row, (count,), -1), seen=grown(c.seen, (count,), 0),
            )  # fmt: skip
            # Never more forms than classes, and one for unknown classes.
            self.match = self.match._replace(peer=grown(self.match.peer, (self.classes.form.size + 1,), -1))
        self.class_count = max(self.class_count, count)

    def _ensure_needs(self, more: int) -> None:
        c = self.classes
        count = self._needs + more
        if count > c.need_min.size:
            self.classes = c._replace(
                need_dimension=grown(c.need_dimension, (count,), 0), need_min=grown(c.need_min, (count,), 0),
                need_weight=grown(c.need_weight, (count,), 0),
            )  # fmt: skip

    # ---- columns that some class requires ----------------------------------------------------------------------------

    def _dimension(self, name: str) -> int:
        known = name in self._dimensions
        at = self._dimensions.setdefault(name, len(self._dimensions))
        if not known:
            a, columns = self.agents, (0, at + 1)
            self.agents = a._replace(
                capability=grown(a.capability, columns, -1), learned=grown(a.learned, columns, -1),
                outcomes=grown(a.outcomes, columns, 0), worth=grown(a.worth, columns, 0),
            )  # fmt: skip
            m, pairs = self.match, (at // 2 + 1,)
            self.match = m._replace(
                level=aligned(grown(m.level, (*pairs, 0), 0)), level_at=grown(m.level_at, pairs, -1),
                pair=grown(m.pair, pairs, 0), weight=grown(m.weight, pairs, 0),
            )  # fmt: skip
            self._columns_changed = True
        return at

    def _resource(self, name: str) -> int:
        known = name in self._resources
        at = self._resources.setdefault(name, len(self._resources))
        if not known:
            a = self.agents
            self.agents = a._replace(
                total=grown(a.total, (0, at + 1), 0),
                leased=grown(a.leased, (0, at + 1), 0),
                device_size=grown(a.device_size, (0, at + 1), 0),
                device_from=grown(a.device_from, (0, at + 1), 0),
                most=grown(a.most, (at + 1,), 0),
                measured=grown(a.measured, (at + 1,), -1),
            )
            width = self.agents.total.shape[1]
            self.classes = self.classes._replace(demand=grown(self.classes.demand, (0, width), 0))
            self.agents.measured[at] = _MEASURED.get(name, -1)
            self._columns_changed = True
        return at

    def _label(self, label: tuple[str, str]) -> int:
        known = label in self._labels
        bit = self._labels.setdefault(label, len(self._labels))
        if not known:
            name, value = label
            # An agent that works for all tenants answers as one of the tenant "".
            for answer in {value, ""} if name == _TENANT else {value, *value.split(_ALTERNATIVES)}:
                self._answered.setdefault((name, answer), []).append(bit)
            words = bit // 64 + 1
            self.agents = self.agents._replace(labels=grown(self.agents.labels, (0, words), 0))
            self.classes = self.classes._replace(labels=grown(self.classes.labels, (0, words), 0))
            self._columns_changed = True
        return bit

    def _kind(self, task_type: str) -> int:
        known = task_type in self._kinds
        bit = self._kinds.setdefault(task_type, len(self._kinds))
        if not known:
            self.kind_names.append(task_type)
            self.agents = self.agents._replace(kinds=grown(self.agents.kinds, (0, bit // 64 + 1), 0))
            self._columns_changed = True
        return bit

    # ---- agents ---------------------------------------------------------------------------------------------------

    def apply_agents(self, encoded: bytes) -> bool:
        """Adds or updates agents; whether there were any."""
        items = _AGENTS.decode(encoded) if encoded else ()
        for item in items:
            self.ensure_agents(item.agent + 1)
            self._agent_specs[item.agent] = item
            self._agent_at[item.agent_id] = item.agent
            a = self.agents
            a.epoch[item.agent] = item.agent_epoch
            a.placeable[item.agent] = self._declared_placeable[item.agent] = item.placeable
            self.drain_until[item.agent] = item.drain_until_us or 0
            self.cordoned_until[item.agent] = item.cordoned_until_us
            self.prefetch[item.agent] = item.prefetch
            self.failure_detector.reset(item.agent)
            self._move_to_node(item.agent, item.node_id)
            self._fill(item.agent, item)
        if items:
            for rank, agent_id in enumerate(sorted(self._agent_at)):
                self.agents.rank[self._agent_at[agent_id]] = rank
            self._count_nodes()
            self.agents.most[:] = self.agents.total.max(axis=0)
            self.agents.version[0] += 1
        return bool(items)

    def ensure_agents(self, count: int) -> None:
        """Grows the arrays to `count` agents."""
        a = self.agents
        if count > a.epoch.size:
            rows, one = (count, 0), (count,)
            self.agents = a = a._replace(
                capability=grown(a.capability, rows, -1), learned=grown(a.learned, rows, -1), outcomes=grown(a.outcomes, rows, 0),
                worth=grown(a.worth, rows, 0), total=grown(a.total, rows, 0), leased=grown(a.leased, rows, 0),
                labels=grown(a.labels, rows, 0), kinds=grown(a.kinds, rows, 0), placeable=grown(a.placeable, one, 0),
                epoch=grown(a.epoch, one, 0), load=grown(a.load, rows, 0), node=grown(a.node, one, 0), rank=grown(a.rank, one, 0),
                tasks=grown(a.tasks, one, -1), succeeded=grown(a.succeeded, one, 0), failed=grown(a.failed, one, 0),
                device_size=grown(a.device_size, rows, 0), device_from=grown(a.device_from, rows, 0),
                device_leased=grown(a.device_leased, rows, 0), changed=grown(a.changed, one, 0),
            )  # fmt: skip
            self.match = self.match._replace(
                value=grown(self.match.value, (0, a.epoch.size), -1),
                level=aligned(grown(self.match.level, (0, a.epoch.size), 0)),
                weighted=grown(self.match.weighted, (a.epoch.size,), 0),
            )  # fmt: skip
            counted = self.scores.cell[SCORED_ASKED:SCORED_USED]
            self.scores = no_scores(a.epoch.size)
            self.scores.cell[SCORED_ASKED:SCORED_USED] = counted
            self.drain_until = grown(self.drain_until, one, 0)
            self.failure_detector.resize(count)
            self._slowdown, self.reported = grown(self._slowdown, one, 0), grown(self.reported, rows, 0)
            self.newest_load = grown(self.newest_load, one, 0)
            self.cordoned_until = grown(self.cordoned_until, one, 0)
            self.prefetch = grown(self.prefetch, one, 0)
            self._declared_placeable = grown(self._declared_placeable, one, 0)
            self._ensure_devices(0)
        while len(self._agent_specs) < count:
            self._agent_specs.append(None)
        self.agent_count = max(self.agent_count, count)

    def _fill(self, row: int, spec: AgentUpdate) -> None:
        """Writes what an agent declared into the columns that exist now."""
        a = self.agents
        a.capability[row] = -1
        a.total[row] = 0
        a.labels[row] = 0
        a.kinds[row] = 0 if spec.task_types else np.iinfo(np.uint64).max
        for name, level in spec.capabilities:
            if (at := self._dimensions.get(name)) is not None:
                a.capability[row, at] = level
        for name, amount in spec.resources:
            if (at := self._resources.get(name)) is not None:
                a.total[row, at] = amount
        self._fill_devices(row, spec)
        for label in (*spec.labels, (_TENANT, spec.tenant)):
            for answered in self._answered.get(label, ()):
                a.labels[row, answered // 64] |= np.uint64(1 << (answered % 64))
        for task_type in spec.task_types:
            if (bit := self._kinds.get(task_type)) is not None:
                a.kinds[row, bit // 64] |= np.uint64(1 << (bit % 64))

    def _fill_devices(self, row: int, spec: AgentUpdate) -> None:
        """Lays out the devices of an agent, in the order of the columns: a new column leaves the others where they are."""
        sizes = {name.removesuffix(_DEVICE): amount for name, amount in spec.resources if name.endswith(_DEVICE)}
        if not sizes and not self.agents.device_size[row].any():
            return
        layout = np.zeros_like(self.agents.device_size[row])
        first = np.zeros_like(self.agents.device_from[row])
        devices = 0
        for name, at in self._resources.items():
            count = int(self.agents.total[row, at]) // sizes[name] if sizes.get(name) else 0
            if 0 < count <= k.DEVICES_MAX - devices:
                layout[at], first[at] = sizes[name], devices
                devices += count
        self._ensure_devices(devices)
        a = self.agents
        known = a.device_size[row] > 0
        if not np.array_equal(a.device_size[row][known], layout[known]):
            a.device_leased[row] = 0
        a.device_size[row], a.device_from[row] = layout, first
        a.changed[row] += 1

    def _ensure_devices(self, count: int) -> None:
        a = self.agents
        if count > a.device_leased.shape[1]:
            self.agents = a = a._replace(device_leased=grown(a.device_leased, (0, count), 0))
        agents = a.epoch.size
        if a.device_leased.shape[1] > 0 and self.match.fit.shape[1] < agents:
            self.match = self.match._replace(
                fit=grown(self.match.fit, (0, agents), 0), fit_at=np.full((k.MATCH_ROWS, agents), -1, np.int64)
            )

    def record_class_mix(self, klasses: NDArray[np.int64]) -> None:
        """Counts tasks that became ready, where agents have devices: future tasks are assumed to be like them."""
        if self.agents.device_leased.shape[1] == 0:
            return
        seen = self.classes.seen
        np.add.at(seen, klasses, 1)
        total = int(seen.sum())
        if total < self._mix_at and self._mix_version == self.agents.version[0]:
            return
        self._mix_at = total + min(total, k.MIX_RENEWED)
        self._mix_version = int(self.agents.version[0])
        wanted = (self.classes.demand[:, self.agents.device_size.any(axis=0)] > 0).any(axis=1) & (seen > 0)
        frequent = np.argsort(-seen, kind="stable")
        mix = frequent[wanted[frequent]][: k.MIX_CLASSES]
        able = np.zeros((self.agents.epoch.size, mix.size), np.uint8)
        match_mix(self.classes, self.agents, self.agent_count, mix, able)
        self.match = self.match._replace(mix=mix, mix_weight=seen[mix] * k.SCALE // total, mix_able=able)
        self.agents.changed[:] += 1

    def _fill_agents(self) -> None:
        self._columns_changed = False
        for row, spec in enumerate(self._agent_specs):
            if spec is not None:
                self._fill(row, spec)
        self.agents.most[:] = self.agents.total.max(axis=0)
        self.agents.version[0] += 1

    def _move_to_node(self, row: int, node_id: str) -> None:
        a = self.agents
        node = self._nodes.setdefault(node_id, len(self._nodes))
        if node >= a.node_total.size:
            self.agents = a = a._replace(
                node_total=grown(a.node_total, (node + 1,), 0), node_leased=grown(a.node_leased, (node + 1,), 0)
            )
        if a.node[row] != node:
            a.node_leased[a.node[row]] -= a.leased[row, 0]
            a.node_leased[node] += a.leased[row, 0]
            a.node[row] = node

    def _count_nodes(self) -> None:
        a = self.agents
        a.node_total[:] = 0
        np.add.at(a.node_total, a.node[: self.agent_count], np.where(a.placeable != 0, a.total[:, 0], 0)[: self.agent_count])

    def apply_loads(self, batch: Batch, now_us: int) -> bool:
        """Records reported loads; whether some resource is measured by them, so that capacity may have changed."""
        agent = column(batch, "load_agent").astype(np.int64)
        if agent.size == 0:
            return False
        self.ensure_agents(int(agent.max()) + 1)
        load = self.reported
        reported_bp = column(batch, "load_bp").reshape(-1, 3).astype(np.int64)
        load[agent] = (load[agent] * (k.SCALE - k.LOAD_ALPHA) + reported_bp * k.LOAD_ALPHA) // k.SCALE
        self.newest_load[agent] = reported_bp.max(axis=1)
        at = now_us - column(batch, "load_age_ms").astype(np.int64) * 1000
        self.failure_detector.record_heartbeats(agent, at, batch.heartbeat_ms * 1000)
        self._update_loads()
        return bool((self.agents.measured >= 0).any())

    def record_slowdown(self, slow: NDArray[np.float64]) -> None:
        """Records the share of its usual speed that each agent has left, f64[agents]; the rest counts as load of its cpu."""
        self._slowdown[: slow.size] = ((1.0 - slow) * k.SCALE).astype(np.int32)
        self._update_loads()

    def _update_loads(self) -> None:
        load = self.reported.copy()
        np.maximum(load[:, 0], self._slowdown, out=load[:, 0])
        self.scores.seen[(load != self.agents.load).any(axis=1)] = -1
        self.agents.load[:] = load

    def next_uncordon_us(self, now_us: int) -> int:
        """When the next agent is cordoned no more, 0 for never."""
        until = self.cordoned_until[self.cordoned_until > now_us]
        return int(until.min()) if until.size else 0

    def refresh_placeable(self, now_us: int) -> bool:
        """Closes agents that are cordoned, and those that have reported loads and are suspected by now. Whether another agent is
        open again."""
        placeable = self._declared_placeable & (self.cordoned_until <= now_us) & ~self.failure_detector.suspected(now_us)
        opened = bool((placeable > self.agents.placeable).any())
        self.scores.seen[placeable != self.agents.placeable] = -1
        self.agents.placeable[:] = placeable
        return opened
