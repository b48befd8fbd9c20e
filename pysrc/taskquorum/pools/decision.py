"""Decides which jobs a pool starts, stops and deletes. The function `decide` does no I/O and reads no clock.

`Memory` is never stored. Losing it in a restart only resets the timers and the backoff.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from taskquorum.pools.engine import Job

BACKOFF_S_MIN: Final = 2.0
BACKOFF_S_MAX: Final = 120.0
FORGET_FAILURES_S: Final = 600.0
SLOW_START_S: Final = 30.0
"""Time after which a job without an agent is reported, even if the engine names no problem."""
LINGER_S: Final = 60.0
"""Time after which a job is stopped if its agent has left or lost its lease, but its process has not ended."""
PASSED_OVER_S: Final = 5.0
"""An agent that stays idle beside ready tasks for this long evidently may not take them."""
STARTS_MAX: Final = 20
"""Number of jobs that one round creates, so that a failure is noticed before a large pool has been filled."""


@dataclass(frozen=True, slots=True)
class Policy:
    """The settings that decisions depend on."""

    name: str
    minimum: int
    maximum: int
    tasks_per_agent: int
    idle_s: float
    start_timeout_s: float
    digest: str
    loaded_ms: int
    """When this process read the settings. Of two processes with different files, the later one replaces the other's jobs."""

    def job_name(self, number: int) -> str:
        return f"{self.name}-{number}"

    def revision(self, number: int) -> str:
        """Returns the `revision` tag of a new job. Jobs below the minimum differ, because they do not leave when idle."""
        return f"{self.digest}{'.kept' if number < self.minimum else ''}-{self.loaded_ms}"


@dataclass(frozen=True, slots=True)
class AgentView:
    """An agent that has registered at some time."""

    held: int | None
    """Number of tasks that it holds, or None if it has left or lost its lease."""
    is_draining: bool = False


@dataclass(frozen=True, slots=True)
class Observation:
    """The state of the engine and the cluster in one round."""

    jobs: Sequence[Job]
    agents: Mapping[str, AgentView]
    """The agents by id. A job's tag `agent` has the id of its agent."""
    ready: int
    agents_needed: int
    """Number of agents that the ready and the running tasks need to run at the same time."""


@dataclass(frozen=True, slots=True)
class Tracked:
    """What earlier rounds have seen of one job."""

    has_registered: bool = False
    without_agent_since: float | None = None
    is_stopped: bool = False
    has_ended: bool = False
    idle_since: float | None = None
    """Since when the agent has been idle while tasks were ready."""
    is_unproven: bool = False
    """True if the job was started for the tasks that are still waiting, and has taken none of them."""


@dataclass(frozen=True, slots=True)
class Backoff:
    """The failures since an agent last started."""

    failures: int = 0
    retry_at: float = -math.inf
    problem: str = ""

    def failed(self, problem: str, now: float) -> Backoff:
        """Records a failure. Jobs that were started together and fail during the same pause count once."""
        if now < self.retry_at:
            return replace(self, problem=problem)
        return Backoff(self.failures + 1, now + min(BACKOFF_S_MIN * 2 ** min(self.failures, 16), BACKOFF_S_MAX), problem)


@dataclass(frozen=True, slots=True)
class Memory:
    """The values that one round passes on to the next."""

    jobs: Mapping[str, Tracked] = field(default_factory=dict[str, Tracked])
    """The jobs by uid."""
    backoff: Backoff = Backoff()
    last_demand_at: float | None = None

    def after_outage(self) -> Memory:
        """Restarts the timers, because no agent can register while the cluster is unreachable."""
        jobs = {uid: replace(job, without_agent_since=None) for uid, job in self.jobs.items()}
        return replace(self, jobs=jobs, last_demand_at=None)


@dataclass(slots=True)
class Plan:
    """The actions of one round."""

    start: list[int] = field(default_factory=list[int])
    """The numbers of the jobs to create."""
    drain: list[Job] = field(default_factory=list[Job])
    stop: list[Job] = field(default_factory=list[Job])
    delete: list[Job] = field(default_factory=list[Job])
    warnings: list[str] = field(default_factory=list[str])
    problem: str = ""
    """Why agents cannot start, for `explain`."""
    is_settled: bool = True
    """Whether every job has a working agent, so that the next round can wait for demand."""


def job_number(job: Job) -> int:
    return int(job.name.rpartition("-")[2])


def has_ended(job: Job) -> bool:
    return job.state in ("succeeded", "failed")


def decide(policy: Policy, memory: Memory, seen: Observation, now: float) -> tuple[Memory, Plan]:
    """Returns the memory for the next round and the actions of this one. `now` is a monotonic time in seconds."""
    plan = Plan()
    last_demand_at = now if seen.ready or memory.last_demand_at is None else memory.last_demand_at
    backoff = _backoff(policy, memory, seen, now, plan)
    tracked: dict[str, Tracked] = {}
    starting = idle = busy = useless = 0
    for job in seen.jobs:
        before = memory.jobs.get(job.uid, Tracked())
        agent = seen.agents.get(job.tags.get("agent", ""))
        after = Tracked(agent is not None, None, before.is_stopped, has_ended(job))
        is_retired = _is_retired(policy, job)
        if has_ended(job):
            # A job that could not start is kept during the pause, so that its logs can be read and a second pool process sees it.
            if agent is not None or is_retired or now >= backoff.retry_at:
                plan.delete.append(job)
        elif job.state == "stopping":
            pass
        elif before.is_stopped:
            plan.stop.append(job)
        elif agent is not None and agent.held is not None:
            if agent.is_draining and not agent.held:
                plan.stop.append(job)
            elif is_retired and not agent.is_draining:
                plan.drain.append(job)
            busy += bool(agent.held)
            if not (agent.is_draining or is_retired):
                if seen.ready and not agent.held:
                    since = now if before.idle_since is None else before.idle_since
                    after = replace(after, idle_since=since, is_unproven=before.is_unproven)
                    idle += now - since < PASSED_OVER_S
                    # One new agent may have had a task between two rounds. If a second takes none, more would not help.
                    if now - since >= PASSED_OVER_S and after.is_unproven and (useless := useless + 1) > 1:
                        idle = idle + 1
                        plan.problem = plan.problem or _takes_nothing(job)
                else:
                    idle += not agent.held
                tracked[job.uid] = after
                continue
        else:
            since = now if before.without_agent_since is None else before.without_agent_since
            after = replace(after, without_agent_since=since, is_unproven=seen.ready > 0)
            is_unneeded = job.state == "pending" and job_number(job) >= policy.minimum and now - last_demand_at >= policy.idle_s
            if is_retired or is_unneeded:
                plan.stop.append(job)
            elif now - since >= (policy.start_timeout_s if agent is None else LINGER_S):
                plan.stop.append(job)
                if agent is None:
                    backoff = backoff.failed(_waiting(job, policy.start_timeout_s), now)
            elif agent is None:
                starting += 1
                if not plan.problem and (job.problem or now - since >= SLOW_START_S):
                    plan.problem = _waiting(job, SLOW_START_S)
        plan.is_settled = False
        tracked[job.uid] = replace(after, is_stopped=after.is_stopped or plan.stop[-1:] == [job])

    wanted = max(math.ceil(seen.ready / policy.tasks_per_agent), seen.agents_needed - busy) if seen.ready else 0
    plan.start = _numbers_to_start(policy, seen.jobs, wanted - starting - idle)
    if backoff.failures:
        # After a failure, one job at a time finds out whether the cause has gone.
        plan.start = [] if starting or now < backoff.retry_at else plan.start[:1]
        plan.problem = plan.problem or backoff.problem
    plan.is_settled = plan.is_settled and not plan.start and len(seen.jobs) >= policy.minimum
    return Memory(tracked, backoff, last_demand_at), plan


def _backoff(policy: Policy, memory: Memory, seen: Observation, now: float, plan: Plan) -> Backoff:
    """Updates the backoff with the agents that have registered and the jobs that have ended since the last round."""
    has_started = now > memory.backoff.retry_at + FORGET_FAILURES_S
    failures: list[str] = []
    for job in seen.jobs:
        before = memory.jobs.get(job.uid, Tracked())
        has_agent = job.tags.get("agent", "") in seen.agents
        if _is_retired(policy, job):
            continue
        has_started |= has_agent and not before.has_registered
        if has_ended(job) and not before.has_ended and not before.is_stopped:
            if not has_agent and job.state == "failed":
                failures.append(f"the job {job.name} failed before its agent registered: {job.problem}")
            elif not has_agent:
                failures.append(f"the job {job.name} ended before an agent registered. Check that its command runs an agent")
            elif job.state == "failed":
                plan.warnings.append(f"the job {job.name} failed: {job.problem}")
    backoff = Backoff() if has_started else memory.backoff
    return backoff.failed(failures[0], now) if failures else backoff


def _is_retired(policy: Policy, job: Job) -> bool:
    """Returns whether the job has outdated settings or a number beyond the maximum."""
    settings, _, loaded_ms = job.tags.get("revision", "").rpartition("-")
    if loaded_ms.isdecimal() and int(loaded_ms) > policy.loaded_ms:
        return False
    number = job_number(job)
    return number >= policy.maximum or settings != policy.revision(number).rpartition("-")[0]


def _numbers_to_start(policy: Policy, jobs: Sequence[Job], missing: int) -> list[int]:
    """Returns the free numbers below the minimum, and further ones up to `missing`.

    The lowest numbers are chosen, so two processes that see the same demand create the same jobs. While jobs from before a
    lowered maximum still run, the limit is lowered until they fit beside all numbers below it. The maximum therefore holds even
    if another process acts on an older observation.
    """
    live = [job_number(job) for job in jobs if not has_ended(job)]
    limit = policy.maximum
    while limit > 0 and limit + sum(number >= limit for number in live) > policy.maximum:
        limit -= 1
    taken = {job_number(job) for job in jobs}
    free = [number for number in range(limit) if number not in taken]
    return free[: min(max(missing, sum(number < policy.minimum for number in free)), STARTS_MAX)]


def _takes_nothing(job: Job) -> str:
    return (
        f"the agent of the job {job.name} takes none of the waiting tasks. Check with `taskquorum explain` that its token, "
        "version and labels fit them"
    )


def _waiting(job: Job, seconds: float) -> str:
    if job.problem:
        return f"the job {job.name} cannot start: {job.problem}"
    if job.state == "pending":
        return f"the job {job.name} has not started after {seconds:g} s. Check the engine's capacity"
    return (
        f"the job {job.name} is running, but its agent has not registered after {seconds:g} s. Check the job's log, and that "
        "`server` in the pool file is an address that the job can reach. With TLS, the job also needs the CA certificate"
    )
