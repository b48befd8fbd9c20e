"""A hand-written LangGraph tool loop that resumes from its checkpoints. Its approval is an interrupt."""

from typing import Any

from langchain_openai import ChatOpenAI
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import tools_condition
from langgraph.types import interrupt

from taskquorum import Context
from taskquorum.integrations.langgraph import DurableToolNode, durable, durable_model
from tests.integrations.fake_provider import OPENAI_MODEL
from tests.integrations.programs import QUOTA, traffic, weather


def chat_model(**options: Any) -> ChatOpenAI:
    """Returns a model without idle connections. LangChain shares them between models, but each test has its own event loop."""
    return ChatOpenAI(model=OPENAI_MODEL, default_headers={"Connection": "close"}, **options)


async def approve(turn: int) -> str:
    """Asks a person for approval."""
    return "approved" if interrupt(f"May turn {turn} continue?") else "declined"


async def run(ctx: Context, prompt: str) -> str:
    tools = [weather, traffic, approve]
    model = durable_model(chat_model(), quota=QUOTA).bind_tools(tools)

    async def ask_model(state: MessagesState) -> dict[str, Any]:
        return {"messages": [await model.ainvoke(state["messages"])]}

    builder = StateGraph(MessagesState).add_node("model", ask_model).add_node("tools", DurableToolNode(tools))
    builder.add_edge(START, "model").add_conditional_edges("model", tools_condition).add_edge("tools", "model")
    state = await durable(builder.compile()).ainvoke({"messages": [prompt]}, {"recursion_limit": 10_000})
    return str(state["messages"][-1].text)
