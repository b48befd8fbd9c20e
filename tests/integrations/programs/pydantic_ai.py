"""A Pydantic AI agent with streamed requests. The approval is a question inside a tool."""

import asyncio

from pydantic_ai import Agent
from pydantic_ai.models.openai import OpenAIResponsesModel
from pydantic_ai.providers.openai import OpenAIProvider

from taskquorum.integrations.pydantic_ai import TaskquorumDurability
from tests.integrations.fake_provider import API_KEY, OPENAI_MODEL, FakeProvider
from tests.integrations.programs import QUOTA, approve, traffic, weather

agent = Agent(
    f"openai:{OPENAI_MODEL}", tools=[weather, traffic, approve], capabilities=[TaskquorumDurability(quota=QUOTA, stream=True)]
)


async def run(ctx, prompt):
    return (await agent.run(prompt)).output


async def warm_up() -> None:
    """Loads what the packages load on first use. The campaign forks after this, so its restarts do not pay for it again."""
    with FakeProvider() as other:
        model = OpenAIResponsesModel(OPENAI_MODEL, provider=OpenAIProvider(other.openai_url, API_KEY))
        async with Agent(model).run_stream("Hello") as result:
            await result.get_output()


asyncio.run(warm_up())
