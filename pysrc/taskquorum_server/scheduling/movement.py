"""Handles running attempts through preemption, rebalancing, draining and cloning.

An attempt is revoked if a more urgent task needs its slot, or if it would finish sooner on another agent. A straggler gets a
clone, which is a second attempt on another agent.

* Tasks only move in response to changed conditions, so nothing moves under a steady load.
* A task moves at most once per MOVE_PAUSE_US, which the state machine also enforces.
* At most the fraction MOVED_SHARE of the running tasks is rebalanced within MOVED_WINDOW_US, but one task always may be.
* An attempt never moves while it is inside an effect.
* The destination slot is reserved until the task arrives.
"""

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

import numpy as np
from numpy.typing import NDArray

from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.array_growth import grown
from taskquorum_server.scheduling.columns import F64, I64
from taskquorum_server.scheduling.feed import Batch, column, has_rows
from taskquorum_server.scheduling.kernels import pace_kernels
from taskquorum_server.scheduling.kernels.pace_kernels import Paces
from taskquorum_server.scheduling.preemption import agents_with_room, eligible_agents, find_preemptions, is_cheap_to_stop
from taskquorum_server.scheduling.view import View

PREEMPTED: Final = 0
REBALANCED: Final = 1
DRAINED: Final = 2
"""PREEMPTED, REBALANCED and DRAINED are the reason codes that the log stores for a revocation."""
STOPPING_EPOCH: Final = 2**32 - 1
"""The feed shows a revoked attempt that is still stopping as a held task with this epoch (`OCCUPANT_EPOCH`)."""
_FULL_SPEED: Final = 0.99
"""An agent that reaches this fraction of its usual speed is not considered slowed down."""


@dataclass(frozen=True, slots=True)
class Revocations:
    """Attempts to take away from their agents, with one array per field as `policy_revoke` expects."""

    task_ids: bytes
    epochs: bytes
    agents: bytes
    reasons: bytes

    def __len__(self) -> int:
        return len(self.reasons)


@dataclass(frozen=True, slots=True)
class Clones:
    """Speculative second attempts (clones) to start for slow tasks, as the column arrays that `policy_clone` expects."""

    task_ids: bytes
    epochs: bytes
    agents: bytes
    agent_epochs: bytes
    terms: bytes

    def __len__(self) -> int:
        return len(self.task_ids) // 16


@dataclass(slots=True)
class _Reservation:
    """A slot that is reserved for a task."""

    agent: int
    until_us: int
    klass: int
    """Requirement class of the task, whose resources are counted as used on the agent to keep the room free."""
    preempts: bool
    """Whether the task is queued and waits for attempts to stop. Otherwise it is the one that is stopping."""


class Movement:
    """Tracks the progress of attempts and chooses the ones to revoke or clone. Only the policy thread uses it."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._paces = Paces(np.zeros(0, np.int64), np.zeros(0, np.int64), np.zeros(0, np.int64), np.zeros(0), np.zeros(0))
        self._slow: F64 = np.ones(0)
        """Each agent's current speed as a fraction of its usual speed."""
        self._idle: I64 = np.zeros(0, np.int64)
        """Number of consecutive checks at which each agent had no tasks."""
        self._moved: dict[bytes, int] = {}
        self._recent: deque[int] = deque()
        self._reservations: dict[bytes, _Reservation] = {}
        self._slowed_checks = 0
        self._cloned: dict[bytes, int] = {}
        """Epoch of each attempt that has a clone, by task id."""
        self.next_check_us = 0
        """Time at which `find_revocations` is next due."""

    def warm_up(self) -> None:
        """Calls this module's kernels once, so that they are compiled before they are needed. The view must
        have a queued task.
        """
        row = int(np.flatnonzero(self._view.tasks.state == col.QUEUED)[0])
        agents_with_room(self._view, row)
        self._reserve(row, 0, 0, preempts=True)
        self.place_reserved(0)

    # ---- progress of attempts -------------------------------------------------------------------------------------

    def apply(self, batch: Batch, now_us: int) -> None:
        """Records the progress reports in a batch. The view must have applied the batch first."""
        view = self._view
        rows = view.tasks.state.size
        agents = view.fleet.agents.epoch.size
        if self._paces.at.size < rows:
            self._paces = Paces(*(grown(array, (rows,), 0) for array in self._paces))
        if self._slow.size < agents:
            self._slow = grown(self._slow, (agents,), 1)
            self._idle = grown(self._idle, (agents,), 0)
        if has_rows(batch, "progress_bp"):
            ids = column(batch, "progress_task").reshape(-1, 2)
            bp = column(batch, "progress_bp").astype(np.int64)
            flags = column(batch, "progress_flags")
            pace_kernels.note(view.tasks, view.queue, self._paces, self._slow, ids, bp, flags, now_us)
            view.fleet.record_slowdown(self._slow)

    @property
    def slowed(self) -> bool:
        """Whether any agent was running slower than usual at the last check. If so, the periodic checks continue even when no
        task is running, so that the agent's recovery is noticed.
        """
        return bool((self._slow < _FULL_SPEED).any())

    @property
    def has_reservations(self) -> bool:
        return bool(self._reservations)

    def _update_idle_speed(self) -> None:
        """Updates the speed estimates of idle agents.

        Any CPU load that an idle agent reports comes from other processes and will slow it down. If the agent does not report
        load, its last observed slowdown decays over time.
        """
        fleet = self._view.fleet
        empty = fleet.agents.leased[: fleet.agent_count, 0] == 0
        self._idle[: empty.size] = np.where(empty, self._idle[: empty.size] + 1, 0)
        # Wait a few checks, because the last heartbeat may still include the load of an attempt that has finished.
        idle = np.flatnonzero(self._idle > k.IDLE_BEATS)
        reports_load = fleet.failure_detector.last_heartbeat[idle] >= 0
        load = np.maximum(fleet.newest_cpu[idle] - k.LOAD_FORGIVEN, 0) / k.SCALE
        before = self._slow[idle]
        forgotten = before + (1.0 - before) * k.MOVE_BEAT_US / k.SLOW_KEPT_US
        self._slow[idle] = np.where(reports_load, np.maximum(1.0 - load, k.SLOW_LEAST), forgotten)
        fleet.record_slowdown(self._slow)
        if ((self._slow[idle] > before) & (before < _FULL_SPEED)).any():
            self._view.queue.cell[col.CAPACITY] += 1  # An agent has recovered, so blocked tasks may fit now.

    # ---- reserved slots -------------------------------------------------------------------------------------------

    def place_reserved(self, now_us: int) -> tuple[list[int], list[int], list[NDArray[np.int16]]]:
        """Places queued tasks on the slots reserved for them. Returns their rows, agents and score terms."""
        view = self._view
        rows: list[int] = []
        agents: list[int] = []
        terms: list[NDArray[np.int16]] = []
        for task_id, reservation in list(self._reservations.items()):
            row = self._view.row_of(task_id)
            waits = row >= 0 and view.tasks.state[row] == col.QUEUED
            moving = not reservation.preempts and row >= 0 and not waits
            if (not waits and not moving) or now_us >= reservation.until_us:
                self._cancel_reservation(task_id)
                continue
            if not waits:
                continue
            self._lease(reservation.agent, reservation.klass, -1)
            terms_row = np.zeros((1, k.TERMS), np.int16)
            view.ensure_tasks(1)
            new = pace_kernels.place(
                view.tasks, view.queue, view.fleet.classes, view.fleet.agents, view.fleet.match, view.shares,
                view.fleet.agent_count, self._view.row_of(task_id), reservation.agent, now_us, terms_row,
            )  # fmt: skip
            self._lease(reservation.agent, reservation.klass, 1)
            if new >= 0 or not reservation.preempts:
                self._cancel_reservation(task_id)
            if new >= 0:
                rows.append(new)
                agents.append(reservation.agent)
                terms.append(terms_row[0])
        return rows, agents, terms

    def _reserve(self, row: int, agent: int, now_us: int, preempts: bool) -> None:
        klass = int(self._view.tasks.klass[row])
        if self._id(row) in self._reservations:
            self._cancel_reservation(self._id(row))
        self._reservations[self._id(row)] = _Reservation(agent, now_us + k.PENDING_US, klass, preempts)
        self._lease(agent, klass, 1)

    def _extend_reservations(self, agents: set[int], now_us: int) -> None:
        """Keeps the slots of preempted attempts reserved while they stop, so that an urgent task preempts only once."""
        for reservation in self._reservations.values():
            if reservation.preempts and reservation.agent in agents:
                reservation.until_us = now_us + k.PENDING_US

    def _cancel_reservation(self, task_id: bytes) -> None:
        reservation = self._reservations.pop(task_id)
        self._lease(reservation.agent, reservation.klass, -1)
        self._view.queue.cell[col.CAPACITY] += 1

    def _lease(self, agent: int, klass: int, times: int) -> None:
        fleet = self._view.fleet
        demand = fleet.classes.demand[klass] * times
        fleet.agents.leased[agent] += demand
        fleet.agents.node_leased[fleet.agents.node[agent]] += demand[0]
        fleet.agents.changed[agent] += 1

    def _id(self, row: int) -> bytes:
        return self._view.task_id(np.array([row], np.int64))

    # ---- choosing attempts to revoke or clone ---------------------------------------------------------------------

    def find_revocations(self, now_us: int) -> Revocations | None:
        """Returns the attempts to revoke, or None. Call it when `next_check_us` has passed and no task can be placed."""
        self.next_check_us = now_us + k.MOVE_BEAT_US
        self._update_idle_speed()
        tasks = self._view.tasks
        held = np.flatnonzero(tasks.state == col.HELD)
        is_stopping = tasks.epoch[held].astype(np.uint32) == STOPPING_EPOCH
        self._extend_reservations(set(tasks.agent[held[is_stopping]].tolist()), now_us)
        held = held[~is_stopping & (tasks.flags[held] & col.IN_EFFECT == 0)]
        self._moved = {task: at for task, at in self._moved.items() if at + k.MOVE_PAUSE_US > now_us}
        if self._moved:
            held = np.array([row for row in held.tolist() if self._id(row) not in self._moved], np.int64)
        if held.size == 0:
            return None
        found = [
            *((row, PREEMPTED) for row in self._preempt(held, now_us)),
            *((row, DRAINED) for row in self._drain(held, now_us)),
            *((row, REBALANCED) for row in self._rebalance(held, now_us)),
        ]
        chosen = dict(reversed(found))
        if not chosen:
            return None
        rows = np.fromiter(chosen, np.int64)
        for row in rows.tolist():
            self._moved[self._id(row)] = now_us
        return Revocations(
            task_ids=self._view.task_id(rows),
            epochs=tasks.epoch[rows].astype(np.uint32).tobytes(),
            agents=tasks.agent[rows].astype(np.uint32).tobytes(),
            reasons=bytes(chosen.values()),
        )

    def find_clones(self, now_us: int) -> Clones | None:
        """Chooses agents on which to start a second copy of tasks that are running much too slowly, or returns None.

        Only idempotent tasks that are far overdue and far from done are copied. Call this after every call of `find_revocations`.
        """
        view = self._view
        t = view.tasks
        s = view.shares
        a = view.fleet.agents
        count = view.fleet.agent_count
        self._cloned = {task: epoch for task, epoch in self._cloned.items() if self._runs(task, epoch)}
        budget = max(1, int(k.CLONED_SHARE * s.total[0])) - len(self._cloned)
        held = np.flatnonzero((t.state == col.HELD) & (t.flags & col.IDEMPOTENT != 0))
        held = held[view.predictor.known(s.median.size)[t.klass[held]]]
        if budget <= 0 or held.size == 0:
            return None
        predicted = np.maximum(t.ends[held] - t.since[held], 1).astype(np.float64)
        spread = s.late[t.klass[held]] / s.median[t.klass[held]]
        remaining_us, _, _ = self._remaining(held, now_us)
        straggles = (now_us - t.since[held] > predicted * spread**k.STRAGGLES_AFTER) & (remaining_us > k.STRAGGLES_ON * predicted)
        rows: list[int] = []
        agents: list[int] = []
        for row in held[straggles][np.argsort(-remaining_us[straggles], kind="stable")].tolist():
            fits = agents_with_room(view, row) & (self._slow[:count] > k.SLOWED)
            fits[[int(t.agent[row]), *agents]] = False
            if self._id(row) in self._cloned or not fits.any():
                continue
            rows.append(row)
            speed = view.speeds.relative(int(t.klass[row]), count)
            agents.append(int(np.argmax(np.where(fits, speed * self._slow[:count], 0.0))))
            self._cloned[self._id(row)] = int(t.epoch[row])
            if len(rows) == budget:
                break
        if not rows:
            return None
        return Clones(
            task_ids=view.task_id(np.array(rows, np.int64)),
            epochs=t.epoch[rows].astype(np.uint32).tobytes(),
            agents=np.array(agents, np.uint32).tobytes(),
            agent_epochs=a.epoch[agents].astype(np.uint64).tobytes(),
            terms=bytes(2 * k.TERMS * len(rows)),
        )

    def _runs(self, task_id: bytes, epoch: int) -> bool:
        row = self._view.row_of(task_id)
        return row >= 0 and bool(self._view.tasks.state[row] == col.HELD) and int(self._view.tasks.epoch[row]) == epoch

    def _preempt(self, held: I64, now_us: int) -> Iterable[int]:
        """Yields the rows of running attempts to preempt, and reserves their room for the waiting tasks."""
        view = self._view
        reserved = [row for task_id in self._reservations if (row := view.row_of(task_id)) >= 0]
        for row, victims in find_preemptions(view, held, reserved, now_us):
            self._reserve(row, int(view.tasks.agent[victims[0]]), now_us, preempts=True)
            yield from victims.tolist()

    def _drain(self, held: I64, now_us: int) -> Iterable[int]:
        """Yields the rows of attempts that will not finish before their node's drain deadline and could run elsewhere."""
        view = self._view
        until = view.fleet.drain_until[view.tasks.agent[held]]
        held = held[until > 0]
        until = until[until > 0]
        if held.size == 0:
            return
        remaining_us, _, _ = self._remaining(held, now_us)
        for row in held[now_us + remaining_us > until].tolist():
            if eligible_agents(view, row).any():
                yield row

    def _rebalance(self, held: I64, now_us: int) -> Iterable[int]:
        """Yields the rows of attempts on slowed agents that would finish sooner on a free agent, despite the cost of moving."""
        view = self._view
        t = view.tasks
        count = view.fleet.agent_count
        slow = self._slow[:count]
        self._slowed_checks = self._slowed_checks + 1 if (slow < k.SLOWED).any() else 0
        if self._slowed_checks < k.SLOWED_BEATS:
            return
        while self._recent and self._recent[0] + k.MOVED_WINDOW_US <= now_us:
            self._recent.popleft()
        budget = max(1, int(k.MOVED_SHARE * view.held)) - len(self._recent)
        held = held[(slow[t.agent[held]] < k.SLOWED) & is_cheap_to_stop(t.flags[held])]
        if budget <= 0 or held.size == 0:
            return
        remaining_us, rest_us, repeated_us = self._remaining(held, now_us)
        for at in np.argsort(-remaining_us, kind="stable").tolist():
            row = int(held[at])
            fits = agents_with_room(view, row) & (slow > k.SLOWED)
            if not fits.any():
                continue
            speed = view.speeds.relative(int(t.klass[row]), count)
            target = int(np.argmax(np.where(fits, speed * slow, 0.0)))
            faster = speed[target] * slow[target] / speed[t.agent[row]]
            cost = k.MOVE_COST_US + repeated_us[at] / faster
            if remaining_us[at] - rest_us[at] / faster - cost <= max(k.MOVE_COST_TIMES * cost, k.MOVE_GAIN_US):
                continue
            self._reserve(row, target, now_us, preempts=False)
            self._recent.append(now_us)
            yield row
            budget -= 1
            if budget == 0:
                return

    def _remaining(self, rows: I64, now_us: int) -> tuple[F64, F64, F64]:
        """Returns three estimates for each attempt, in µs (f64[n] each).

        They are the remaining time on its current agent, the remaining time at that agent's usual speed, and the work that a move
        would repeat.
        """
        t = self._view.tasks
        p = self._paces
        slow = self._slow[t.agent[rows]]
        known = (p.at[rows] >= t.since[rows]) & (p.usual[rows] > 0)
        usual = np.where(known, p.usual[rows], 1.0)
        pace = np.where(known, np.maximum(p.pace[rows], usual * k.SLOW_LEAST), 1.0)
        left = (k.SCALE - p.done[rows]).astype(np.float64)
        done = (p.done[rows] - p.saved[rows]).astype(np.float64)
        # Without progress reports, use the predicted finish time. Assume that an overdue attempt still needs a fixed fraction of
        # the time that it has already run.
        ran_us = (now_us - t.since[rows]).astype(np.float64)
        rest_us = np.maximum(t.ends[rows] - now_us, k.OVERDUE * ran_us)
        remaining_us = np.where(known, np.maximum(left / pace - (now_us - p.at[rows]), 0.0), rest_us / slow)
        return remaining_us, np.where(known, left / usual, rest_us), np.where(known, done / usual, ran_us)
