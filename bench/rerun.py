"""Compares the CPU time of rerunning 1,000 and 100 unchanged tasks, each with a model call: `python -m bench.rerun`."""

from __future__ import annotations

import time
from typing import Final

from openai import AsyncOpenAI

from taskquorum import Agent, Context, Task
from taskquorum.integrations.openai import durable
from taskquorum.testing import LocalCluster, rerun
from tests.integrations.fake_provider import API_KEY, FakeProvider

TASKS: Final = 1_000
ROUNDS: Final = 3


def main() -> None:
    with FakeProvider() as provider, LocalCluster() as cluster:
        model = durable(AsyncOpenAI(base_url=provider.openai_url, api_key=API_KEY))
        agent = Agent(slots=20)

        @agent.task
        async def support(ctx: Context, order: int) -> str:
            prompt = await ctx.step("lookup", str, order)
            response = await model.chat.completions.create(model="gpt-4o", messages=[{"role": "user", "content": prompt}])
            return await ctx.effect("send", str, response.choices[0].message.content)

        cluster.start_agent(agent)
        ids = [task.id for task in cluster.client.submit_many([Task("support", order) for order in range(TASKS)])]
        for task_id in ids:
            cluster.client.wait(task_id, timeout_s=120)
        cluster.stop_agent(agent)
        provider.requests.clear()

        def cpu_s(count: int) -> float:
            began = time.process_time()
            rerun(ids[:count], agent, max_cost="1 USD", client=cluster.client).check()
            return time.process_time() - began

        cpu_s(10)
        for _ in range(ROUNDS):
            few_s = cpu_s(TASKS // 10)
            all_s = cpu_s(TASKS)
            print(f"{few_s:.2f} s and {all_s:.2f} s, {all_s / few_s:.1f} times as much. {len(provider.requests)} requests.")


if __name__ == "__main__":
    main()
