"""The column of LangChain. It uses the Responses API, because `ChatOpenAI` reads reasoning only from that."""

from langchain.agents import create_agent
from langchain.agents.middleware import HumanInTheLoopMiddleware, before_model, dynamic_prompt
from langchain_core.messages import RemoveMessage, SystemMessage
from langchain_core.tools import tool
from langchain_openai import ChatOpenAI
from langgraph.graph.message import REMOVE_ALL_MESSAGES

from taskquorum.integrations.langchain import DurableMiddleware, chat_turn
from tests.typescript.chat_agents.common import credit, escalate, instructions, lookup, masked, refund, serve

model = ChatOpenAI(model="gpt-4o", max_tokens=2_000, use_responses_api=True)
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
        case "reject":
            raise ValueError("The guardrail has tripped.")
    return None


class PerCall(HumanInTheLoopMiddleware):
    """An agent can have only one middleware of each class."""


approvals = [HumanInTheLoopMiddleware({"refund": True}), PerCall({"credit": True}, interrupt_mode="per_call")]
tools = [tool(one, description="-") for one in (lookup, refund, credit, consult, escalate)]
assistant = create_agent(model, tools, middleware=[process, *approvals, *middleware])

serve(lambda ctx, data, processor, **options: chat_turn(ctx, data, assistant, context=processor, **options))
