"""Tests a pool's decisions, in examples and in a seeded simulation of two processes that race on a fake engine."""

import random
from dataclasses import dataclass, field, replace

import pytest

from taskquorum.pools.decision import AgentView, Memory, Observation, Plan, Policy, decide, has_ended, job_number
from taskquorum.pools.engine import Job, JobState

POLICY = Policy("p", minimum=0, maximum=4, tasks_per_agent=1, idle_s=10, start_timeout_s=60, digest="a", loaded_ms=1)


def job(number: int, state: JobState = "running", problem: str = "", policy: Policy = POLICY, uid: str = "") -> Job:
    uid = uid or f"agent-{number}"
    return Job(policy.job_name(number), uid, state, {"agent": uid, "revision": policy.revision(number)}, problem)


def plan_for(jobs: list[Job], held: dict[int, int | None], ready: int, policy: Policy = POLICY, needed: int = 0) -> Plan:
    agents = {f"agent-{number}": AgentView(count) for number, count in held.items()}
    return decide(policy, Memory(), Observation(jobs, agents, ready, needed), 0)[1]


def test_starting_jobs_and_idle_agents_count_as_capacity_but_busy_ones_do_not() -> None:
    assert plan_for([], {}, ready=100).start == [0, 1, 2, 3]
    assert plan_for([job(0, "pending"), job(1)], {1: 0}, ready=3).start == [2]
    assert plan_for([job(0), job(1)], {0: 1, 1: None}, ready=2).start == [2, 3]


def test_slots_and_resources_decide_how_many_agents_the_tasks_need() -> None:
    wide = replace(POLICY, tasks_per_agent=4)
    assert plan_for([], {}, 5, wide).start == [0, 1]
    assert plan_for([], {}, 5, wide, needed=3).start == [0, 1, 2]


def test_the_minimum_runs_without_demand_and_is_retired_when_it_is_lowered() -> None:
    kept = replace(POLICY, minimum=2)
    assert plan_for([job(1, policy=kept)], {1: 0}, 0, kept).start == [0]
    jobs = [job(0, policy=kept), job(1, policy=kept)]
    assert plan_for(jobs, {0: 0, 1: 0}, 0, replace(kept, minimum=1, loaded_ms=2)).drain == jobs[1:]


def test_an_outdated_job_finishes_its_task_before_it_is_stopped() -> None:
    changed, jobs = replace(POLICY, digest="b", loaded_ms=2), [job(0), job(1, "pending")]
    plan = plan_for(jobs, {0: 1}, 0, changed)
    assert (plan.drain, plan.stop) == (jobs[:1], jobs[1:])
    for held, stopped in ((1, []), (0, jobs[:1])):
        seen = Observation(jobs[:1], {"agent-0": AgentView(held, is_draining=True)}, 0, 0)
        assert decide(changed, Memory(), seen, 0)[1].stop == stopped


def test_a_process_with_an_older_file_leaves_newer_jobs_alone() -> None:
    plan = plan_for([job(7, policy=replace(POLICY, digest="b", maximum=8, loaded_ms=2))], {7: 0}, 0)
    assert plan.drain == plan.stop == []


def test_failures_are_reported_and_retried_one_at_a_time_after_growing_pauses() -> None:
    memory, jobs, started_at = Memory(), list[Job](), list[int]()
    for now in range(500):
        memory, plan = decide(POLICY, memory, Observation(jobs, {}, 100, 100), now)
        assert now == 0 or "failed before its agent registered: ImportError" in plan.problem
        jobs = [one for one in jobs if one not in plan.delete]
        jobs += [job(number, "failed", "ImportError", uid=f"{now}-{number}") for number in plan.start]
        started_at += [now] * len(plan.start)
    assert started_at == [0, 0, 0, 0, 4, 9, 18, 35, 68, 133, 254, 375, 496]
    memory, plan = decide(POLICY, memory, Observation([job(0)], {"agent-0": AgentView(1)}, 100, 100), 500)
    assert (plan.start, plan.problem) == ([1, 2, 3], "")


def test_a_job_that_fails_after_it_has_worked_is_replaced_at_once() -> None:
    plan = plan_for([job(0, "failed", "exit code 137")], {0: None}, ready=1)
    assert (plan.start, len(plan.delete), plan.problem, plan.warnings) == ([1], 1, "", ["the job p-0 failed: exit code 137"])


def test_a_command_that_runs_no_agent_is_reported() -> None:
    assert "Check that its command runs an agent" in plan_for([job(0, "succeeded")], {}, ready=1).problem


@pytest.mark.parametrize(
    ("waiting", "reported_at", "words"),
    [(job(0, "pending", "no GPU"), 0, "cannot start: no GPU"), (job(0, "pending"), 30, "capacity"), (job(0), 30, "`server`")],
)
def test_a_job_without_an_agent_is_reported_and_replaced_after_the_timeout(waiting: Job, reported_at: int, words: str) -> None:
    memory = Memory()
    for now in range(62):
        memory, plan = decide(POLICY, memory, Observation([waiting], {}, 1, 1), now)
        assert (words in plan.problem, plan.stop == [waiting], plan.start) == (now >= reported_at, now >= 60, [])


def test_a_job_that_outlives_its_agent_is_stopped() -> None:
    policy, seen = replace(POLICY, start_timeout_s=600), Observation([job(0)], {"agent-0": AgentView(None)}, 0, 0)
    memory, _ = decide(policy, Memory(), seen, 0)
    assert [decide(policy, memory, seen, now)[1].stop for now in (59, 60)] == [[], [job(0)]]


def test_an_outage_of_the_cluster_does_not_count_against_a_job() -> None:
    seen = Observation([job(0)], {}, 1, 1)
    memory, _ = decide(POLICY, Memory(), seen, 0)
    assert decide(POLICY, memory.after_outage(), seen, 1000)[1].stop == []


@dataclass
class World:
    """An engine that refuses a name twice, with the agents of its jobs and a queue of tasks."""

    rng: random.Random
    jobs: dict[str, Job] = field(default_factory=dict)
    agents: dict[str, AgentView] = field(default_factory=dict)
    ready: int = 0
    completed: int = 0
    created: int = 0

    def live(self) -> int:
        return sum(not has_ended(one) for one in self.jobs.values())

    def observe(self) -> Observation:
        return Observation(list(self.jobs.values()), dict(self.agents), self.ready, self.ready)

    def apply(self, policy: Policy, action: str, target: int | Job) -> None:
        if isinstance(target, int):
            if policy.job_name(target) not in self.jobs:
                self.created += 1
                self.jobs[policy.job_name(target)] = job(target, "pending", policy=policy, uid=str(self.created))
        elif (current := self.jobs.get(target.name)) and current.uid == target.uid:
            if action == "drain":
                self.agents[current.uid] = replace(self.agents[current.uid], is_draining=True)
            elif action == "delete":
                assert has_ended(current)
                del self.jobs[current.name]
            elif not has_ended(current):
                assert not self.agents.get(current.uid, AgentView(0)).is_draining or not self.agents[current.uid].held
                self.jobs[current.name] = replace(current, state="stopping")

    def advance(self, fault_rate: float) -> None:
        for one in list(self.jobs.values()):
            agent = self.agents.get(one.uid)
            if has_ended(one) or self.rng.random() < 0.5:
                continue
            if one.state == "stopping" or self.rng.random() < fault_rate:
                self._end(one, "failed")
            elif one.state == "pending":
                self.jobs[one.name] = replace(one, state="running")
            elif agent is None:
                self.agents[one.uid] = AgentView(0)
            elif agent.held:
                is_done = self.rng.random() < 0.2
                self.completed += is_done
                self.agents[one.uid] = replace(agent, held=int(not is_done))
            elif self.ready and not agent.is_draining:
                self.ready -= 1
                self.agents[one.uid] = replace(agent, held=1)
            elif ".kept" not in one.tags["revision"] and self.rng.random() < 0.2:
                self._end(one, "succeeded")

    def _end(self, one: Job, state: JobState) -> None:
        self.jobs[one.name] = replace(one, state=state)
        if agent := self.agents.get(one.uid):
            self.ready += agent.held or 0
            self.agents[one.uid] = AgentView(None)


@dataclass
class PoolProcess:
    """Carries out its plans slowly, so that they are often out of date."""

    policy: Policy
    memory: Memory = field(default_factory=Memory)
    actions: list[tuple[str, int | Job]] = field(default_factory=list)

    def step(self, world: World, now: float) -> None:
        if self.actions:
            world.apply(self.policy, *self.actions.pop(world.rng.randrange(len(self.actions))))
            return
        self.memory, plan = decide(self.policy, self.memory, world.observe(), now)
        self.actions = [(name, target) for name in ("start", "drain", "stop", "delete") for target in getattr(plan, name)]


@pytest.mark.parametrize("seeds", [range(start, start + 25) for start in range(0, 100, 25)], ids=str)
@pytest.mark.slow_cases
def test_two_racing_processes_keep_the_maximum_finish_the_work_and_leave_no_job(seeds: range) -> None:
    for seed in seeds:
        rng = random.Random(seed)
        world, submitted = World(rng), 0
        policy = replace(POLICY, minimum=rng.randrange(3), maximum=rng.randint(2, 8))
        pools = [PoolProcess(policy), PoolProcess(policy)]
        for now in range(3000):
            is_stormy = now < 400
            if is_stormy and rng.random() < 0.05:
                count = rng.randint(1, 12)
                world.ready, submitted = world.ready + count, submitted + count
            if is_stormy and rng.random() < 0.02:
                maximum = rng.randint(1, 8)
                policy = replace(
                    policy, minimum=rng.randint(0, min(2, maximum)), maximum=maximum, digest=rng.choice("aab"), loaded_ms=now + 2
                )
                pools = [PoolProcess(policy, pool.memory) for pool in pools]
            if is_stormy and rng.random() < 0.03:
                pools[rng.randrange(2)] = PoolProcess(policy)
            for _ in range(3):
                before = world.live()
                pools[rng.random() < 0.15].step(world, now)
                assert world.live() <= max(before, policy.maximum), f"seed {seed}"
            world.advance(0.05 if is_stormy else 0)
            left = {(job_number(one), one.state, one.tags["revision"].split("-")[0]) for one in world.jobs.values()}
            kept = {(number, "running", f"{policy.digest}.kept") for number in range(policy.minimum)}
            if not is_stormy and world.completed == submitted and left == kept:
                break
        else:
            pytest.fail(f"seed {seed}: {world.completed} of {submitted} tasks completed, and the jobs are {world.jobs}")


def test_agents_that_take_no_waiting_task_are_not_capacity_but_do_not_fill_the_pool():
    memory, jobs, agents = Memory(), [job(0)], {"agent-0": AgentView(0)}
    for now in range(60):
        memory, plan = decide(POLICY, memory, Observation(jobs, agents, 1, 1), now)
        agents = {one.uid: AgentView(0) for one in jobs}
        jobs = [*jobs, *map(job, plan.start)]
        assert (len(jobs) > 1) == (now >= 5)
    assert len(jobs) == 3 and "takes none of the waiting tasks" in plan.problem
