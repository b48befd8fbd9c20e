"""Checks on generated fleets that no agent idles without a reason, and that unrelated work does not change the order.

Set FLEETS to run more than the default number of fleets.
"""

import os
import sys
from pathlib import Path

import pytest

sys.path.insert(0, str(Path(__file__).parent))

from fleets import LARGE, PLACES, TICK_US, Fleet, Job, can_seat

pytestmark = pytest.mark.parametrize("seed", range(int(os.environ.get("FLEETS", "30"))))

HOME, AWAY = 0, 1
WEIGHTS = {-5: 1, 0: 2, 8: 4}
TURNS_AHEAD_MAX = 2
"""The number of tasks by which one tenant or priority may get ahead of another (docs/internals/scheduler.md).

The count is weighted: a task of the side with the lower weight counts as 1, and a task with twice that weight as 0.5.
"""
TICKS_MAX = 2_000


def can_ever_start(fleet, job):
    jobs = job.gang or [job]
    is_complete = set(jobs) <= set(fleet.waiting.values()) and len(jobs) <= PLACES.get(job.limit, len(jobs))
    return is_complete and can_seat(jobs, {worker: worker.slots for worker in fleet.workers})


def is_true(fleet, reason, job, worker):
    """Returns whether a reason for keeping a job off a worker with room is justified."""
    if reason == "failing":
        return worker.is_broken and len(fleet.workers_of(job.site)) > 1
    if reason == "reserved":
        large = [other for other in fleet.waiting.values() if (other.gang or other.kind == LARGE) and other.suits(worker)]
        others = [other for other in large if other not in (job.gang or [job])]
        return any(can_ever_start(fleet, other) and not fleet.is_limited(other.gang or [other]) for other in others)
    return False


def check_waits(fleet):
    free = {worker: worker.slots - worker.used for worker in fleet.workers}
    for job in [job for job in fleet.waiting.values() if can_seat([job], free)]:
        jobs, found = job.gang or [job], fleet.explain(job)
        assert found["held_back"] or not found["agents"]["feasible"], f"{job} waits without an explanation"
        if fleet.is_limited(jobs) or not can_ever_start(fleet, job):
            continue
        usable = dict(free)
        for member in jobs:
            lacks = {one["agent_id"]: one["lacks"] for one in fleet.explain(member)["candidates"]}
            for worker in fleet.workers:
                if any(is_true(fleet, lack["constraint"], member, worker) for lack in lacks[worker.name]):
                    usable[worker] = 0
        assert not can_seat(jobs, usable), f"{job} waits beside an idle agent"


def run_until(fleet, is_done, each_tick):
    for _ in range(TICKS_MAX):
        if is_done():
            return
        each_tick()
    pytest.fail(f"these tasks starve: {[job for job in fleet.waiting.values() if can_ever_start(fleet, job)][:3]}")


def test_no_task_waits_beside_an_idle_agent_without_a_true_reason(seed):
    fleet = Fleet(seed)

    def tick():
        fleet.tick()
        check_waits(fleet)

    for _ in range(15):
        for _ in range(fleet.random.choice((0, 1, 1, 4))):
            fleet.submit_random(fleet.random.choice((HOME, AWAY)))
        if fleet.random.random() < 0.3:
            fleet.cancel_random()
        tick()
    run_until(fleet, lambda: not any(can_ever_start(fleet, job) for job in fleet.waiting.values()), tick)


def test_work_for_other_agents_neither_reorders_nor_starves(seed):
    """One site is always overloaded. The other has a random history, which may leave tasks that can never start."""
    fleet = Fleet(seed)
    draw, slots = fleet.random, sum(worker.slots for worker in fleet.workers_of(HOME))
    for worker in fleet.workers_of(HOME):
        worker.is_broken = False

    def tick():
        if sum(job.site == AWAY and can_ever_start(fleet, job) for job in fleet.waiting.values()) < 8:
            fleet.submit_random(AWAY, ticks=(1, 16, 256))
        fleet.tick()

    def finish_home():
        run_until(fleet, lambda: not any(job.site == HOME and can_ever_start(fleet, job) for job in fleet.waiting.values()), tick)
        run_until(fleet, lambda: all(job.site != HOME for job in fleet.running), tick)

    for _ in range(12):
        fleet.submit_random(HOME, ticks=(1,))
        tick()
    finish_home()

    # Two priority classes or two tenants share the site by their weights. A tenant also owes whatever it used on this site
    # while the other tenant waited in a lower class, which is at most all that it has used here.
    owed = [sum(job.slots for job in fleet.started if (job.site, job.tenant) == (HOME, tenant)) / 8 for tenant in range(2)]
    parties = draw.choice([[(priority, 0) for priority in draw.sample(sorted(WEIGHTS), 2)], [(0, 0), (0, 1)]])
    rivals = [
        fleet.submit(Job(HOME, priority=one, tenant=two, duration_us=8 * TICK_US)) for one, two in parties for _ in range(16)
    ]
    finish_home()
    turns, least = dict.fromkeys(parties, 0.0), min(WEIGHTS[priority] for priority, _ in parties)
    for job in [job for job in fleet.started if job in rivals][:16]:
        turns[job.priority, job.tenant] += least / WEIGHTS[job.priority]
        behind, ahead = sorted(parties, key=turns.get)
        debt = 0 if behind[1] == ahead[1] else owed[behind[1]]
        assert turns[ahead] - turns[behind] <= TURNS_AHEAD_MAX + debt, turns

    # A large task is not overtaken by more small tasks than the other slots can run while it collects its own.
    small = [fleet.submit(Job(HOME, priority=-5, duration_us=2 * TICK_US))]
    tick()
    small += [fleet.submit(Job(HOME, priority=-5, duration_us=2 * TICK_US)) for _ in range(6 * slots)]
    tick()
    large, before = fleet.submit(Job(HOME, LARGE, priority=8)), len(fleet.started)
    run_until(fleet, lambda: large.attempts, tick)
    assert sum(job in small for job in fleet.started[before : fleet.started.index(large)]) <= slots + TURNS_AHEAD_MAX
