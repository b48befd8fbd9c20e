"""Divides the cluster into partitions, which are sets of agents that share no task class.

Each partition has its own fair-share accounts. With one account for the whole cluster, a priority or tenant that is busy on one
set of agents would lose its turn on all the others.
"""

from typing import Final

import numpy as np

from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling.array_growth import grown
from taskquorum_server.scheduling.fleet import Fleet
from taskquorum_server.scheduling.fleet_arrays import filled, zeros
from taskquorum_server.scheduling.kernels.match_kernels import match_mix

FORMS_MAX: Final = 256
"""With more distinct sets of hard requirements in use, the cluster is not divided, because that would take too long."""
PARTITIONS_MAX: Final = 31
"""Any further partitions share the accounts of the last one."""
REVIEW_US: Final = 10_000_000
"""Interval at which classes without tasks stop connecting their agents."""


def no_accounts(classes: int) -> col.Accounts:
    i64 = np.int64
    parties = col.LANES + 1
    return col.Accounts(
        used=np.zeros((1, parties)), last=np.zeros((1, parties)), competed=filled(i64, -2, 1, parties), turn=zeros(i64, 1),
        slots=zeros(i64, 1), critical=zeros(i64, 1), waiting=zeros(i64, parties), partition=zeros(i64, classes),
        reach=zeros(i64, classes), freed_at=zeros(i64, classes),
    )  # fmt: skip


def grown_accounts(f: col.Accounts, rows: int = 0, tenants: int = 0, classes: int = 0) -> col.Accounts:
    both = (rows, col.LANES + tenants)
    return col.Accounts(
        used=grown(f.used, both, 0), last=grown(f.last, both, 0), competed=grown(f.competed, both, -2),
        turn=grown(f.turn, (rows,), 0), slots=grown(f.slots, (rows,), 0), critical=grown(f.critical, (rows,), 0),
        waiting=grown(f.waiting, both[1:], 0), partition=grown(f.partition, (classes,), 0),
        reach=grown(f.reach, (classes,), 0), freed_at=grown(f.freed_at, (classes,), 0),
    )  # fmt: skip


def _connected(able: col.I8, slots: col.I64) -> list[tuple[list[int], int]]:
    """Returns each partition's columns in `able`, and its number of slots."""
    members_by_agents: dict[int, list[int]] = {}
    for position, bits in enumerate(np.packbits(able, axis=0).T):
        agents = int.from_bytes(bits.tobytes())
        members = [position]
        for others in [others for others in members_by_agents if others & agents]:
            agents |= others
            members += members_by_agents.pop(others)
        if agents:
            members_by_agents[agents] = members
    return [(members, int(slots[able[:, members].any(axis=1)].sum())) for members in members_by_agents.values()]


class Partitions:
    """Keeps `Accounts.partition` and `Accounts.reach` up to date. The view owns this object."""

    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        self._is_known = np.zeros(0, np.bool_)
        """Whether the current division takes each class into account."""
        self._has_too_many_forms = False
        self._review_at_us = 0

    def is_outdated(self, arriving: col.I64, have_agents_changed: bool, now_us: int) -> bool:
        """`arriving` holds the classes of the tasks that are about to enter the view."""
        if now_us >= self._review_at_us:
            return True
        if self._has_too_many_forms:
            return False
        return have_agents_changed or self._is_known.size < self._fleet.class_count or not self._is_known[arriving].all()

    def divide(self, f: col.Accounts, t: col.Tasks, in_use: col.I64, now_us: int) -> col.Accounts:
        """Returns the accounts for a new division. `in_use` holds the classes that have tasks."""
        fleet = self._fleet
        form_of = fleet.classes.form[: fleet.class_count]
        if now_us < self._review_at_us:
            in_use = np.concatenate((in_use, np.flatnonzero(self._is_known)))
        else:
            self._review_at_us = now_us + REVIEW_US
        examples = np.full(fleet.form_count + 1, -1)
        examples[form_of[in_use]] = in_use
        forms = np.flatnonzero(examples >= 0)
        was_known = np.pad(self._is_known, (0, form_of.size - self._is_known.size))
        self._is_known = examples[form_of] >= 0
        self._has_too_many_forms = forms.size > FORMS_MAX
        found = []
        reach_of_form = np.zeros(examples.size, np.int64)
        if not self._has_too_many_forms:
            able, slots_of_agent = self._able_agents(examples[forms])
            found = _connected(able, slots_of_agent)
            reach_of_form[forms] = slots_of_agent @ able
        f.reach[: form_of.size] = reach_of_form[form_of]
        if len(found) < 2 and f.turn.size == 1:
            return f  # The cluster has never been divided, so its own accounts suffice.
        f = grown_accounts(f, rows=min(len(found), PARTITIONS_MAX) + 1)
        before = f.partition[: form_of.size].copy()
        row_of_form = np.zeros(examples.size, np.int64)
        sources = np.full(f.turn.size, -1)
        f.slots[1:] = 0
        for number, (members, slots) in enumerate(found, 1):
            row = min(number, PARTITIONS_MAX)
            row_of_form[forms[members]] = row
            sources[row] = before[was_known & (row_of_form[form_of] == row)].max(initial=-1)
            f.slots[row] += slots
        f.partition[: form_of.size] = row_of_form[form_of]
        if not np.array_equal(before, f.partition[: form_of.size]):
            # A partition continues the accounts that its classes had before. If they were not in use, it starts at zero.
            sources[0] = 0
            for array in (f.used, f.last, f.competed, f.turn):
                array[:] = array[sources]
                array[sources < 0] = 0
            self._count_critical_slots(f, t)
        return f

    def _able_agents(self, classes: col.I64) -> tuple[col.I8, col.I64]:
        """Returns whether each live agent can run each class (u8[agents, classes]), and the agents' slots."""
        fleet = self._fleet
        able = np.zeros((fleet.agents.epoch.size, classes.size), np.uint8)
        match_mix(fleet.classes, fleet.agents, fleet.agent_count, classes, able)
        live = fleet.live_agents()
        return able[live], fleet.agents.total[live, 0]

    def _count_critical_slots(self, f: col.Accounts, t: col.Tasks) -> None:
        f.critical[1:] = 0
        if f.critical[0]:
            classes = t.klass[((t.state == col.PENDING) | (t.state == col.HELD)) & (t.priority >= 9)]
            classes = classes[f.partition[classes] > 0]
            np.add.at(f.critical, f.partition[classes], self._fleet.classes.demand[classes, 0])
