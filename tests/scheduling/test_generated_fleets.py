"""Runs random work on generated fleets, with the real policy, feed and state machine in virtual time.

The scripted agents themselves check that no slot or GPU is overfilled. Set FLEETS to run more than the default number of fleets.
"""

import os
import random
from contextlib import contextmanager
from dataclasses import replace
from itertools import groupby

import pytest

from bench.fleets.virtual import VirtualCluster
from bench.fleets.work import GPU, Work, Worker
from taskquorum_server.node import commands as cmd

pytestmark = pytest.mark.parametrize("seed", range(int(os.environ.get("FLEETS", "40"))))

TYPES = ("text", "code")
CHECK_S = 0.37
WEIGHTS = {-5: 1, 0: 2, 8: 4}
TURNS_AHEAD_MAX = 2
"""The number of tasks by which one tenant or priority may get ahead of another (docs/internals/scheduler.md).

The count is weighted: a task of the side with the lower weight counts as 1, and a task with twice that weight as 0.5.
"""


def draw_worker(draw, name):
    return Worker(
        name,
        slots=draw.choice((1, 1, 2, 4)),
        types=draw.choice(((), (), TYPES[:1], TYPES[1:])),
        level=draw.choice((0.5, 0.9)),
        gpus=draw.choice((0, 0, 1, 2)),
        slowness=draw.choice((1, 1, 2, 5)),
        cpu=draw.choice((0, 0.8)),
        memory=draw.choice((0, 0.7)),
        is_broken=draw.random() < 0.15,
        prefetches=draw.random() < 0.3,
    )


def draw_work(draw, workers):
    """Returns a task that some agent can run."""
    options = {
        "level": (0.3, 0.8), "slots": (2,), "gpu_milli": (300, 600, GPU, 2 * GPU), "priority": (-10, 3, 6, 10),
        "tenant": ("other",), "preemptible": (True,), "idempotent": (True,), "key": ("a", "b"), "writes": ("doc",),
        "is_effect": (True,), "is_invalid": (True,), "sleep_s": (0.5,), "deadline_s": (20, 200), "per_minute": (60,),
    }  # fmt: skip
    while True:
        chosen = {name: draw.choice(values) for name, values in options.items() if draw.random() < 0.18}
        work = Work(draw.choice((0.2, 1, 4)), draw.choice(TYPES), **chosen)
        if any(worker.places(work) for worker in workers):
            return work


def submit_something(cluster, draw, workers, excluded):
    shape = draw.choice(("tasks", "tasks", "tasks", "gather", "graph", "gang"))
    works = [draw_work(draw, workers) for _ in range(draw.choice((1, 1, 2, 6)))]
    if shape == "tasks":
        cluster.submit(*works)
        able = [worker.name for worker in workers if worker.places(works[0])]
        if len(able) > 1 and draw.random() < 0.15 and cluster.status_of(works[0]) == "ready":
            excluded[works[0]] = draw.choice(able)
            cluster.accept(cmd.Reschedule(works[0].id, [excluded[works[0]]]))
        return works
    if shape == "gang":
        name = f"gang-{len(cluster.works)}"
        members = [Work(2, works[0].task_type, gang=(name, 2), preemptible=works[0].preemptible) for _ in range(2)]
        return cluster.submit(*members) if sum(worker.places(members[0]) for worker in workers) >= 2 else []
    for work in works:
        work.tenant = "default"
    if shape == "graph":
        return [cluster.submit_graph([works[:1], works[1:]])]
    return cluster.submit(Work(task_type="supervise", gathers=[works]))


def is_true(cluster, reason, work, worker, excluded):
    """Returns whether a reason for keeping a task off an agent with enough free slots is justified."""
    unfinished = [other for other in cluster.works.values() if not other.status]
    failures = [(one, attempt) for one in cluster.works.values() for attempt in one.attempts if attempt.ending == "failed"]
    failed_here = [one for one, attempt in failures if attempt.worker is worker]
    large = [other for other in unfinished if other.slots > 1 or other.gpu_milli or other.gang]
    uses_gpus = work.gpu_milli and any(one.gpu_milli and one.attempts and one.worker is worker for one in unfinished)
    return {
        "failing": len(failed_here) >= 3,
        "failed_before": work in failed_here,
        "excluded": excluded.get(work) == worker.name,
        "reserved": any(other is not work and worker.places(other) for other in large),
        "busy": uses_gpus,
        "devices": uses_gpus,
    }.get(reason)


def check_waits(cluster, excluded):
    """Fails if a task waits beside an agent that has room for it, unless `explain` gives a true reason."""
    for work in [work for work in cluster.works.values() if not work.status]:
        roomy = [agent for agent in cluster.agents.values() if agent.worker.places(work) and agent.free_slots >= work.slots]
        if not roomy or (found := cluster.explain(work))["state"] != "queued":
            continue
        held_back = {reason["constraint"] for reason in found["held_back"]}
        if ("concurrency" in held_back and work.key) or ("rate" in held_back and work.per_minute):
            continue
        lacks = {one["agent_id"]: [lack["constraint"] for lack in one["lacks"]] for one in found["candidates"]}
        usable_slots = sum(
            agent.free_slots
            for agent in roomy
            if not any(is_true(cluster, reason, work, agent.worker, excluded) for reason in lacks[agent.worker.name])
        )
        needed = work.gang[1] if "gang" in held_back else 1
        assert usable_slots < needed, f"{work} waits beside an agent with room: {lacks}"


def check_attempts(cluster, workers, had_new_leader, excluded):
    for work in cluster.works.values():
        endings = [attempt.ending for attempt in work.attempts]
        failed_on = {attempt.worker for attempt in work.attempts if attempt.ending == "failed"}
        assert endings.count("failed") <= 3
        was_stopped_by_policy = work.deadline_s is None
        assert not was_stopped_by_policy or "revoked in an effect" not in endings, f"{work} was interrupted in an effect"
        if endings.count("failed") == 3 and not had_new_leader and work not in excluded:
            last = work.attempts[-1]
            untried = [worker for worker in workers if worker.places(work) and worker not in failed_on and not worker.is_broken]
            wasted = last.worker in {attempt.worker for attempt in work.attempts[:-1]} and work.deadline_s is None
            assert not (wasted and untried) or last.start > work.attempts[-2].end + 29, f"{work} never tried {untried}"


@contextmanager
def shown_on_failure(cluster, workers):
    try:
        yield
    except (AssertionError, TimeoutError, RuntimeError) as error:
        lines = [f"At {cluster.now:.2f} s, the fleet is:", *map(str, workers), "The tasks are:"]
        for work in cluster.works.values():
            changed = {name: value for name, value in vars(work).items() if value and name not in ("attempts", "id", "gathers")}
            attempts = [f"{one.worker.name} from {one.start:.2f} ({one.ending or 'running'})" for one in work.attempts]
            lines.append(f"{changed}: {', '.join(attempts) or 'never started'}")
        error.add_note("\n".join(lines))
        raise


@pytest.mark.slow_cases
def test_all_work_ends_safely_and_no_task_waits_without_a_reason(seed):
    draw = random.Random(seed)
    workers = [draw_worker(draw, f"agent-{number}") for number in range(draw.randint(2, 6))]
    cluster = VirtualCluster([*workers, Worker("boss", 2, ("supervise",))], is_direct=draw.random() < 0.8)
    has_elections = draw.random() < 0.3
    submitted = []
    excluded = {}

    def check():
        cluster.later(CHECK_S, check)
        cluster.after_turn = check_once

    def check_once():
        cluster.after_turn = lambda: None
        check_waits(cluster, excluded)

    with shown_on_failure(cluster, workers):
        check()
        for _ in range(25):
            submitted += submit_something(cluster, draw, workers, excluded)
            if has_elections and draw.random() < 0.15:
                cluster.node.elect()
            if draw.random() < 0.04:
                cluster.add(draw.choice(workers))
            cluster.sleep(draw.choice((0, 0.3, 2)))
        cluster.finish(submitted, 3_000)
        check_attempts(cluster, workers, has_elections, excluded)


def test_work_for_other_agents_neither_reorders_nor_starves(seed):
    """The agents for `code` are always overloaded. Those for `text` first get a random history."""
    draw = random.Random(seed)
    home = [Worker(f"home-{at}", draw.choice((1, 2, 4) if at else (2, 4)), ("text",)) for at in range(draw.randint(1, 3))]
    away = [replace(draw_worker(draw, f"away-{at}"), types=("code",)) for at in range(draw.randint(1, 3))]
    # Direct assignment would give the idle slots to whichever rival is submitted first.
    cluster = VirtualCluster(home + away, is_direct=False)

    def overload():
        cluster.later(1, overload)
        if sum(work.task_type == "code" and not work.status for work in cluster.works.values()) < 16:
            cluster.submit(replace(draw_work(draw, away), seconds=draw.choice((0.25, 4, 64)), writes="", key=""))

    def text(seconds, **options):
        return Work(seconds, "text", is_announced=True, **options)

    with shown_on_failure(cluster, home + away):
        overload()
        history = [text(0.25, priority=draw.choice((-5, 0, 3, 8, 9)), tenant=draw.choice("ab")) for _ in range(12)]
        for work in history:
            cluster.submit(work)
            cluster.sleep(0.25)
        cluster.finish(history)

        # Two priority classes or two tenants share the agents by their weights. A tenant also owes whatever it used here while
        # the other tenant waited in a lower class, which is at most all that it has used here.
        parties = draw.choice([[(priority, "a") for priority in draw.sample(sorted(WEIGHTS), 2)], [(0, "a"), (0, "b")]])
        rivals = cluster.submit(*[text(2, priority=priority, tenant=tenant) for priority, tenant in parties for _ in range(16)])
        cluster.finish(rivals)
        turns = dict.fromkeys(parties, 0.0)
        least = min(WEIGHTS[priority] for priority, _ in parties)
        for _, together in groupby(sorted(rivals, key=lambda work: work.start), lambda work: round(work.start, 1)):
            for work in together:
                turns[work.priority, work.tenant] += least / WEIGHTS[work.priority]
            behind, ahead = sorted(parties, key=turns.get)
            if turns[ahead] >= 16 * least / WEIGHTS[ahead[0]] or turns[behind] >= 16 * least / WEIGHTS[behind[0]]:
                break
            debt = 0 if behind[1] == ahead[1] else sum(work.tenant == behind[1] for work in history) / 8
            assert turns[ahead] - turns[behind] <= TURNS_AHEAD_MAX + debt, turns

        # A large task is not overtaken by more small tasks than the other slots can run while it collects its own.
        slots = sum(worker.slots for worker in home)
        cluster.submit(text(0.5, priority=-5))
        cluster.sleep(0.25)
        small = cluster.submit(*[text(0.5, priority=-5) for _ in range(6 * slots)])
        cluster.sleep(0.1)
        [large] = cluster.submit(text(0.25, priority=8, slots=2))
        cluster.finish([large, *small])
        assert sum(large.submitted < work.start < large.start for work in small) <= slots + TURNS_AHEAD_MAX
