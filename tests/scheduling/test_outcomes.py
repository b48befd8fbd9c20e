"""Checks what users see on small fleets, with the real policy, feed and state machine in virtual time."""

import random
from collections import Counter

import pytest

from bench.fleets.measure import VirtualSystem, measure, summary
from bench.fleets.scenarios import SMALL_JOB, Fleet
from bench.fleets.virtual import VirtualCluster
from bench.fleets.work import GPU, Work, Worker

both_paths = pytest.mark.parametrize("is_direct", [True, False], ids=["direct", "scheduled"])


def batch(count, seconds=1.0, **options):
    return [Work(seconds, **options) for _ in range(count)]


def one_by_one(cluster, works):
    """Returns how many of the tasks each agent ran."""
    for work in works:
        cluster.finish(cluster.submit(work))
        cluster.sleep(0.1)
    return ran_on(works)


def ran_on(works):
    return Counter(work.worker.name for work in works)


def endings(works):
    return Counter(attempt.ending for work in works for attempt in work.attempts)


# ---- against a plain queue -----------------------------------------------------------------------


def results(any_level=False, is_direct=True, change=lambda worker: None):
    fleets = [Fleet(seed, number, any_level) for seed in (4, 5) for number in range(8)]
    for fleet in fleets:
        for worker in fleet.workers:
            change(worker)
    return summary([result for fleet in fleets for result in measure(fleet, VirtualSystem(fleet.workers, is_direct))])


@pytest.fixture(scope="module")
def usual():
    return results()


@pytest.mark.slow
def test_jobs_finish_sooner_than_in_a_plain_queue(usual):
    assert usual["all"].choices <= 0.95
    assert usual[SMALL_JOB].choices <= 2.0
    assert results(any_level=True)["all"].choices <= 0.90


def rename(worker):
    worker.name = f"agent-{9 - int(worker.name[-1])}"


def use_memory(worker):
    worker.memory = 0.7


@pytest.mark.parametrize("options", [{"change": rename}, {"change": use_memory}, {"is_direct": False}])
@pytest.mark.slow
def test_names_memory_and_shortcuts_change_little(usual, options):
    assert results(**options)["all"].choices == pytest.approx(usual["all"].choices, abs=0.03)


# ---- choosing an agent ---------------------------------------------------------------------------


@both_paths
def test_the_higher_level_gets_single_tasks(is_direct):
    cluster = VirtualCluster([Worker("a", level=0.8), Worker("b", level=0.9)], is_direct)
    assert one_by_one(cluster, batch(20, level=0.5)) == {"b": 20}


@both_paths
def test_a_better_newcomer_gets_the_work(is_direct):
    cluster = VirtualCluster([Worker("old", level=0.7)], is_direct)
    one_by_one(cluster, batch(40, level=0.5))
    cluster.add(Worker("new", level=0.9))
    cluster.sleep(0.1)
    assert one_by_one(cluster, batch(20, level=0.5)) == {"new": 20}


@both_paths
def test_the_quiet_agent_gets_the_work(is_direct):
    cluster = VirtualCluster([Worker("a", 4, cpu=0.85), Worker("b", 4, cpu=0.02)], is_direct)
    cluster.sleep(4)
    assert one_by_one(cluster, batch(30))["a"] <= 3


@both_paths
@pytest.mark.parametrize("memory", [0.0, 0.7, 1.0])
def test_equal_agents_fill_evenly(is_direct, memory):
    cluster = VirtualCluster([Worker(name, 8, memory=memory) for name in "abc"], is_direct)
    cluster.sleep(10)
    for _ in range(2):
        cluster.finish(works := cluster.submit(*batch(6)))
        assert ran_on(works) == {"a": 2, "b": 2, "c": 2}


@both_paths
@pytest.mark.parametrize("noise", [0.1, 1.0])
def test_chance_does_not_rank_equal_agents(is_direct, noise):
    cluster = VirtualCluster([Worker(name, 8) for name in "abcd"], is_direct)
    draw = random.Random(1)
    works = [Work(draw.lognormvariate(0, noise)) for _ in range(600)]
    for work in works:
        cluster.submit(work)
        cluster.sleep(0.15)
    cluster.finish(works)
    assert max(ran_on(works).values()) < 1.35 * len(works) / 4


@both_paths
def test_the_faster_agent_wins_and_the_slower_is_still_tried(is_direct):
    cluster = VirtualCluster([Worker("a", slowness=3), Worker("b")], is_direct)
    assert one_by_one(cluster, batch(12))["b"] >= 4
    assert 1 <= one_by_one(cluster, batch(150))["a"] <= 8


@both_paths
def test_an_agent_that_has_become_fast_is_found(is_direct):
    changed = Worker("a", slowness=2)
    cluster = VirtualCluster([changed, Worker("b")], is_direct)
    one_by_one(cluster, batch(30))
    changed.slowness = 0.5
    one_by_one(cluster, batch(120))
    assert one_by_one(cluster, batch(20))["a"] >= 18


@both_paths
@pytest.mark.parametrize(("prefers_higher_level", "winner"), [(True, "expert"), (False, "quick")])
def test_speed_decides_only_between_equal_matches(is_direct, prefers_higher_level, winner):
    cluster = VirtualCluster([Worker("expert", level=0.9, slowness=3), Worker("quick", level=0.8)], is_direct)
    options = {"level": 0.5, "prefers_higher_level": prefers_higher_level}
    cluster.finish(cluster.submit(*batch(12, **options)))
    assert one_by_one(cluster, batch(10, **options)) == {winner: 10}


def test_no_task_waits_for_a_faster_agent():
    cluster = VirtualCluster([Worker("fast"), Worker("slow", slowness=6)])
    cluster.finish(cluster.submit(*batch(30)))
    cluster.finish(works := cluster.submit(*batch(2)))
    assert works[0].start == pytest.approx(works[1].start, abs=0.01)


def test_a_task_resumes_on_its_agent_although_another_is_faster():
    cluster = VirtualCluster([Worker("fast"), Worker("slow", slowness=3)])
    cluster.finish(cluster.submit(*batch(16, sleep_s=5)))
    cluster.finish(works := cluster.submit(*batch(2, sleep_s=5)))
    assert all(work.attempts[0].worker is work.attempts[1].worker for work in works)
    assert ran_on(works) == {"fast": 1, "slow": 1}


def test_speed_includes_the_work_before_a_wait():
    cluster = VirtualCluster([Worker("a", slowness=3), Worker("b")])
    for _ in range(3):
        cluster.finish(cluster.submit(*batch(2, sleep_s=5)))
    assert one_by_one(cluster, batch(10, sleep_s=1)) == {"b": 10}


# ---- the order of the queue ----------------------------------------------------------------------


def gather(children):
    return Work(task_type="supervise", gathers=[children])


@pytest.mark.parametrize("big_form", ["gather", "graph", "tasks"])
def test_a_small_job_does_not_wait_behind_a_big_one(big_form):
    cluster = VirtualCluster([Worker("a", 4, ("job",)), Worker("boss", 2, ("supervise",))])
    big = batch(200)
    if big_form == "graph":
        cluster.submit_graph([big])
    else:
        cluster.submit(*([gather(big)] if big_form == "gather" else big))
    cluster.sleep(2.5)
    assert cluster.finish(cluster.submit(gather(batch(2)))) < 2


def test_a_gather_and_a_stream_of_single_tasks_share_the_agents():
    cluster = VirtualCluster([Worker("a", 4, ("job",)), Worker("boss", 2, ("supervise",))])
    cluster.submit(gather(children := batch(100)))
    singles = batch(80)
    for single in singles:
        cluster.submit(single)
        cluster.sleep(0.25)
    assert 36 <= sum(bool(child.status) for child in children) <= 44
    cluster.finish(singles)
    assert sorted(singles, key=lambda work: work.start) == singles


@pytest.mark.parametrize(("task_type", "limit_s"), [("ping", 3), ("job", 6)])
def test_one_long_task_does_not_hold_up_other_single_tasks(task_type, limit_s):
    cluster = VirtualCluster([Worker("a", 4, ("job", "ping")), Worker("boss", 2, ("supervise",))])
    cluster.submit(Work(100), *[gather(batch(30)) for _ in range(12)])
    cluster.sleep(10)
    works = cluster.submit(Work(0.01, task_type, is_announced=True))
    assert cluster.finish(works) < limit_s


def test_a_higher_priority_goes_first_although_its_job_has_more_tasks_running():
    cluster = VirtualCluster([Worker("a", 4, ("job",)), Worker("boss", 2, ("supervise",))])
    cluster.submit(*(urgent := batch(20, priority=3)))
    cluster.submit(gather(children := batch(2)))
    cluster.finish(children + urgent)
    assert min(child.start for child in children) >= max(work.start for work in urgent)


def test_the_tasks_of_a_concurrency_key_keep_their_order_across_jobs():
    cluster = VirtualCluster([Worker("a", 4, ("job",)), Worker("boss", 2, ("supervise",))])
    keyed = batch(6, key="k")
    cluster.submit(gather([Work(30), *keyed[:5]]))
    cluster.sleep(0.5)
    cluster.submit(gather(keyed[5:]))
    cluster.finish(keyed)
    assert sorted(keyed, key=lambda work: work.start) == keyed


def test_more_jobs_than_the_queue_tells_apart_all_finish_without_an_idle_slot():
    cluster = VirtualCluster([Worker("a", 50, ("job",)), Worker("boss", 50, ("supervise",))])
    assert cluster.finish(cluster.submit(*[gather(batch(1)) for _ in range(800)])) < 17


@pytest.mark.parametrize("count", [1, 4, 20])
def test_easy_tasks_leave_the_expert_to_the_hard_ones(count):
    slots = min(count, 4)
    cluster = VirtualCluster([Worker("expert", slots, level=0.9), Worker("junior", slots, level=0.5)])
    assert cluster.finish(cluster.submit(*batch(count, level=0.3), *batch(count, level=0.8))) < count / slots + 0.5


def test_a_gpu_agent_starts_with_the_gpu_tasks():
    cluster = VirtualCluster([Worker("cpu"), Worker("gpu", gpus=1)])
    assert cluster.finish(cluster.submit(*batch(16, 0.5), *batch(8, task_type="train", gpu_milli=GPU))) < 8.5


def test_scarce_work_does_not_starve_a_task_whose_other_agent_is_busy():
    cluster = VirtualCluster([Worker("cpu"), Worker("gpu", gpus=1)])
    cluster.submit(Work(500, task_type="long"), *batch(100, task_type="train", gpu_milli=GPU))
    cluster.sleep(3)
    assert cluster.finish(cluster.submit(Work(0.1))) < 4


def time_beside_backlog(backlog_tenant="default", **options):
    cluster = VirtualCluster([Worker("a", 2), Worker("b", 2)])
    cluster.submit(*batch(300, 0.5, priority=-10, tenant=backlog_tenant))
    cluster.sleep(2.2)
    works = cluster.submit(*batch(16, 0.5, **options))
    seconds = cluster.finish(works)
    assert {work.status for work in works} == {"completed"}
    return seconds


def test_a_higher_priority_or_a_deadline_does_not_slow_a_batch():
    times = [time_beside_backlog(priority=priority) for priority in (0, 5, 10)]
    assert times[2] <= times[1] + 0.01 <= times[0] + 0.02
    assert time_beside_backlog(priority=5, deadline_s=times[1] + 0.1) <= times[1] + 0.01


def test_critical_tasks_leave_most_slots_to_another_tenant():
    assert time_beside_backlog("other", priority=10) >= 7


def test_a_batch_meets_a_deadline_that_is_easy_to_meet():
    cluster = VirtualCluster([Worker("a"), Worker("b")])
    cluster.submit(*batch(100))
    cluster.sleep(3)
    cluster.finish(works := cluster.submit(*batch(8, deadline_s=12)))
    assert [work.status for work in works] == ["completed"] * 8


@both_paths
def test_the_holder_of_a_claim_goes_first_for_an_urgent_waiter_but_preempts_nothing(is_direct):
    cluster = VirtualCluster([Worker("a", 2)], is_direct)
    backlog = cluster.submit(*batch(100, 2, preemptible=True), Work(writes="doc"))
    cluster.sleep(4.1)
    cluster.submit(urgent := Work(writes="doc", priority=10))
    cluster.run_until(lambda: backlog[-1].attempts, 3)
    assert not endings(backlog)["revoked"]
    assert cluster.finish([urgent]) < 4


def test_short_tasks_overtake_those_that_work_long_before_a_wait():
    cluster = VirtualCluster([Worker("a", 2), Worker("b", 2)])
    long = {"task_type": "long", "sleep_s": 2.5}
    cluster.finish(cluster.submit(*batch(4, 2, **long), *batch(4, 0.5)))
    cluster.submit(*batch(16, 2, **long))
    cluster.sleep(0.5)
    assert cluster.finish(cluster.submit(*batch(2, 0.5))) < 2.2


def test_failures_do_not_shorten_the_predicted_duration():
    cluster = VirtualCluster([Worker("a")])
    cluster.finish(cluster.submit(*batch(4, 2), *batch(6, is_invalid=True)))
    [work] = cluster.submit(Work(2))
    cluster.sleep(0.1)
    assert cluster.explain(work)["predicted"]["p50_ms"] == pytest.approx(2_000, rel=0.05)


# ---- failures ------------------------------------------------------------------------------------


def test_a_retry_reaches_the_healthy_agent():
    broken = [Worker(name, level=0.9, is_broken=True) for name in "ab"]
    cluster = VirtualCluster([*broken, Worker("healthy", level=0.6)])
    cluster.finish(works := cluster.submit(Work(level=0.3)))
    assert [attempt.worker.name for attempt in works[0].attempts] == ["a", "b", "healthy"]


@pytest.mark.parametrize(("busy_s", "deadline_s", "status"), [(5, None, "completed"), (100, None, "failed"), (100, 10, "failed")])
def test_the_last_attempt_waits_a_while_for_an_untried_agent(busy_s, deadline_s, status):
    cluster = VirtualCluster([Worker("healthy")])
    cluster.submit(Work(busy_s))
    cluster.sleep(0.1)
    cluster.add(Worker("broken", is_broken=True))
    [work] = cluster.submit(Work(deadline_s=deadline_s))
    cluster.sleep(2)
    assert "failed_before" in [blocked["constraint"] for blocked in cluster.explain(work)["agents"]["blocked"]]
    assert cluster.finish([work]) < 32
    assert (work.status, len(work.attempts)) == (status, 3)


def beside_a_busy_agent():
    cluster = VirtualCluster([Worker("healthy", types=("job",)), Worker("boss", 2, ("supervise",))])
    cluster.submit(Work(100))
    cluster.sleep(0.1)
    cluster.add(Worker("broken", types=("job",), is_broken=True))
    return cluster


def test_the_last_attempt_does_not_wait_with_a_concurrency_key_or_under_a_parents_deadline():
    cluster = beside_a_busy_agent()
    assert cluster.finish(cluster.submit(Work(key="k"))) < 2
    cluster.submit(Work(task_type="supervise", deadline_s=15, gathers=[children := batch(1)]))
    assert cluster.finish(children) < 2


def test_the_last_attempt_stops_waiting_when_the_untried_agent_leaves():
    cluster = beside_a_busy_agent()
    works = cluster.submit(Work())
    cluster.sleep(2)
    cluster.agents.pop("healthy").leave()
    assert cluster.finish(works) < 2


def test_an_agent_that_blames_the_input_is_paused_beside_one_that_gets_further():
    cluster = VirtualCluster([Worker("healthy"), Worker("broken", is_broken=True, blames_input=True)])
    works = cluster.submit(*batch(30, 4))
    cluster.sleep(4.5)
    assert endings(works)["failed"] <= 8


def test_bad_input_pauses_no_agent():
    cluster = VirtualCluster([Worker("large", 16), Worker("small")])
    cluster.finish(cluster.submit(*batch(8, is_invalid=True)))
    assert cluster.finish(cluster.submit(*batch(16, 0.5))) < 1


# ---- moves and devices ---------------------------------------------------------------------------


def preempt(cluster, running, **options):
    cluster.submit(*running)
    cluster.sleep(1)
    return cluster.finish(cluster.submit(Work(0.1, priority=10, **options)))


def test_preemption_takes_another_victim_than_an_open_effect():
    paying, other = Work(20, is_effect=True, preemptible=True), Work(20, priority=1, preemptible=True)
    assert preempt(VirtualCluster([Worker("a", 2)]), [other, paying]) < 2
    assert (paying.attempts[0].ending, other.attempts[0].ending) == ("", "revoked")


def test_preemption_waits_for_an_effect():
    paying = Work(20, is_effect=True, preemptible=True)
    assert preempt(VirtualCluster([Worker("a")]), [paying]) > 19
    assert endings([paying]) == {"completed": 1}


@pytest.mark.parametrize(("preemptible", "with_single", "revoked"), [(True, True, 0), (True, False, 1), (False, False, 0)])
def test_a_gang_is_preempted_last_and_only_if_it_allows_that(preemptible, with_single, revoked):
    members = batch(2, 20, gang=("pair", 2), preemptible=preemptible, priority=-5)
    singles = batch(with_single, 20, preemptible=True)
    preempt(VirtualCluster([Worker("a", 2 + with_single)]), members + singles)
    assert endings(members)["revoked"] == revoked


@pytest.mark.parametrize(("preemptible", "revoked"), [(True, 2), (False, 0)])
def test_a_large_task_preempts_several_preemptible_ones(preemptible, revoked):
    running = batch(6, 60, preemptible=preemptible)
    seconds = preempt(VirtualCluster([Worker("a", 3), Worker("b", 3)]), running, slots=2)
    assert endings(running)["revoked"] == revoked
    assert (seconds < 2) == preemptible


def test_preemption_frees_room_on_one_gpu():
    running = [Work(60, gpu_milli=milli, preemptible=True) for milli in (600, 600, 300)]
    assert preempt(VirtualCluster([Worker("a", 3, gpus=2)]), running, gpu_milli=500) < 2
    assert running[2].attempts[0].ending == ""


def test_a_new_leader_knows_which_gpus_are_in_use():
    cluster = VirtualCluster([Worker("a", 4, gpus=2)])
    for seconds, milli in ((1, 600), (30, 400), (30, 500)):
        cluster.submit(Work(seconds, gpu_milli=milli))
        cluster.sleep(0.1)
    cluster.sleep(2)
    cluster.node.elect()
    assert cluster.finish(cluster.submit(Work(gpu_milli=GPU))) > 27


def test_used_memory_does_not_keep_a_straggler_from_being_cloned():
    slow = Worker("a", memory=0.6)
    cluster = VirtualCluster([slow, Worker("b", memory=0.6)])
    cluster.finish(cluster.submit(*batch(8, idempotent=True)))
    slow.slowness = 100
    assert cluster.finish(cluster.submit(*batch(2, idempotent=True))) < 20
