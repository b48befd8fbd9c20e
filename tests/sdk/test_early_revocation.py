"""Tests an attempt that is revoked before its function starts, which happens when both messages arrive together."""

import asyncio

from taskquorum.agent.config import AgentConfig, Counts
from taskquorum.agent.runner.executor import TaskType
from taskquorum.agent.worker.loop import AgentLoop
from taskquorum.common.lease import lease_clock


async def test_an_attempt_revoked_before_it_starts_does_not_run_and_can_be_assigned_again() -> None:
    calls = []

    async def work(ctx, data) -> None:
        calls.append(data)

    agent = AgentLoop(AgentConfig(id="agent"), {"work": TaskType(work)}, Counts())
    agent._lease.grant(lease_clock(), 600_000)
    assignment = {"task_id": "task", "epoch": 1, "attempt": 1, "task_type": "work", "task_data": "first"}
    assert agent._dispatcher.on_assignment(assignment)
    agent._dispatcher.on_command({"kind": "revoke", "task_id": "task", "epoch": 1})
    for _ in range(10):
        await asyncio.sleep(0)
    assert agent._dispatcher.on_assignment({**assignment, "task_data": "second"})
    for _ in range(1_000):
        await asyncio.sleep(0)
    assert calls == ["second"]
