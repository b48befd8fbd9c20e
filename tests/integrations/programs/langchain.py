"""A LangChain agent whose model calls and tool calls are steps."""

from langchain.agents import create_agent

from taskquorum import Context
from taskquorum.integrations.langchain import DurableMiddleware
from tests.integrations.programs import QUOTA, approve, traffic, weather
from tests.integrations.programs.langgraph import chat_model

middleware = DurableMiddleware(quota=QUOTA)


async def run(ctx: Context, prompt: str) -> str:
    agent = create_agent(chat_model(), [weather, traffic, approve], middleware=[middleware])
    return str((await agent.ainvoke({"messages": [prompt]}))["messages"][-1].text)
