"""The column of LangChain. It uses the Responses API, because `ChatOpenAI` reads reasoning only from that."""

import functools

from langchain.agents import create_agent
from langchain.agents.middleware import HumanInTheLoopMiddleware, before_model, dynamic_prompt
from langchain_core.messages import RemoveMessage, SystemMessage
from langchain_core.tools import tool
from langchain_openai import ChatOpenAI
from langgraph.graph.message import REMOVE_ALL_MESSAGES

from taskquorum.integrations.langchain import DurableMiddleware, chat_turn
from tests.typescript.chat_agents.common import (
    MODEL_NAMES,
    audit,
    cite,
    credit,
    escalate,
    has_fewer_tools,
    instructions,
    lookup,
    masked,
    provider,
    refund,
    serve,
)

model = ChatOpenAI(model="gpt-4o", max_tokens=2_000, use_responses_api=True, streaming=True)
middleware = [dynamic_prompt(instructions), DurableMiddleware(retry=1)]
delegate = create_agent(model, middleware=middleware)


async def ask_delegate(prompt):
    return str((await delegate.ainvoke({"messages": [prompt]}))["messages"][-1].text)


async def consult(order: int) -> str:
    return await ask_delegate("Is this fraud?")


@before_model
async def process(state, runtime):
    messages = state["messages"]
    match runtime.context:
        case "summarise":
            summary = SystemMessage(await ask_delegate(f"Summarise {len(messages)} messages."))
            return {"messages": [RemoveMessage(REMOVE_ALL_MESSAGES), summary, messages[-1]]}
        case "mask":
            return {"messages": [message.model_copy(update={"content": masked(message.content)}) for message in messages]}
        case "act":
            await audit()
        case "reject":
            raise ValueError("The guardrail has tripped.")
    return None


class PerCall(HumanInTheLoopMiddleware):
    """An agent can have only one middleware of each class."""


approvals = [HumanInTheLoopMiddleware({"refund": True}), PerCall({"credit": True}, interrupt_mode="per_call")]
tools = [tool(one, description="-") for one in (lookup, refund, credit, escalate, cite, consult)]


@functools.cache
def assistant_for(name, has_processor, without_consult):
    own = model if name is None else ChatOpenAI(model=MODEL_NAMES[name], max_tokens=2_000, use_responses_api=name == "openai")
    processors = [process] if has_processor else []
    return create_agent(own, tools[:-1] if without_consult else tools, middleware=[*processors, *approvals, *middleware])


def run_turn(ctx, data, processor, **options):
    assistant = assistant_for(provider(), processor is not None, has_fewer_tools())
    return chat_turn(ctx, data, assistant, context=processor, **options)


serve(run_turn, ask_delegate)
