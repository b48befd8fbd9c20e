"""Keeps the scheduler's copy of the queue and the agents in arrays, and updates it with the changes that the node reports.

No Python code runs per task. A batch of changes of any size takes only a few array operations. Each of them has
a fixed cost that exceeds its work on a typical batch, so operations on columns that are empty or all zero are skipped.
"""

from itertools import takewhile

import msgspec
import numpy as np
from numpy.typing import DTypeLike, NDArray

from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.array_growth import grown, rows_for
from taskquorum_server.scheduling.columns import (
    Deltas,
    Groups,
    Queue,
    Shares,
    Tasks,
    Times,
    UnitCosts,
)
from taskquorum_server.scheduling.earlier_work import EarlierWork
from taskquorum_server.scheduling.feed import (
    Batch,
    GraphUpdate,
    column,
    expected_us,
    has_objects,
    has_rows,
    is_zero,
    sizes,
)
from taskquorum_server.scheduling.feedback import Feedback
from taskquorum_server.scheduling.fleet import Fleet
from taskquorum_server.scheduling.fleet_arrays import filled, zeros
from taskquorum_server.scheduling.kernels import group_kernels, queue_kernels, speed_kernels
from taskquorum_server.scheduling.partitions import Partitions, grown_accounts, no_accounts
from taskquorum_server.scheduling.prediction import Predictor, Runs
from taskquorum_server.scheduling.reliability import are_alone_in_failing
from taskquorum_server.scheduling.speeds import Speeds
from taskquorum_server.scheduling.start_limits import (
    limit_specs,
    no_gangs,
    no_limits,
    with_new_gangs,
    with_new_limits,
)
from taskquorum_server.scheduling.task_graphs import TaskGraphs, by_number, position_of

_GRAPHS = msgspec.json.Decoder(list[GraphUpdate])
_EXCLUDED = msgspec.json.Decoder(list[tuple[str, list[str]]])


_TASK_COLUMNS: dict[str, tuple[DTypeLike, int]] = {
    "hi": (np.uint64, 0), "lo": (np.uint64, 0), "klass": (np.int64, 0), "priority": (np.int64, 0), "tenant": (np.int64, 0),
    "limit": (np.int64, 0), "gang": (np.int64, 0), "job": (np.int64, 0), "flags": (np.uint16, 0), "patient_until": (np.int64, 0),
    "deadline": (np.int64, 0), "path": (np.int64, 0),
    "unit": (np.int64, -1), "group": (np.int64, -1), "first": (np.int64, 0), "second": (np.int64, 0), "ready": (np.int64, 0),
    "expected": (np.int64, 0), "size": (np.float64, 0), "bound": (np.int64, 0), "epoch": (np.int64, 0), "state": (np.uint8, 0),
    "agent": (np.int64, -1), "devices": (np.int64, 0), "since": (np.int64, 0),
    "ends": (np.int64, 0), "charge": (np.float64, 0), "excluded": (np.int64, -1), "child": (np.int64, -1),
    "sibling": (np.int64, -1), "after": (np.int64, -1), "previous": (np.int64, -1), "failed_on": (np.int64, -1),
}  # fmt: skip
"""NumPy type and fill value of each column of `Tasks`."""


def _groups(rows: int) -> Groups:
    """Returns empty group arrays with room for `rows` groups."""
    i64 = np.int64
    return Groups(
        table=filled(i64, -1, 2 * rows), unit=zeros(i64, rows), tenant=zeros(i64, rows), klass=zeros(i64, rows),
        priority=zeros(i64, rows), limit=zeros(i64, rows), expected=zeros(np.int64, rows), root=filled(i64, -1, rows),
        active=zeros(i64, rows), active_at=filled(i64, -1, rows), beside=zeros(i64, rows), job=zeros(i64, rows),
    )  # fmt: skip


class View:
    """Holds all state on which the policy bases its decisions. Only the policy thread uses it.

    The array groups, such as `tasks`, `queue`, `groups`, `shares` and `units`, are defined in `columns` and are replaced when
    they grow. `weights` (i64[TERMS]) holds the weights of the score terms, which add up to SCALE and may be modified. `order` and
    `plans` select baselines for benchmarks (see `Policy`).
    """

    def __init__(self, order: int = col.BY_AREA, plans: bool = True) -> None:
        self.order = order
        self.plans = plans
        self.weights = np.array(k.WEIGHTS, np.int64)
        self.clear()

    def clear(self) -> None:
        """Discards the queue, classes and agents, which the feed sends again after a reset.

        The learned durations are discarded too, because classes and agents are renumbered.
        """
        rows = 256
        classes = 16
        i64 = np.int64
        self.tasks = Tasks(**{name: filled(kind, fill, rows) for name, (kind, fill) in _TASK_COLUMNS.items()})
        self.queue = Queue(
            table=filled(i64, -1, 2 * rows), blocked=filled(i64, -1, classes), stalled=zeros(i64, rows),
            pool=filled(i64, -1, 64), gangs=no_gangs(), cell=zeros(i64, col.CELLS),
        )  # fmt: skip
        self.groups = _groups(rows)
        self.queue.cell[col.FREE_HEAD] = -1
        self.queue.cell[col.GROUPS_FREE] = -1
        self.queue.cell[col.CAPACITY] = 1
        self.fleet = Fleet()
        self._partitions = Partitions(self.fleet)
        self.shares = Shares(
            weight=np.ones(1), accounts=no_accounts(classes),
            median=np.full(classes, float(k.DURATION_US)), late=np.full(classes, float(k.DURATION_US)),
            share=np.zeros(classes), total=zeros(i64, 4), mean=np.zeros(col.MEANS), limits=no_limits(),
            times=Times(
                width=np.ones(classes), straggle=np.ones(classes), most=np.zeros(classes), slope=np.zeros(classes),
                size=np.zeros(classes), running=zeros(i64, classes), started=zeros(i64, classes), moved=zeros(np.uint8, classes),
            ),
        )  # fmt: skip
        self.graphs = TaskGraphs(self.plans)
        self.units = UnitCosts(area=np.zeros(4), since=zeros(i64, 4))
        self.ended: list[Runs] = []
        """The attempts that finished in the latest batch."""
        self.failures: list[tuple[bytes, int]] = []
        """The task and the agent of each attempt that failed in the latest batch."""
        self.have_matches_changed = False
        """Whether the latest batch may have changed which agents can run an existing class."""
        self.kept_places: dict[int, tuple[int, tuple[str, ...]]] = {}
        """For each limit, the number of concurrency slots that suspended tasks hold, and the ids of some of those tasks."""
        self._pool = 0
        self._sizes = np.zeros((classes, 2))
        """Sum and count of ln(input size) for each class, collected until its first task finishes."""
        self.predictor = Predictor()
        self.feedback = Feedback()
        self.speeds = Speeds()
        self._earlier_work = EarlierWork()

    # ---- read by the runner ---------------------------------------------------------------------------------------

    @property
    def queued(self) -> int:
        return int(self.queue.cell[col.QUEUED_COUNT])

    @property
    def pending(self) -> int:
        return int(self.queue.cell[col.PENDING_COUNT])

    @property
    def held(self) -> int:
        return int(self.queue.cell[col.HELD_COUNT])

    @property
    def caches(self) -> dict[str, tuple[int, int]]:
        """The numbers of lookups and misses in the match, score and prediction caches since the last reset."""
        queue = self.queue.cell
        scores = self.fleet.scores.cell
        return {
            "match": (int(queue[col.MATCH_ASKED]), int(queue[col.MATCH_MADE])),
            "score": (int(scores[col.SCORED_ASKED]), int(scores[col.SCORED_MADE])),
            "prediction": self.predictor.cache_counts,
        }

    def apply(self, batch: Batch, now_us: int) -> None:
        """Applies a batch of changes to tasks and agents at cluster time `now_us`.

        Raises msgspec.DecodeError or ValueError for a malformed batch, and TablesOutgrownError if the arrays must be rebuilt from
        scratch.
        """
        if batch.reset:
            self.clear()
        self.ended.clear()
        self.failures.clear()
        self._apply_settings(batch, now_us)
        op = column(batch, "op")
        klass = column(batch, "klass").astype(np.int64)
        if op.size == 0:
            self._update_partitions(op, klass, now_us)
            self._apply_steps(batch)
            return
        agent = column(batch, "agent")
        run_us = column(batch, "run_us")
        tenant = column(batch, "tenant")
        unit = column(batch, "unit").astype(np.int64)
        if rows_for(agent) > self.fleet.agent_count:
            self.fleet.ensure_agents(rows_for(agent[op >= col.OP_TAKEN]))
        self.fleet.ensure_classes(rows_for(klass))
        self._ensure_classes()
        self.ensure_tasks(op.size)
        self._ensure_tenants(rows_for(tenant))
        self._ensure_units(rows_for(unit))
        self._update_partitions(op, klass, now_us)
        size = sizes(batch)
        if not is_zero(batch, "size_hint"):
            self._mean_sizes(op, klass, size)
        first, second, path = self._order_keys(unit, klass, size, batch)
        deadline = column(batch, "deadline_us").astype(np.int64)
        if not is_zero(batch, "deadline_us"):
            # Convert the deadlines from wall time to cluster time, which the policy uses throughout.
            deadline = np.where(deadline > 0, np.maximum(deadline - (batch.wall_us - batch.cluster_us), 1), 0)
        unit -= 1
        deltas = Deltas(
            op=op, ids=column(batch, "task").reshape(-1, 2), epoch=column(batch, "epoch"), klass=klass,
            agent=agent, priority=column(batch, "priority"), tenant=tenant, unit=unit,
            limit=column(batch, "limit").astype(np.int64), gang=column(batch, "gang").astype(np.int64),
            job=column(batch, "job").copy(), devices=column(batch, "devices").copy(),
            flags=column(batch, "flags").astype(np.uint16), deadline=deadline, path=path, first=first, second=second,
            ready=column(batch, "ready_us"), expected=expected_us(batch, size),
            success=column(batch, "success"), run_us=run_us.copy(), size=size, bound=np.zeros(op.size, np.int64),
            since=np.full(op.size, now_us),
        )  # fmt: skip
        self.fleet.record_class_mix(op, klass)
        queue_kernels.apply_deltas(
            self.tasks, self.queue, self.groups, self.fleet.classes, self.fleet.agents, self.shares, self.units, deltas, now_us
        )
        ended = ((run_us > 0) & (klass >= 0)).nonzero()[0]
        if ended.size:
            self._learn(deltas, ended, column(batch, "quality_bp")[ended], now_us)
        if self.graphs:
            self._update_graphs(deltas)
        self._apply_excluded(batch.objects("excluded"))
        self._apply_steps(batch)

    def _apply_steps(self, batch: Batch) -> None:
        if has_rows(batch, "stepped_flags"):
            ids = column(batch, "stepped_task").reshape(-1, 2)
            queue_kernels.note_steps(self.tasks, self.queue, ids, column(batch, "stepped_flags"))

    def _update_partitions(self, op: col.I8, klass: col.I64, now_us: int) -> None:
        if self.fleet.form_count < 2:
            return
        arriving = klass[(op == col.OP_READY) | (op == col.OP_TAKEN)]
        s = self.shares
        if self._partitions.is_outdated(arriving, self.have_matches_changed, now_us):
            state = self.tasks.state[: self.queue.cell[col.USED]]
            unqueued = self.tasks.klass[np.flatnonzero((state == col.STALLED) | (state == col.GATHERED))]
            queued = self.groups.klass[np.flatnonzero(self.groups.root[: self.queue.cell[col.GROUPS_USED]] >= 0)]
            in_use = np.concatenate((arriving, queued, unqueued, np.flatnonzero(s.times.running)))
            self.shares = s._replace(accounts=self._partitions.divide(s.accounts, self.tasks, in_use, now_us))

    def refresh(self, now_us: int) -> None:
        """Applies the changes that come with time: late heartbeats, cordons, the pauses of failing agents, and speeds."""
        self.speeds.review(self.fleet, now_us)
        self.feedback.fold_if_due(self.fleet, now_us)
        if self.fleet.refresh_placeable(now_us) | self.feedback.apply_failures(self.fleet, now_us):
            self.queue.cell[col.CAPACITY] += 1

    def end_reservations(self) -> None:
        if self.queue.cell[col.RESERVED_COUNT] > 0:
            self.fleet.agents.reserved_for[:] = self.queue.gangs.blocked[:] = self.queue.cell[col.STALLED_AT] = -1
            self.queue.cell[col.RESERVED_COUNT] = 0

    def row_of(self, task_id: bytes) -> int:
        """Returns the row of a task, or −1 if the task is unknown."""
        hi, lo = np.frombuffer(task_id, np.uint64)
        return int(queue_kernels.find(self.tasks, self.queue.table, hi, lo))

    def excluded_agents(self, row: int) -> list[int]:
        return self.agents_listed_at(int(self.tasks.excluded[row]))

    def agents_listed_at(self, start: int) -> list[int]:
        """Returns the list of agents at an offset in `Queue.pool`. An offset of −1 is an empty list."""
        return [] if start < 0 else list(takewhile(lambda agent: agent >= 0, map(int, self.queue.pool[start:])))

    def move_placed(self, found: col.Slice, at: int, agent: int, must_suit: bool = False) -> bool:
        """Moves a task that was just placed to another agent (see `speed_kernels.move_to`)."""
        fleet = self.fleet
        return speed_kernels.move_to(
            self.tasks, self.queue, fleet.classes, fleet.agents, fleet.match, fleet.scores, found, at, agent, self.weights,
            fleet.agent_count, must_suit,
        )  # fmt: skip

    def _learn(self, deltas: Deltas, ended: col.I64, quality_bp: col.I16, now_us: int) -> None:
        """Updates the predictions and the agents' statistics with the finished attempts at the positions `ended`.

        Durations are learned only from successful work. A task's attempts before and after its waits count as one.
        """
        fleet = self.fleet
        attempts = Runs(
            deltas.klass[ended], deltas.run_us[ended].astype(np.int64), deltas.size[ended], deltas.expected[ended],
            deltas.bound[ended], now_us - deltas.since[ended],
        )  # fmt: skip
        agent = deltas.agent[ended].astype(np.int64)
        success = deltas.success[ended]
        flags = deltas.flags[ended]
        ids = deltas.ids[ended]
        self.ended.append(attempts)
        are_plain_successes = 0 not in success.tobytes() and not np.count_nonzero(flags & (col.RESUMES | col.HAS_STEPS))
        if are_plain_successes:
            self.feedback.observe(fleet, attempts.klass, agent, success, quality_bp, flags, ids, now_us)
            self._learn_durations(attempts, agent, now_us)
            return
        tasks, main_agent, continued = self._earlier_work.combine(attempts, agent, ids, flags, success)
        self.predictor.learn(fleet.class_kind, self.shares.times, attempts.select(continued), are_whole=False)
        judged = flags & col.SUSPENDED == 0
        if (refused := np.flatnonzero(flags & col.NOT_RETRYABLE)).size:
            flags[refused[are_alone_in_failing(self.tasks, attempts.select(refused), agent[refused], now_us)]] ^= (
                col.NOT_RETRYABLE
            )
        self.failures += [(ids[at].tobytes(), int(agent[at])) for at in np.flatnonzero(judged & (success == 0))]
        self.feedback.observe(
            fleet, tasks.klass[judged], agent[judged], success[judged], quality_bp[judged], flags[judged], ids[judged], now_us
        )
        self._learn_durations(tasks.select(success != 0), main_agent[success != 0], now_us)

    def _learn_durations(self, tasks: Runs, agent: col.I64, now_us: int) -> None:
        self.predictor.learn(self.fleet.class_kind, self.shares.times, tasks)
        self.speeds.add(tasks.klass, agent, tasks.run_us, self.fleet.class_count)
        self._predict(now_us)

    def _apply_settings(self, batch: Batch, now_us: int) -> None:
        """Applies the classes, agents, limits, gangs, weights and finished graphs of a batch, but not its task changes."""
        classes_changed, self.have_matches_changed = self.fleet.apply(batch)
        if classes_changed:
            self._ensure_classes()
            self._lease_added_demands()
            self.feedback.fold(self.fleet)
            self._update_shares()
        # A class also changes when an agent is the first to offer a name that it requires, but that does not affect its duration.
        if has_objects(batch, "classes"):
            self._predict(now_us)
        if has_objects(batch, "limits"):
            self.shares = self.shares._replace(limits=with_new_limits(self.shares.limits, batch, now_us))
            self._apply_kept_places(batch)
        if has_objects(batch, "gangs"):
            self.queue = self.queue._replace(gangs=with_new_gangs(self.queue.gangs, batch))
        if self.have_matches_changed:
            self.feedback.apply_resets(self.fleet, self.speeds)
            self._update_shares()
            self.queue.cell[col.CAPACITY] += 1
        if self.fleet.apply_loads(batch, now_us):
            self.queue.cell[col.CAPACITY] += 1
        if has_rows(batch, "graphs_ended"):
            for number in column(batch, "graphs_ended").tolist():
                self.graphs.remove(number)
        if has_rows(batch, "weights"):
            self.weights[:] = column(batch, "weights")
        if has_rows(batch, "share_tenant"):
            tenants_changed = column(batch, "share_tenant")
            self._ensure_tenants(rows_for(tenants_changed))
            self.shares.weight[tenants_changed] = column(batch, "share_weight")

    def _lease_added_demands(self) -> None:
        """Adds the demand of already assigned tasks to their agents' usage when the scheduler starts tracking a resource.

        Otherwise the usage would become negative when those tasks finish and release the resource.
        """
        fleet = self.fleet
        t = self.tasks
        added, fleet.demand_added = fleet.demand_added, []
        if added:
            leasing = np.flatnonzero(np.isin(t.state, (col.PENDING, col.HELD)))
            rows_of = dict(by_number(t.klass[leasing], leasing))
            for klass, at in added:
                if klass in rows_of:
                    np.add.at(fleet.agents.leased[:, at], t.agent[rows_of[klass]], fleet.classes.demand[klass, at])

    def would_gain_from_reset(self) -> bool:
        """Returns whether rebuilding the view would make room for requirement names that tasks are waiting for.

        The arrays can hold only a limited number of distinct names (see `name_columns`).
        """
        fleet = self.fleet
        t = self.tasks
        if not fleet.names.has_refused:
            return False
        live = np.unique(t.klass[(t.state != col.FREE) & (t.state != col.DEAD)])
        return fleet.names.would_gain_from_reset(map(fleet.class_spec, live.tolist()))

    def _apply_kept_places(self, batch: Batch) -> None:
        """Records the concurrency slots that suspended tasks hold, and rechecks blocked tasks in case a slot was released."""
        for spec in limit_specs(batch):
            if self.kept_places.pop(spec.limit, None) is not None:
                self.queue.cell[col.LIMIT_OPENED] = 1
                self.queue.cell[col.CAPACITY] += 1
            if spec.kept is not None:
                self.kept_places[spec.limit] = spec.kept

    def _order_keys(self, unit: col.I64, klass: col.I64, size: col.F64, batch: Batch) -> tuple[col.I64, col.I64, col.I64]:
        """Returns the queue sort keys (`first`, `second`) of each task in a batch, and the time that its graph needs after it.

        That time is the predicted duration of the longest path of tasks that depend on it.
        """
        first = column(batch, "order").astype(np.int64)
        second = column(batch, "position").astype(np.int64)
        path = np.zeros(second.size, np.int64)
        if self.order == col.BY_CHANCE:
            ids = column(batch, "task").reshape(-1, 2)
            return group_kernels.shuffled(ids), second, path
        if self.order != col.BY_AREA or (is_zero(batch, "unit") and not has_objects(batch, "graphs")):
            return first, second, path
        longer = self.size_adjustment_us(klass, size)
        for spec in _GRAPHS.decode(batch.objects("graphs")) if has_objects(batch, "graphs") else ():
            self._ensure_units(spec.unit)
            self.graphs.replace(spec, self.shares.median, self._transfers(), self.shares.share, int(self.shares.total[0]))
            self.units.area[spec.unit - 1] = self.graphs.area(spec.unit)
        if is_zero(batch, "unit"):
            return first, second, path
        entering = np.flatnonzero(unit)
        for number, rows in by_number(unit[entering], entering):
            path[rows] = self.graphs.path(number, second[rows])
            first[rows], second[rows] = self.graphs.keys(number, second[rows], longer[rows])
        return first, second, path

    def _mean_sizes(self, op: col.I8, klass: col.I64, size: col.F64) -> None:
        """Tracks the mean input size of each requirement class until its first task finishes.

        Until then, the class's predicted median duration is assumed to apply to a task of that mean size.
        """
        sized = np.flatnonzero((op == col.OP_READY) & (size > 0))
        sized = sized[self.predictor.without_samples(klass[sized])]
        if sized.size == 0:
            return
        self._sizes = grown(self._sizes, (self.queue.blocked.size, 2), 0)
        np.add.at(self._sizes, klass[sized], np.column_stack((size[sized], np.ones(sized.size))))
        classes = np.unique(klass[sized])
        self.shares.times.size[classes] = self._sizes[classes, 0] / self._sizes[classes, 1]

    def size_adjustment_us(self, klass: col.I64, size: col.F64) -> col.I64:
        """Returns how many µs each task's input size adds to the median duration of its class (see `duration_of`)."""
        if not size.any():
            return np.zeros(size.size, np.int64)
        median = self.shares.median[klass]
        times = self.shares.times
        by_size = times.slope[klass] * (size - times.size[klass])
        by_size = np.where((size > 0) & (times.size[klass] > 0), np.clip(by_size, -k.SIZE_REACH, k.SIZE_REACH), 0)
        longer: col.I64 = (median * np.expm1(by_size)).astype(np.int64)
        return longer

    def _update_graphs(self, deltas: Deltas) -> None:
        """Marks finished tasks in their graphs, and reorders the graphs whose predictions have changed."""
        ended = np.flatnonzero(
            (deltas.unit >= 0) & ((deltas.op == col.OP_GONE) | ((deltas.op == col.OP_FREED) & (deltas.success != 0)))
        )
        for unit, rows in by_number(deltas.unit[ended], ended):
            self.graphs.mark_done(unit + 1, position_of(deltas.second[rows]), self.shares.share)
            self.units.area[unit] = self.graphs.area(unit + 1)
        moved = self.graphs.rerank(self.shares.median, self._transfers(), self.shares.share)
        if not moved:
            return
        units = np.array(moved, np.int64) - 1
        self.units.area[units] = [self.graphs.area(number) for number in moved]
        rows = np.flatnonzero((self.tasks.state == col.QUEUED) & np.isin(self.tasks.unit, units))
        first = np.zeros(rows.size, np.int64)
        place = np.arange(rows.size)
        longer = self.size_adjustment_us(self.tasks.klass[rows].astype(np.int64), self.tasks.size[rows])
        for unit, places in by_number(self.tasks.unit[rows].astype(np.int64), place):
            first[places], _ = self.graphs.keys(unit + 1, position_of(self.tasks.second[rows[places]]), longer[places])
        group_kernels.reorder(self.tasks, self.queue, self.groups, rows, first)

    def _transfers(self) -> col.F64:
        return self.predictor.transfers(self.fleet.class_kind)

    def _predict(self, now_us: int) -> None:
        """Updates the predicted duration of each class."""
        s = self.shares
        self.predictor.settle(self.fleet.class_kind, self.fleet.class_count, s.median, s.late, s.times, now_us)

    def _update_shares(self) -> None:
        """Recomputes the cluster's total resources, and the largest fraction of any resource that each class of task needs."""
        total, share = self.fleet.shares()
        self.shares = self.shares._replace(total=total)
        self.shares.share[: share.size] = share
        self.shares.accounts.slots[0] = total[0]

    def task_id(self, rows: NDArray[np.int64]) -> bytes:
        """Returns the concatenated 16-byte task ids of the given rows."""
        both = np.empty((rows.size, 2), np.uint64)
        both[:, 0] = self.tasks.hi[rows]
        both[:, 1] = self.tasks.lo[rows]
        return both.tobytes()

    # ---- tasks ----------------------------------------------------------------------------------------------------

    def ensure_tasks(self, more: int) -> None:
        t = self.tasks
        q = self.queue
        if q.cell[col.DEAD_COUNT] > q.cell[col.QUEUED_COUNT] + 1024:
            queue_kernels.rebuild(t, q, self.groups)
        # Each of the `more` task changes that are about to be applied needs at most one additional row.
        count = int(q.cell[col.USED]) + more
        if count <= t.state.size:
            return
        larger = {name: grown(array, (count,), _TASK_COLUMNS[name][1]) for name, array in t._asdict().items()}
        self.tasks = Tasks(**larger)
        rows = self.tasks.state.size
        self.queue = q._replace(table=np.full(2 * rows, -1, np.int64), stalled=grown(q.stalled, (rows,), 0))
        # A group of similar queued tasks has at least one task, so there are never more groups than task rows.
        self.groups = _groups(rows)
        queue_kernels.rebuild(self.tasks, self.queue, self.groups)

    def _ensure_classes(self) -> None:
        classes = self.fleet.class_kind.size
        if classes > self.queue.blocked.size:
            self.queue = self.queue._replace(blocked=grown(self.queue.blocked, (classes,), -1))
            s = self.shares
            times = {name: grown(array, (classes,), 0) for name, array in s.times._asdict().items()}
            self.shares = s._replace(
                median=grown(s.median, (classes,), k.DURATION_US), late=grown(s.late, (classes,), k.DURATION_US),
                share=grown(s.share, (classes,), 0), times=Times(**times), accounts=grown_accounts(s.accounts, classes=classes),
            )  # fmt: skip

    def _ensure_tenants(self, count: int) -> None:
        s = self.shares
        if count > s.weight.size:
            weight = grown(s.weight, (count,), 1)
            self.shares = s._replace(weight=weight, accounts=grown_accounts(s.accounts, tenants=weight.size))

    def _ensure_units(self, count: int) -> None:
        u = self.units
        if count > u.area.size:
            self.units = UnitCosts(area=grown(u.area, (count,), 0), since=grown(u.since, (count,), 0))

    def _apply_excluded(self, encoded: bytes) -> None:
        for task_id, agent_ids in _EXCLUDED.decode(encoded) if encoded else ():
            row = self.row_of(bytes.fromhex(task_id.replace("-", "")))
            agents = [at for agent_id in agent_ids if (at := self.fleet.agent_at(agent_id)) is not None]
            if row >= 0 and agents:
                self.tasks.excluded[row] = self.list_agents(agents)

    def list_agents(self, agents: list[int]) -> int:
        """Adds a list of agents to `Queue.pool`, and returns its offset."""
        if self._pool + len(agents) + 1 > self.queue.pool.size:
            self._compact_pool(len(agents) + 1)
        start = self._pool
        self._pool += len(agents) + 1
        self.queue.pool[start : self._pool] = [*agents, -1]
        return start

    def _compact_pool(self, more: int) -> None:
        """Rebuilds `Queue.pool` without the lists of finished tasks, leaving room for `more` entries."""
        t = self.tasks
        kept: list[int] = []
        for offsets in (t.excluded, t.failed_on):
            offsets[(t.state == col.FREE) | (t.state == col.DEAD)] = -1
            for row in np.flatnonzero(offsets >= 0):
                agents = self.agents_listed_at(int(offsets[row]))
                offsets[row] = len(kept)
                kept += [*agents, -1]
        pool = np.full(max(64, t.state.size // 8, 2 * (len(kept) + more)), -1, np.int64)
        pool[: len(kept)] = kept
        self._pool = len(kept)
        self.queue = self.queue._replace(pool=pool)
