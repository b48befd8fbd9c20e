"""A streamed run of the OpenAI Agents SDK. The approval is one of the SDK's own interruptions."""

import asyncio

from agents import Agent, OpenAIResponsesModel, Runner, function_tool, set_tracing_disabled
from openai import AsyncOpenAI

from taskquorum.integrations.openai_agents import make_runs_durable
from tests.integrations.fake_provider import API_KEY, OPENAI_MODEL, FakeProvider
from tests.integrations.programs import QUOTA, traffic, weather

set_tracing_disabled(True)
make_runs_durable(quota=QUOTA)


@function_tool(needs_approval=True)
async def approve(turn: int) -> str:
    """Continues once a person has approved."""
    return "approved"


agent = Agent("planner", model=OPENAI_MODEL, tools=[function_tool(weather), function_tool(traffic), approve])


async def run(ctx, prompt):
    result = Runner.run_streamed(agent, prompt, max_turns=None)
    async for _ in result.stream_events():
        pass
    return result.final_output


async def warm_up() -> None:
    """Loads what the packages load on first use. The campaign forks after this, so its restarts do not pay for it again."""
    with FakeProvider() as other:
        model = OpenAIResponsesModel(OPENAI_MODEL, AsyncOpenAI(base_url=other.openai_url, api_key=API_KEY))
        async for _ in Runner.run_streamed(Agent("warm-up", model=model), "Hello").stream_events():
            pass


asyncio.run(warm_up())
