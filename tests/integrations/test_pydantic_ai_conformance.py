"""Runs Pydantic AI's own conformance suite for durable engines against a real node. No cell is declared refused or broken."""

import asyncio
import itertools

import pytest
from pydantic_ai import Agent
from pydantic_ai.durable_exec.conformance import DurableEngineSuite, EngineRun

import taskquorum
from taskquorum import Task
from taskquorum.integrations.pydantic_ai import TaskquorumDurability
from taskquorum.testing import LocalCluster


class Engine:
    """Runs each agent in a task, and recovers a run by forking the task."""

    name = "taskquorum"

    def __init__(self, cluster: LocalCluster) -> None:
        self.client, self.agents, self.errors, self.numbers = cluster.client, {}, {}, itertools.count()
        worker = taskquorum.Agent(strict_replay=True)

        @worker.task
        async def run_agent(ctx, data):
            output = None
            try:
                output = (await self.agents[data["agent"]].run(data["prompt"])).output
            except Exception as error:  # noqa: BLE001 — the suite expects the error as the run's output.
                self.errors[ctx.task_id] = error
            await ctx.step("end", int)  # A fork from this step keeps the whole run.
            return output

        cluster.start_agent(worker)

    def durability(self) -> TaskquorumDurability:
        return TaskquorumDurability()

    async def run(self, agent: Agent, prompt: str) -> EngineRun:
        self.agents[number := next(self.numbers)] = agent
        return await asyncio.to_thread(
            self.outcome, self.client.submit(Task("run_agent", {"agent": number, "prompt": prompt})).id
        )

    async def recover(self, run: EngineRun, *, after: int | None = None) -> EngineRun:
        steps = [step for step in self.client.steps(run.id) if step["status"] == "completed"]
        fork = self.client.fork(run.id, from_step=steps[-1 if after is None else after]["number"])
        return await asyncio.to_thread(self.outcome, fork["id"])

    def outcome(self, task_id: str) -> EngineRun:
        task = self.client.wait(task_id, timeout_s=60)
        assert task.succeeded, task.error
        assert not task.warnings
        steps = [step for step in self.client.steps(task_id) if step["name"] != "end"]
        units, failed = ([step["name"] for step in steps if step["status"] == status] for status in ("completed", "failed"))
        return EngineRun(task_id, self.errors.get(task_id, task.result), units, failed=failed)


@pytest.fixture(scope="module")
def anyio_backend() -> str:
    return "asyncio"


@pytest.fixture(scope="module")
def shared_engine(cluster: LocalCluster) -> Engine:
    return Engine(cluster)


class TestConformance(DurableEngineSuite):
    @pytest.fixture
    def engine(self, shared_engine: Engine, monkeypatch: pytest.MonkeyPatch) -> Engine:
        monkeypatch.setenv("PYDANTIC_AI_REQUIRE_CONFORMANCE_EXTRAS", "1")  # A missing package must not skip the MCP case.
        spec = TaskquorumDurability.engine_spec
        assert not spec.sequential_tools_in_durable_context and not spec.steps_identified_by_start_order
        return shared_engine
