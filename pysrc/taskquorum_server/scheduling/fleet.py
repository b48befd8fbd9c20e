"""Maintains the arrays that describe what each agent offers and what each class of tasks requires.

A class covers all tasks with the same type and requirements. Each capability, resource, label or task type needs its own column
in these arrays, and `name_columns` decides which of them get one. A class that requires a name without a column matches no agent.
Its row is rewritten when the name gets a column.
"""

from collections.abc import Iterable, Mapping
from typing import Any

import msgspec
import numpy as np
from numpy.typing import NDArray

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.array_growth import doubled, grown
from taskquorum_server.scheduling.columns import (
    OP_READY,
    OP_TAKEN,
    SCORED_ASKED,
    SCORED_USED,
)
from taskquorum_server.scheduling.failure_detector import FailureDetector
from taskquorum_server.scheduling.feed import (
    AgentUpdate,
    Batch,
    ClassSpec,
    column,
    has_rows,
)
from taskquorum_server.scheduling.fleet_arrays import aligned, no_agents, no_classes, no_match, no_scores, zeros
from taskquorum_server.scheduling.kernels.match_kernels import match_mix
from taskquorum_server.scheduling.name_columns import ANY_TYPE, NOBODY, SHARED, SLOTS, TENANT, NameColumns

_DEVICE = "/device"
"""Suffix of the resource that gives a device size. For example, `gpu_milli/device` is the `gpu_milli` of one device."""
_MEASURED = {"cpu_milli": 0, "memory_mb": 1}
_CLASSES = msgspec.json.Decoder(list[ClassSpec])
_AGENTS = msgspec.json.Decoder(list[AgentUpdate])
_Needs = tuple[str, str, tuple[tuple[str, int, int], ...], tuple[tuple[str, int], ...], tuple[tuple[str, str], ...]]
"""The values that identify a class of tasks: the task type, the tenant, and the sorted capabilities, resources and labels."""
_NO_PERIOD = (0.0, 0.0)
_SHARE_CELLS = 1 << 18
"""Number of elements of `demand` that are processed at a time when computing shares, which limits temporary memory."""


class Fleet:
    """Holds the agents, the requirement classes and the matches between them. The view owns this object.

    `agents`, `classes` and `match` are replaced when their arrays grow, so do not keep references to them.
    """

    def __init__(self) -> None:
        classes = 16
        agents = 16
        i64 = np.int64
        u8 = np.uint8
        self.classes = no_classes(classes)
        self.agents = no_agents(agents)
        self.match = no_match(classes, agents)
        self.scores = no_scores(agents)
        self._mix_at = 0
        self._mix_version = -1
        self.drain_until = zeros(i64, agents)
        """Cluster time (µs) by which each agent's tasks must be gone because its node is draining, or 0."""
        self.cordoned_until = zeros(i64, agents)
        """Cluster time (µs) until which each agent is cordoned."""
        self.prefetch = zeros(u8, agents)
        """Number of tasks that each agent can prefetch."""
        self._declared_placeable = zeros(np.bool_, agents)
        self._placeable_us = _NO_PERIOD
        """The period of cluster time in which `agents.placeable` is up to date. Agent updates and heartbeats reset it."""
        self.reported = zeros(np.int32, agents, 3)
        """Running mean of each agent's reported CPU, memory and network load, in basis points."""
        self.newest_cpu = zeros(np.int32, agents)
        """The CPU load in each agent's latest report."""
        self._load_limits = zeros(np.bool_, agents)
        """Whether each agent's load reduces its free capacity."""
        self._slowdown = zeros(np.int32, agents)
        self.failure_detector = FailureDetector(agents)
        self.agent_count = 0
        self.class_count = 0
        self._needs = 0
        self._agent_specs: list[AgentUpdate | None] = []
        self._agent_at: dict[str, int] = {}
        self.names = NameColumns()
        self.demand_added: list[tuple[int, int]] = []
        """Resource demands that the scheduler only started to track after their requirement class was added, as (class, resource
        column) pairs. `View._lease_added_demands` processes and clears this list.
        """
        self._kinds: dict[str, int] = {}
        self._tenants: dict[str, int] = {}
        self.kind_names: list[str] = []
        """Name of each task type, by index."""
        self._nodes: dict[str, int] = {}
        self._class_of: dict[_Needs, int] = {}
        self._forms: dict[_Needs, int] = {}
        self._class_specs: dict[int, ClassSpec] = {}
        self._filled_width = self.names.width
        """Number of requirement names that had an array column when the agents' rows were last filled in. If more names have a
        column now, the rows must be filled in again.
        """

    @property
    def class_kind(self) -> NDArray[np.int64]:
        """Task type index of each class."""
        return self.classes.task_type

    @property
    def form_count(self) -> int:
        return len(self._forms)

    def class_of(self, task_type: str, requirements: Mapping[str, Any], tenant: str = "") -> int | None:
        """Returns the class of tasks with these requirements, or None if there has been no such task.

        `requirements` has the format of a submit command (`node/commands`), with levels in basis points. A class that is specific
        to `tenant` takes precedence over a shared one.
        """
        capabilities = _sorted(
            (name, need.get("min_bp", 0), need.get("weight_milli", 1000))
            for name, need in requirements.get("capabilities", {}).items()
        )
        resources = _sorted({SLOTS: 1, **requirements.get("resources", {})}.items())
        labels = _sorted(requirements.get("labels", {}).items())
        shared = self._class_of.get((task_type, "", capabilities, resources, labels))
        return self._class_of.get((task_type, tenant, capabilities, resources, labels), shared)

    def kind_of(self, task_type: str) -> int | None:
        """Returns the index of a task type, or None if no class has that type."""
        return self._kinds.get(task_type)

    def class_spec(self, klass: int) -> ClassSpec:
        return self._class_specs[klass]

    def agent_spec(self, row: int) -> AgentUpdate | None:
        """Returns the latest description of an agent, or None if the feed has only mentioned its index."""
        return self._agent_specs[row]

    def live_agents(self) -> NDArray[np.int64]:
        """Returns the rows of the agents that accept tasks or still hold some."""
        return np.flatnonzero((self._declared_placeable | (self.agents.tasks >= 0))[: self.agent_count])

    def agent_at(self, agent_id: str) -> int | None:
        """Returns the row of an agent, or None if the agent is unknown."""
        return self._agent_at.get(agent_id)

    def shares(self) -> tuple[NDArray[np.int64], NDArray[np.float64]]:
        """Returns the total resources of all agents that accept tasks (i64[resources]), and each task class's share of them
        (f64[classes]).

        A class's share is the largest fraction of any resource's total that one of its tasks needs.
        """
        total: NDArray[np.int64] = (self.agents.total * (self.agents.placeable != 0)[:, None]).sum(axis=0)
        share = np.zeros(self.class_count)
        demand = self.classes.demand[: self.class_count]
        step = max(1, _SHARE_CELLS // total.size)
        for first in range(0, self.class_count, step):
            known = np.minimum(demand[first : first + step] / np.maximum(total, 1), 1.0)
            share[first : first + step] = np.where(total > 0, known, 0.0).max(axis=1, initial=0.0)
        return total, share

    def apply(self, batch: Batch) -> tuple[bool, bool]:
        """Adds the task classes and agents of a batch of updates.

        Returns whether any class changed, and whether the agents that can run an existing class may have changed.

        Raises:
            TablesOutgrownError: The arrays have exceeded their memory budget and must be rebuilt from scratch.
        """
        classes = _CLASSES.decode(batch.objects("classes") or b"[]")
        agents = _AGENTS.decode(batch.objects("agents") or b"[]")
        if not classes and not agents:
            return False, False
        class_count = max((spec.klass + 1 for spec in classes), default=0)
        agent_count = max((spec.agent + 1 for spec in agents), default=0)
        self.names.set_rows(doubled(self.class_kind.size, class_count), doubled(self.agents.epoch.size, agent_count))
        self.ensure_classes(class_count)
        self.ensure_agents(agent_count)
        waiting = self.names.offer(agents)
        for spec in classes:
            self._add_class(spec)
        new = {spec.klass for spec in classes}
        changed = set(new)
        for klass in self._with_tasks_first({*waiting, *new}, batch):
            changed.update(self.names.add_columns(self._class_specs[klass]))
        has_new_columns = self._filled_width != self.names.width
        if has_new_columns:
            self._widen()
        for klass in changed:
            self._write_class(self._class_specs[klass], is_new=klass in new)
        self._apply_agents(agents)
        if has_new_columns:
            self._fill_agents()
        return bool(changed), bool(agents) or len(changed) > len(new)

    def _with_tasks_first(self, classes: set[int], batch: Batch) -> list[int]:
        """Sorts requirement classes so that those with ready or running tasks come first.

        Array columns for requirement names are limited, so these classes get theirs before classes that a graph only needs later.
        """
        with_tasks = set(column(batch, "klass")[np.isin(column(batch, "op"), (OP_READY, OP_TAKEN))].tolist()) if classes else ()
        return sorted(classes, key=lambda klass: (klass not in with_tasks, klass))

    # ---- classes --------------------------------------------------------------------------------------------------

    def _add_class(self, spec: ClassSpec) -> None:
        """Registers a new requirement class. `_write_class` fills in its requirements later, once they have array columns."""
        self._ensure_needs(len(spec.capabilities))
        c = self.classes
        klass = spec.klass
        if spec.task_type not in self._kinds:
            self._kinds[spec.task_type] = len(self.kind_names)
            self.kind_names.append(spec.task_type)
        self.class_kind[klass] = self._kinds[spec.task_type]
        c.tenant[klass] = self._tenants.setdefault(spec.owner, len(self._tenants) + 1)
        c.need_from[klass] = self._needs
        c.need_count[klass] = len(spec.capabilities)
        self._needs += len(spec.capabilities)
        c.match_row[klass] = -1
        c.seen[klass] = spec.seen
        resources = _sorted(spec.resources)
        labels = _sorted(spec.labels)
        self._class_of[spec.task_type, spec.tenant, _sorted(spec.capabilities), resources, labels] = klass
        hard = _sorted((name, least, 0) for name, least, _ in spec.capabilities if least > 0)
        c.form[klass] = self._forms.setdefault((spec.task_type, spec.owner, hard, resources, labels), len(self._forms) + 1)
        self._class_specs[klass] = spec
        self.names.require(spec)

    def _write_class(self, spec: ClassSpec, is_new: bool) -> None:
        """Writes a class's required task type, capabilities, resources and labels into the class arrays.

        A resource or label that has no array column yet is recorded as a requirement that no agent meets.
        """
        c = self.classes
        names = self.names
        klass = spec.klass
        c.kind[klass] = names.types.at.get(spec.task_type, ANY_TYPE)
        needs = sorted((names.capabilities.at.get(name, NOBODY), least, weight) for name, least, weight in spec.capabilities)
        for at, need in enumerate(needs, int(c.need_from[klass])):
            c.need_dimension[at], c.need_min[at], c.need_weight[at] = need
        bits = [names.labels.at.get(label, NOBODY) for label in spec.labels]
        if spec.tenant:
            bits.append(names.labels.at.get((TENANT, spec.tenant), SHARED))
        for name, amount in spec.resources:
            if (resource := names.resources.at.get(name)) is None:
                bits += [NOBODY] if amount > 0 else []
            elif c.demand[klass, resource] != amount:
                c.demand[klass, resource] = amount
                self.demand_added += [] if is_new else [(klass, resource)]
        c.labels[klass] = 0
        for bit in bits:
            c.labels[klass, bit // 64] |= np.uint64(1 << (bit % 64))

    def ensure_classes(self, count: int) -> None:
        """Grows the arrays to `count` classes."""
        c = self.classes
        if count > c.kind.size:
            self.classes = c._replace(
                need_from=grown(c.need_from, (count,), 0), need_count=grown(c.need_count, (count,), 0),
                demand=grown(c.demand, (count, 0), 0), labels=grown(c.labels, (count, 0), 0), kind=grown(c.kind, (count,), 0),
                form=grown(c.form, (count,), 0), match_row=grown(c.match_row, (count,), -1), seen=grown(c.seen, (count,), 0),
                task_type=grown(c.task_type, (count,), 0), tenant=grown(c.tenant, (count,), 0),
            )  # fmt: skip
            # `peer` has one entry per form (a set of classes with the same mandatory requirements). Each class adds at most one
            # form, and entry 0 is for classes whose requirements are not known yet.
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

    def _widen(self) -> None:
        """Widens the arrays so that they have a column for every tracked resource, capability, label and task type."""
        names = self.names
        a = self.agents
        c = self.classes
        m = self.match
        levels = (0, names.capabilities.width)
        resources = (0, names.resources.width)
        words = (0, -(-names.labels.width // 64))
        pairs = (-(-names.capabilities.width // 2),)
        self.agents = a._replace(
            capability=grown(a.capability, levels, -1), learned=grown(a.learned, levels, -1),
            outcomes=grown(a.outcomes, levels, 0), worth=grown(a.worth, levels, 0),
            total=grown(a.total, resources, 0), leased=grown(a.leased, resources, 0),
            device_size=grown(a.device_size, resources, 0), device_from=grown(a.device_from, resources, 0),
            most=grown(a.most, resources[1:], 0), measured=grown(a.measured, resources[1:], -1),
            labels=grown(a.labels, words, 0), kinds=grown(a.kinds, (0, -(-names.types.width // 64)), 0),
        )  # fmt: skip
        self.classes = c._replace(demand=grown(c.demand, resources, 0), labels=grown(c.labels, words, 0))
        self.match = m._replace(
            level=aligned(grown(m.level, (*pairs, 0), 0)), level_at=grown(m.level_at, pairs, -1),
            pair=grown(m.pair, pairs, 0), weight=grown(m.weight, pairs, 0),
        )  # fmt: skip
        for name, load in _MEASURED.items():
            if (at := names.resources.at.get(name)) is not None:
                self.agents.measured[at] = load

    # ---- agents ---------------------------------------------------------------------------------------------------

    def _apply_agents(self, items: list[AgentUpdate]) -> None:
        for item in items:
            self._agent_specs[item.agent] = item
            self._agent_at[item.agent_id] = item.agent
            a = self.agents
            if a.epoch[item.agent] != item.agent_epoch:
                self.failure_detector.reset(item.agent)
            a.epoch[item.agent] = item.agent_epoch
            a.placeable[item.agent] = self._declared_placeable[item.agent] = item.placeable
            self.drain_until[item.agent] = item.drain_until_us or 0
            self.cordoned_until[item.agent] = item.cordoned_until_us
            self.prefetch[item.agent] = item.prefetch
            self._load_limits[item.agent] = item.does_load_limit_capacity
            self._move_to_node(item.agent, item.node_id)
            self._fill(item.agent, item)
        if items:
            self._placeable_us = _NO_PERIOD
            for rank, agent_id in enumerate(sorted(self._agent_at)):
                self.agents.rank[self._agent_at[agent_id]] = rank
            self._count_nodes()
            self.agents.most[:] = self.agents.total.max(axis=0)
            self.agents.version[0] += 1

    def ensure_agents(self, count: int) -> None:
        """Grows the arrays to `count` agents."""
        a = self.agents
        if count > a.epoch.size:
            rows = (count, 0)
            one = (count,)
            self.agents = a = a._replace(
                capability=grown(a.capability, rows, -1), learned=grown(a.learned, rows, -1), outcomes=grown(a.outcomes, rows, 0),
                worth=grown(a.worth, rows, 0), total=grown(a.total, rows, 0), leased=grown(a.leased, rows, 0),
                labels=grown(a.labels, rows, 0), kinds=grown(a.kinds, rows, 0), placeable=grown(a.placeable, one, 0),
                epoch=grown(a.epoch, one, 0), load=grown(a.load, rows, 0), node=grown(a.node, one, 0), rank=grown(a.rank, one, 0),
                tasks=grown(a.tasks, one, -1), succeeded=grown(a.succeeded, one, 0), failed=grown(a.failed, one, 0),
                device_size=grown(a.device_size, rows, 0), device_from=grown(a.device_from, rows, 0),
                device_leased=grown(a.device_leased, rows, 0), changed=grown(a.changed, one, 0),
                reserved_for=grown(a.reserved_for, one, -1), in_use=grown(a.in_use, rows, 0),
            )  # fmt: skip
            self.match = self.match._replace(
                value=grown(self.match.value, (0, a.epoch.size), -1),
                success=grown(self.match.success, (0, a.epoch.size), 0),
                level=aligned(grown(self.match.level, (0, a.epoch.size), 0)),
                weighted=grown(self.match.weighted, (a.epoch.size,), 0),
            )  # fmt: skip
            counted = self.scores.cell[SCORED_ASKED:SCORED_USED]
            self.scores = no_scores(a.epoch.size)
            self.scores.cell[SCORED_ASKED:SCORED_USED] = counted
            self.drain_until = grown(self.drain_until, one, 0)
            self.failure_detector.resize(count)
            self._slowdown = grown(self._slowdown, one, 0)
            self.reported = grown(self.reported, rows, 0)
            self.newest_cpu = grown(self.newest_cpu, one, 0)
            self._load_limits = grown(self._load_limits, one, 0)
            self.cordoned_until = grown(self.cordoned_until, one, 0)
            self.prefetch = grown(self.prefetch, one, 0)
            self._declared_placeable = grown(self._declared_placeable, one, 0)
            self._ensure_devices(0)
        while len(self._agent_specs) < count:
            self._agent_specs.append(None)
        self.agent_count = max(self.agent_count, count)

    def _fill(self, row: int, spec: AgentUpdate) -> None:
        """Writes an agent's capabilities, resources, labels and task types into its row. Names that the scheduler does not track
        are skipped.
        """
        a = self.agents
        a.capability[row] = -1
        a.total[row] = 0
        a.labels[row] = 0
        a.kinds[row] = 0 if spec.task_types else np.iinfo(np.uint64).max
        for name, level in spec.capabilities:
            if (at := self.names.capabilities.at.get(name)) is not None:
                a.capability[row, at] = level
        for name, amount in spec.resources:
            if (at := self.names.resources.at.get(name)) is not None:
                a.total[row, at] = amount
        self._fill_devices(row, spec)
        for label in (*spec.labels, spec.version_label, (TENANT, spec.tenant)):
            for answered in self.names.bits_of.get(label, ()):
                a.labels[row, answered // 64] |= np.uint64(1 << (answered % 64))
        for task_type in spec.task_types:
            if (bit := self.names.types.at.get(task_type)) is not None:
                a.kinds[row, bit // 64] |= np.uint64(1 << (bit % 64))

    def _fill_devices(self, row: int, spec: AgentUpdate) -> None:
        """Numbers the devices, such as GPUs, that make up an agent's resources, as the state machine does."""
        sizes = {name.removesuffix(_DEVICE): amount for name, amount in spec.resources if name.endswith(_DEVICE)}
        if not sizes and not self.agents.device_size[row].any():
            return
        layout = np.zeros_like(self.agents.device_size[row])
        first = np.zeros_like(self.agents.device_from[row])
        devices = 0
        totals = dict(spec.resources)
        for name, size in sorted(sizes.items()):
            count = totals.get(name, 0) // size if size else 0
            if not 0 < count <= k.DEVICES_MAX - devices:
                continue
            if (at := self.names.resources.at.get(name)) is not None:
                layout[at] = size
                first[at] = devices
            devices += count
        self._ensure_devices(devices if layout.any() else 0)
        a = self.agents
        known = a.device_size[row] > 0
        if not np.array_equal(a.device_size[row][known], layout[known]):
            a.device_leased[row] = 0
        a.device_size[row] = layout
        a.device_from[row] = first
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

    def record_class_mix(self, op: NDArray[np.uint8], klass: NDArray[np.int64]) -> None:
        """Counts newly ready tasks by class, to estimate the future workload. Does nothing unless some agent has devices."""
        if self.agents.device_leased.shape[1] == 0:
            return
        seen = self.classes.seen
        np.add.at(seen, klass[op == OP_READY], 1)
        total = int(seen.sum())
        if total < self._mix_at and self._mix_version == self.agents.version[0]:
            return
        self._mix_at = total + min(total, k.MIX_RENEWED)
        self._mix_version = int(self.agents.version[0])
        wanted = self.classes.demand.any(axis=1, where=self.agents.device_size.any(axis=0)) & (seen > 0)
        frequent = np.argsort(-seen, kind="stable")
        mix = frequent[wanted[frequent]][: k.MIX_CLASSES]
        able = np.zeros((self.agents.epoch.size, mix.size), np.uint8)
        match_mix(self.classes, self.agents, self.agent_count, mix, able)
        self.match = self.match._replace(mix=mix, mix_weight=seen[mix] * k.SCALE // total, mix_able=able)
        self.agents.changed[:] += 1

    def _fill_agents(self) -> None:
        self._filled_width = self.names.width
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
        """Records the load reports in a batch, and returns whether free capacity may have changed.

        Load only affects capacity if some task requires CPU or memory as a resource.
        """
        if not has_rows(batch, "load_agent"):
            return False
        agent = column(batch, "load_agent").astype(np.int64)
        self.ensure_agents(int(agent.max()) + 1)
        load = self.reported
        reported_bp = column(batch, "load_bp").reshape(-1, 3).astype(np.int64)
        load[agent] = (load[agent] * (k.SCALE - k.LOAD_ALPHA) + reported_bp * k.LOAD_ALPHA) // k.SCALE
        self.newest_cpu[agent] = reported_bp[:, 0]
        at = now_us - column(batch, "load_age_ms").astype(np.int64) * 1000
        self.failure_detector.record_heartbeats(agent, at, batch.heartbeat_ms * 1000)
        self._placeable_us = _NO_PERIOD
        self._update_loads()
        return bool((self.agents.measured >= 0).any())

    def record_slowdown(self, slow: NDArray[np.float64]) -> None:
        """Records each agent's current fraction of its usual speed (f64[agents]). The lost speed is treated as CPU load."""
        self._slowdown[: slow.size] = ((1.0 - slow) * k.SCALE).astype(np.int32)
        self._update_loads()

    def _update_loads(self) -> None:
        load = self.reported.copy()
        np.maximum(load[:, 0], self._slowdown, out=load[:, 0])
        self.scores.seen[(load != self.agents.load).any(axis=1)] = -1
        self.agents.load[:] = load
        self.agents.in_use[:] = load * self._load_limits[:, None]

    def next_uncordon_us(self, now_us: int) -> int:
        """Returns the time at which the next cordon ends, or 0 if no agent is cordoned."""
        if not np.count_nonzero(self.cordoned_until):
            return 0
        until = self.cordoned_until[self.cordoned_until > now_us]
        return int(until.min()) if until.size else 0

    def refresh_placeable(self, now_us: int) -> bool:
        """Stops new placements on agents that are cordoned or whose heartbeats are late. Returns whether any agent has become
        available again.
        """
        if self._placeable_us[0] <= now_us < self._placeable_us[1]:
            return False
        trusted_until = self.failure_detector.trusted_until()
        is_trusted = trusted_until >= now_us
        next_suspicion_us = float(trusted_until[is_trusted].min(initial=np.inf))
        self._placeable_us = now_us, min(next_suspicion_us, self.next_uncordon_us(now_us) or np.inf)
        placeable = self._declared_placeable & (self.cordoned_until <= now_us) & is_trusted
        changed = placeable != self.agents.placeable
        if not np.count_nonzero(changed):
            return False
        opened = bool((placeable > self.agents.placeable).any())
        self.scores.seen[changed] = -1
        self.agents.placeable[:] = placeable
        if self.match.records[:, 3].any():
            # Whether an agent's pause applies depends on the other agents that are available.
            self.agents.version[0] += 1
            return True
        return opened


def _sorted[Item: tuple[Any, ...]](items: Iterable[Item]) -> tuple[Item, ...]:
    return tuple(sorted(items))
