"""Runs a pool: observes the cluster and the engine, calls `decide`, and carries out its plan."""

from __future__ import annotations

import hashlib
import logging
import secrets
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from taskquorum.agent.worker.environment import agent_environment
from taskquorum.client.sync_client import Client
from taskquorum.common.logs import redacted
from taskquorum.common.protocol import VERSION_LABEL
from taskquorum.common.urls import SERVER_VARIABLE, parse_servers, without_userinfo
from taskquorum.errors import NotFoundError, ProblemError, TaskquorumError
from taskquorum.pools.decision import AgentView, Backoff, Memory, Observation, Plan, Policy, decide, has_ended
from taskquorum.pools.engine import Engine, EngineError, Job, Launch
from taskquorum.pools.pool_file import PoolFile, parse_pool_file
from taskquorum.pools.yaml_section import read_bytes

POOL_LABEL: Final = "taskquorum.pool"
ROUND_S: Final = 0.5
"""Pause between rounds while tasks wait, and the longest wait for demand while jobs start or end."""
SETTLED_S: Final = 5.0
"""The longest wait for demand while nothing else changes."""
OUTAGE_S: Final = 2.0
REPORT_S: Final = 5.0
"""Interval at which a problem is reported again, because a new leader does not have it."""
REPORT_TTL_S: Final = 30
PROBLEM_CHARACTERS_MAX: Final = 900

log = logging.getLogger("taskquorum.pool")
notices = logging.getLogger("taskquorum.say")


class PoolLoop:
    """One pool process.

    Args:
        path: The pool file. It is read again when it changes.
        engine_name: The name of the engine's section in the file.
        open_engine: Creates the engine for a version of the file.
        client: The connection to the cluster.
        servers: The addresses that jobs connect to, unless the file names others.

    Raises:
        PoolFileError: The file has a mistake.
    """

    def __init__(
        self, path: Path, engine_name: str, open_engine: Callable[[PoolFile], Engine], client: Client, servers: str
    ) -> None:
        self._engine_name = engine_name
        self._open_engine = open_engine
        self._client = client
        self._servers = ",".join(sorted(map(without_userinfo, parse_servers(servers))))
        self._loaded = self._last_read = read_bytes(path)
        self.file = parse_pool_file(path, self._loaded, engine_name)
        self.engine = open_engine(self.file)
        self._policy = self._new_policy()
        self._memory = Memory()
        self._agents: dict[str, Mapping[str, Any]] = {}
        """The records of the jobs' agents that have registered, by id."""
        self._version: dict[str, str] = {}
        """The version label of the agent that has registered last. Only the agents' own code knows it."""
        self._is_accepted = False
        self._wait_s = 0.0
        self._problem = ""
        self._reported: tuple[str | None, float] = (None, 0.0)
        """The last report and its time. It is None at first, because an earlier process may have left a report."""

    def run(self) -> None:
        """Runs until it is interrupted. Raises ProblemError if the cluster rejects the first request, such as for its token."""
        file = self.file
        notices.info("pool %s runs %d to %d agents on %s", file.name, file.minimum, file.maximum, self.engine.place)
        while True:
            self.step()

    def step(self) -> None:
        """Runs one round, which takes up to a few seconds."""
        self._reload()
        try:
            self._wait_s = self._round(self._wait_s if self._last_read == self._loaded else min(self._wait_s, ROUND_S))
        except (TaskquorumError, TimeoutError) as error:
            if not self._is_accepted and isinstance(error, ProblemError) and error.is_from_node and not error.retryable:
                raise
            log.warning("a request to the cluster failed, and the pool will retry it: %s", error)
            self._memory = self._memory.after_outage()
            self._wait_s = 0.0
            time.sleep(OUTAGE_S)

    def drain(self) -> None:
        """Gives the running tasks their grace period, before the engine signals their programs together with the agents."""
        deadline = time.monotonic() + self.file.agent.grace_s
        own = {job.tags.get("agent", "") for job in self.engine.jobs() if not has_ended(job)}
        drained = set[str]()
        try:
            while own and time.monotonic() < deadline:
                held = self._client.demand(self.file.task_types, **self._description(), pool=self.file.name)["pool_agents"]
                for agent_id in (new := own.intersection(held) - drained):
                    self._client.drain_agent(agent_id, lasting=False)
                if not new and not any(map(held.get, own)):
                    return
                drained |= new
                time.sleep(ROUND_S)
        except (TaskquorumError, TimeoutError) as error:
            log.warning("the jobs are stopped without draining their agents first: %s", error)

    def _round(self, wait_s: float) -> float:
        """Waits up to `wait_s` for demand and acts on it. Returns how long the next round can wait."""
        demand = self._client.demand(self.file.task_types, **self._description(), pool=self.file.name, wait_s=wait_s)
        self._is_accepted = True
        try:
            seen = self._observe(demand, self.engine.jobs())
            self._memory, plan = decide(self._policy, self._memory, seen, time.monotonic())
            problem = self._act(plan) or self._mismatch(demand) or plan.problem
        except EngineError as error:
            self._report(str(error), demand["ready"] > 0)
            time.sleep(OUTAGE_S)
            return 0.0
        self._report(problem, demand["ready"] > 0)
        if demand["ready"]:
            time.sleep(ROUND_S)
            return 0.0
        return SETTLED_S if plan.is_settled else ROUND_S

    def _description(self) -> dict[str, Any]:
        agent = self.file.agent
        return {
            "capabilities": agent.capabilities,
            "labels": {**agent.labels, **self._version, POOL_LABEL: self.file.name},
            "resources": {**agent.resources, "slots": self._policy.tasks_per_agent},
        }

    def _observe(self, demand: Mapping[str, Any], jobs: Sequence[Job]) -> Observation:
        held: Mapping[str, int] = demand["pool_agents"]
        records: dict[str, Mapping[str, Any]] = {}
        for job in jobs:
            agent_id = job.tags.get("agent", "")
            before = self._memory.jobs.get(job.uid)
            record = self._agents.get(agent_id)
            if record is None:
                # An agent can register and leave between two rounds.
                should_read = agent_id in held or (has_ended(job) and not (before and before.has_ended))
            else:
                # An idle agent beside waiting tasks may have been drained by someone else.
                should_read = held.get(agent_id) == 0 and demand["ready"] > 0
            if agent_id and should_read:
                try:
                    record = self._client.agent(agent_id)
                except NotFoundError:
                    # A token cannot read the agents of another token, but the demand shows that the agent works.
                    if record is None and agent_id in held:
                        record = {"status": "up", "task_types": []}
            if record is not None:
                records[agent_id] = record
                if agent_id not in self._agents and job.tags.get("revision", "").startswith(self._policy.digest):
                    self._version = {name: value for name, value in record.get("labels", {}).items() if name == VERSION_LABEL}
        self._agents = records
        agents = {name: AgentView(held.get(name), record["status"] == "draining") for name, record in records.items()}
        return Observation(jobs, agents, demand["ready"], demand["agents"])

    def _act(self, plan: Plan) -> str:
        """Carries out a plan, and returns the engine's first error. One failed action does not prevent the others."""
        errors: list[str] = []
        for warning in plan.warnings:
            log.warning("%s", _presentable(warning))
        for number in plan.start:
            launch = self._launch(number)
            sent_at = time.monotonic()
            try:
                if self.engine.create(launch):
                    notices.info("created the job %s in %.3f s", launch.name, time.monotonic() - sent_at)
            except EngineError as error:
                errors.append(f"the job {launch.name} could not be created: {error}")
                self._memory = replace(self._memory, backoff=self._memory.backoff.failed(errors[0], time.monotonic()))
                break
        for action, jobs in ((self.engine.stop, plan.stop), (self.engine.delete, plan.delete)):
            try:
                for job in jobs:
                    action(job)
            except EngineError as error:
                errors.append(str(error))
        for job in plan.drain:
            agent_id = job.tags["agent"]
            try:
                self._client.drain_agent(agent_id, lasting=False)
            except NotFoundError:
                log.warning("cannot drain %s, so it is stopped when it is idle. Give the pool its agents' token", agent_id)
            self._agents[agent_id] = {**self._agents[agent_id], "status": "draining"}
            notices.info("the job %s does not match the pool file, and will end when its tasks have finished", job.name)
        return errors[0] if errors else ""

    def _launch(self, number: int) -> Launch:
        name = self._policy.job_name(number)
        agent = self.file.agent
        agent_id = f"{name}-{secrets.token_hex(4)}"
        variables = agent_environment(
            id=agent_id,
            slots=agent.slots,
            capabilities=agent.capabilities,
            labels={**agent.labels, POOL_LABEL: self.file.name},
            resources=agent.resources,
            max_tasks=agent.tasks,
            max_idle_s=None if number < self.file.minimum else agent.idle_s,
            drain_grace_s=agent.grace_s,
        )
        environment = {**self.file.env, **variables, SERVER_VARIABLE: self.file.server or self._servers}
        return Launch(name, environment, {"agent": agent_id, "revision": self._policy.revision(number)})

    def _mismatch(self, demand: Mapping[str, Any]) -> str:
        """Describes a waiting task type that the pool file lists, but that none of the live agents accepts."""
        accepted = [record["task_types"] for name, record in self._agents.items() if name in demand["pool_agents"]]
        for name in demand["task_types"] if accepted else ():
            if not any(not task_types or name in task_types for task_types in accepted):
                return f"its agents have no function for the task type {name!r}. Correct task_types or command in the pool file"
        return ""

    def _report(self, problem: str, do_tasks_wait: bool) -> None:
        problem = _presentable(problem)
        now = time.monotonic()
        if problem and problem != self._problem:
            log.warning("%s", problem)
        self._problem = problem
        reported, reported_at = self._reported
        if problem and do_tasks_wait:
            if problem != reported or now - reported_at >= REPORT_S:
                file = self.file
                self._reported = (problem, now)
                self._client.report_pool_problem(file.name, problem, file.task_types, **self._description(), ttl_s=REPORT_TTL_S)
        elif reported != "":
            self._reported = ("", now)
            self._client.clear_pool_problem(self.file.name)

    def _reload(self) -> None:
        """Applies a changed file once two rounds have read the same content, so that a half-written file is not applied."""
        try:
            previous, self._last_read = self._last_read, read_bytes(self.file.path)
            if self._last_read != previous or previous == self._loaded:
                return
            self._loaded = previous
            file = parse_pool_file(self.file.path, previous, self._engine_name)
            engine = self._open_engine(file)
            if (file.name, engine.place) != (self.file.name, self.engine.place):
                engine.close()
                raise file.root.error(
                    "a running pool cannot change its name or move, because that would abandon its jobs. End them with --stop "
                    "and the old file, and then start the new pool",
                    "name" if file.name != self.file.name else self._engine_name,
                )
        except Exception as error:  # noqa: BLE001 — no changed file may stop a pool that has working settings.
            log.warning("the pool keeps its previous settings: %s", error)
            return
        self.engine.close()
        self.file = file
        self.engine = engine
        before, self._policy = self._policy, self._new_policy()
        if before.digest != self._policy.digest:
            self._version = {}
        self._memory = replace(self._memory, backoff=Backoff())
        self._wait_s = 0.0
        notices.info("applied the changed pool file: %d to %d agents", file.minimum, file.maximum)

    def _new_policy(self) -> Policy:
        file = self.file
        slots = self.file.agent.slots or 1
        return Policy(
            name=file.name,
            minimum=file.minimum,
            maximum=file.maximum,
            tasks_per_agent=min(slots, file.agent.tasks or slots),
            idle_s=file.agent.idle_s,
            start_timeout_s=file.start_timeout_s,
            digest=hashlib.sha256(f"{file.digest()} {file.server or self._servers}".encode()).hexdigest()[:12],
            loaded_ms=time.time_ns() // 1_000_000,
        )


def remove_jobs(engine: Engine, timeout_s: float) -> None:
    """Stops and deletes all jobs of a pool. Raises EngineError, or TimeoutError if jobs are left after `timeout_s`."""
    deadline = time.monotonic() + timeout_s
    while jobs := engine.jobs():
        if time.monotonic() > deadline:
            raise TimeoutError(
                f"{len(jobs)} jobs are left after {timeout_s:g} s, such as {jobs[0].name}. Check that no pool process is "
                "still running with this file"
            )
        for job in jobs:
            if has_ended(job):
                engine.delete(job)
            elif job.state != "stopping":
                engine.stop(job)
        time.sleep(ROUND_S)


def _presentable(problem: str) -> str:
    """Reduces an engine's message to one line without credentials. In a traceback or a log, the last line names the cause."""
    lines = [text for line in redacted(problem).splitlines() if (text := line.strip(" \t|"))]
    text = f"{lines[0]} ... {lines[-1]}" if len(lines) > 2 else " ".join(lines)
    half = PROBLEM_CHARACTERS_MAX // 2
    return text if len(text) <= PROBLEM_CHARACTERS_MAX else f"{text[:half]} ... {text[-half:]}"
