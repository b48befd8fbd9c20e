"""Makes placement decisions from the scheduler's copy of the queue and the agents (`View`).

It uses no clock, thread or node, so replaying the same updates gives the same decisions.
"""

from dataclasses import dataclass, replace

import numpy as np
from numpy.typing import NDArray

from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.deadline_forecast import DeadlineForecast, Forecasts
from taskquorum_server.scheduling.direct import DirectAssignment
from taskquorum_server.scheduling.feed import Batch
from taskquorum_server.scheduling.kernels import (
    decide_kernels,
    group_kernels,
    queue_kernels,
    slack_kernels,
    speed_kernels,
)
from taskquorum_server.scheduling.last_agents import LastAgents
from taskquorum_server.scheduling.movement import Clones, Movement, Revocations
from taskquorum_server.scheduling.prefetch import Prefetch
from taskquorum_server.scheduling.slice_optimizer import optimize_slice
from taskquorum_server.scheduling.trials import Trials
from taskquorum_server.scheduling.unmatched_classes import UnmatchedClasses
from taskquorum_server.scheduling.view import View


@dataclass(frozen=True, slots=True)
class Decisions:
    """The assignments made in one scheduling pass, with one array per field, in the order in which the tasks were placed."""

    rows: NDArray[np.int64]
    """The tasks' rows in the view. They are valid until the next `apply`."""
    task_ids: bytes
    epochs: bytes
    agents: bytes
    agent_epochs: bytes
    terms: bytes
    devices: NDArray[np.int64]
    """Bit set of the devices that each task uses on its agent, or 0."""
    others: bytes = b""
    """Index of the second-best agent for each task, or 2³² − 1 if there is none. Empty if these were not computed."""
    other_terms: bytes = b""

    def __len__(self) -> int:
        return int(self.rows.size)


class Policy:
    """The scheduler's state and logic for one term as leader. Only the scheduler's own thread (the policy thread) uses it.

    The arguments exist so that benchmarks can compare it with simpler strategies.

    Args:
        order: The rule for ordering the queue.
        plans: Whether to search for the best order of a small graph's tasks, instead of running the critical path first.
        moves: Whether running attempts may be moved or cloned.
        matches: Whether to optimise the placement of a batch of tasks together, instead of one task at a time.
        speeds: Whether tasks prefer faster agents.
        direct: Whether the state machine may assign tasks by itself.
    """

    def __init__(
        self,
        order: int = col.BY_AREA,
        plans: bool = True,
        moves: bool = True,
        matches: bool = True,
        speeds: bool = True,
        direct: bool = True,
    ) -> None:
        self.view = View(order, plans)
        self._movement = Movement(self.view) if moves else None
        self._prefetcher = Prefetch(self.view)
        self._last_agents = LastAgents(self.view)
        self._deadlines = DeadlineForecast(self.view)
        self._unmatched = UnmatchedClasses(self.view)
        self._trials = Trials(self.view)
        self.direct = DirectAssignment(self.view, self._trials, direct)
        self._speeds = speeds
        self.order = order
        self._matches = matches
        self._slice = self._allocate_slice(np.zeros(0, np.int64))

    def _allocate_slice(self, reserved: col.I64) -> col.Slice:
        """Allocates the scratch arrays for one scheduling pass, sized for the current queue, tenants, nodes and resources.

        `reserved` lists the agents that the previous pass has reserved.
        """
        groups = self.view.groups.root.size
        i64 = np.int64
        tasks = k.DECISION_TASKS
        agents = self.view.fleet.agents
        rows = agents.epoch.size
        partitions = self.view.shares.accounts.turn.size
        reservations = col.Reservations(
            agents=np.pad(reserved, (0, rows - reserved.size)), at=np.zeros(rows, i64), extra=np.zeros_like(agents.total),
            wanted_by=np.zeros(rows, i64), searches=np.zeros(partitions, i64), closed=np.zeros(rows + 1, i64),
        )  # fmt: skip
        return col.Slice(
            task=np.zeros(tasks, i64), agent=np.zeros(tasks, i64), terms=np.zeros((tasks, k.TERMS), np.int16),
            other=np.zeros(tasks, i64), other_terms=np.zeros((tasks, k.TERMS), np.int16), values=np.zeros(groups),
            places=np.zeros((groups, 3), i64), heaps=np.zeros(groups, i64),
            flows=np.zeros((min(groups, partitions * col.LANES * self.view.shares.weight.size), 5), i64),
            job_at=np.zeros(groups, i64), job_running=np.zeros(groups, i64),
            spread=np.zeros(agents.node_total.size, i64), reservations=reservations,
        )  # fmt: skip

    def apply(self, batch: Batch, now_us: int) -> None:
        """Applies a batch of changes at cluster time `now_us` (see `View.apply`)."""
        self.view.apply(batch, now_us)
        if self._movement is not None:
            if batch.reset:
                self._movement = Movement(self.view)
            self._movement.apply(batch, now_us)
        self._prefetcher.apply(batch)
        self._last_agents.apply(batch, now_us)
        self._deadlines.apply(batch, now_us)
        if batch.reset or self.view.have_matches_changed:
            self._unmatched.forget()
        if batch.reset:
            self._trials.clear()
        self.direct.apply(batch)
        self._resize_slice()

    def _resize_slice(self) -> None:
        view = self.view
        room = self._slice
        agents = self.view.fleet.agents
        partitions = view.shares.accounts.turn.size
        if (
            room.values.size != view.groups.root.size
            or len(room.flows) != min(room.values.size, partitions * col.LANES * view.shares.weight.size)
            or room.reservations.searches.size != partitions
            or room.spread.size != agents.node_total.size
            or room.reservations.extra.shape != agents.total.shape
        ):
            self._slice = self._allocate_slice(room.reservations.agents[: view.queue.cell[col.RESERVED_COUNT]])

    def decide(self, now_us: int) -> Decisions | None:
        """Chooses agents for up to DECISION_TASKS tasks and reserves capacity on them. Returns None if no task can be placed.

        `now_us` is the cluster time in microseconds. It is used for waiting times and to expire unconfirmed decisions.
        """
        view = self.view
        view.refresh(now_us)
        self._last_agents.end_patience(now_us)
        if self._speeds:
            self._trials.review(now_us)
        if self._movement is not None and self._movement.has_reservations:
            rows, agents, terms = self._movement.place_reserved(now_us)
            self._resize_slice()
            if rows:
                return self._decisions(np.array(rows, np.int64), np.array(agents, np.int64), np.array(terms, np.int16))
        if view.queue.cell[col.RESERVED_COUNT] > 0:
            # Reservations can end or move without any change in capacity, so the tasks that they held up get another try.
            view.queue.cell[col.STALLED_AT] = view.queue.gangs.blocked[:] = -1
        if view.queue.cell[col.STALLED_COUNT] > 0:
            queue_kernels.unstall(view.tasks, view.queue, view.groups)
        if 0 < view.queue.cell[col.SLACK_AT] <= now_us:
            view.ensure_tasks(k.PROMOTED_MAX)
            self._resize_slice()
            work = np.zeros((view.shares.accounts.turn.size, k.DUE_BINS))
            slack_kernels.promote(view.tasks, view.queue, view.groups, view.fleet.classes, view.shares, now_us, work)
        requeued = self._prefetcher.requeue_first()
        if view.queued == 0:
            view.end_reservations()
            return None
        found = self._slice
        count = self._place(now_us)
        if requeued is not None:
            self._prefetcher.dequeue(*requeued)
            self._resize_slice()
        if count == 0:
            return None
        if self._matches and view.queue.cell[col.SETTLED] == 0:
            self._rematch(found, (count - 1) // k.SLICE_TASKS * k.SLICE_TASKS, count)
        self._last_agents.prefer(found, count)
        if self._speeds and view.speeds.ranking.klass.size:
            self._prefer_faster(found, count)
        if self._trials.due:
            self._trials.give(found, count, now_us)
        decisions = self._decisions(found.task[:count].copy(), found.agent[:count], found.terms[:count])
        others = found.other[:count].astype(np.uint32).tobytes()
        return replace(decisions, others=others, other_terms=found.other_terms[:count].tobytes())

    def _prefer_faster(self, found: col.Slice, count: int) -> None:
        view = self.view
        fleet = view.fleet
        speed_kernels.prefer_faster(
            view.tasks, view.queue, fleet.classes, fleet.agents, fleet.match, fleet.scores, view.speeds.ranking, found, count,
            view.weights, fleet.agent_count,
        )  # fmt: skip

    def _rematch(self, found: col.Slice, first: int, end: int) -> None:
        """Reassigns the placed tasks from index `first` to `end` among the agents, if that improves their total score.

        Only this last batch is optimised, because the tasks in earlier batches did not compete for agents.
        """
        agents = found.agent[first:end]
        terms = found.terms[first:end]
        alone = agents.copy()
        alone_terms = terms.copy()
        if optimize_slice(self.view, found.task[first:end], agents, terms):
            # If the optimiser moved a task, report the agent originally chosen for it as the second-best agent.
            changed = first + np.flatnonzero(alone != agents)
            found.other[changed] = alone[changed - first]
            found.other_terms[changed] = alone_terms[changed - first]

    def _place(self, now_us: int) -> int:
        """Runs the placement kernel and returns the number of tasks placed.

        One call of the kernel can reach its work limit while looking only at tasks that do not fit. It is then called again right
        away, for as long as it gets further into the queue. Waiting would lose that progress, because any change in capacity
        makes the kernel start from the front again.
        """
        view = self.view
        flow_sizes = self._slice.flows[:, 3]
        cell = view.queue.cell
        passed_before = -1
        while True:
            flow_sizes[:] = 0
            count = self._place_once(now_us)
            if count or not flow_sizes.any():
                return count
            passed = int(np.count_nonzero(view.queue.blocked == cell[col.CAPACITY]) + cell[col.STALLED_COUNT])
            passed += int(np.count_nonzero(view.queue.gangs.blocked == cell[col.CAPACITY]))
            if not self._unmatched.find() and passed <= passed_before:
                return 0
            passed_before = passed

    def _place_once(self, now_us: int) -> int:
        view = self.view
        fleet = view.fleet
        found = self._slice
        found.other[:] = -1
        with self._unmatched.skipped():
            return int(decide_kernels.decide(
                view.tasks, view.queue, view.groups, fleet.classes, fleet.agents, fleet.match, view.shares, view.units,
                fleet.scores, found, view.weights, fleet.agent_count, now_us, self.order,
            ))  # fmt: skip

    def prefetch(self, now_us: int) -> Decisions | None:
        """Returns tasks for busy agents to prefetch, or None. Call it when no task can be placed."""
        view = self.view
        if self._movement is not None and self._movement.has_reservations:
            return None
        ending = self._prefetcher.find_ending(now_us)
        if ending is None:
            return None
        if view.queued == 0:
            terms = np.zeros((1, k.TERMS), np.int16)
            better = self._prefetcher.reassign(ending, terms)
            if better is None:
                return None
            row, agent = better
            return self._decisions(np.array([row], np.int64), np.array([agent], np.int64), terms)
        self._resize_slice()
        with self._prefetcher.tentatively_freed(ending):
            count = self._place(now_us)
            if self._speeds:
                self._prefer_faster(self._slice, count)
        found = self._slice
        rows = found.task[:count].copy()
        agents = found.agent[:count].copy()
        terms = found.terms[:count].copy()
        kept = self._prefetcher.assign(rows, agents, now_us)
        return self._decisions(rows[kept], agents[kept], terms[kept]) if kept.any() else None

    def _decisions(self, rows: NDArray[np.int64], agents: NDArray[np.int64], terms: NDArray[np.int16]) -> Decisions:
        view = self.view
        return Decisions(
            rows=rows,
            task_ids=view.task_id(rows),
            epochs=view.tasks.epoch[rows].astype(np.uint32).tobytes(),
            agents=agents.astype(np.uint32).tobytes(),
            agent_epochs=view.fleet.agents.epoch[agents].astype(np.uint64).tobytes(),
            terms=terms.tobytes(),
            devices=view.tasks.devices[rows],
        )

    def warm_up(self) -> None:
        """Calls the kernels that placing a simple task does not use, so that they are compiled in advance (see `warmup.warm`)."""
        view = self.view
        none = np.zeros(0, np.int64)
        group_kernels.reorder(view.tasks, view.queue, view.groups, none, none)
        self._prefetcher.warm_up()
        self._slice.agent[0] = 0
        view.move_placed(self._slice, 0, 0)
        if self._movement is not None:
            self._movement.warm_up()
            self._resize_slice()

    def revoke(self, now_us: int) -> Revocations | None:
        """Returns the attempts to revoke if a check is due, or None. Call it when no task can be placed."""
        movement = self._movement
        if movement is None or now_us < movement.next_check_us or (self.view.held == 0 and not movement.slowed):
            return None
        return movement.find_revocations(now_us)

    def clone(self, now_us: int) -> Clones | None:
        """Returns the speculative second attempts to start for slow tasks, or None.

        Call it after `revoke`, with the same `now_us`.
        """
        if self._movement is None or self.view.held == 0 or self._movement.next_check_us != now_us + k.MOVE_BEAT_US:
            return None
        return self._movement.find_clones(now_us)

    def forecast_deadlines(self, now_us: int) -> Forecasts | None:
        """Returns unreported tasks that are predicted to miss their deadline. Call `mark_reported` after proposing them."""
        return self._deadlines.find_late(now_us)

    def mark_reported(self, forecasts: Forecasts) -> None:
        """Records that these predicted deadline misses were proposed to the log. Call it before the next `apply`."""
        self._deadlines.mark_reported(forecasts)

    def idle_ms(self, now_us: int) -> int:
        """Returns how many milliseconds the policy can wait for a batch before its next timed action is due."""
        cell = self.view.queue.cell
        movement_at = self._movement.next_check_us if self._movement is not None and self.view.held else 0
        opens_at = self.view.fleet.next_uncordon_us(now_us)
        late_at = self._deadlines.next_check_us
        times = (int(cell[col.WAKE_AT]), int(cell[col.SLACK_AT]), movement_at, opens_at, late_at)
        if self.direct.is_reviewing:
            return 1
        times_left_us = [at - now_us for at in times if at > now_us]
        return min(k.IDLE_WAIT_MS, (min(times_left_us, default=k.IDLE_WAIT_MS * 1000) + 999) // 1000)

    def requeue(self, decisions: Decisions) -> None:
        """Puts tasks back in the queue after their assignments could not be proposed to the log."""
        view = self.view
        queue_kernels.requeue(
            view.tasks, view.queue, view.groups, view.fleet.classes, view.fleet.agents, view.shares, decisions.rows
        )

    def expire(self, now_us: int) -> int:
        """Requeues the assignments that have been neither confirmed nor rejected for PENDING_US, and returns their number."""
        view = self.view
        if view.pending == 0:
            return 0
        return int(
            queue_kernels.expire(
                view.tasks, view.queue, view.groups, view.fleet.classes, view.fleet.agents, view.shares, now_us - k.PENDING_US
            )
        )
