"""A LangGraph graph in which a model drafts an announcement, and two people review it at the same time.

Install `taskquorum[langgraph]` and `langchain-openai`, and set `OPENAI_API_KEY`. Start a cluster with `taskquorum dev`, then run
`python examples/langgraph_review.py [SERVER]`.

This program approves every request itself. A real person would use the dashboard or `taskquorum input`.
"""

from __future__ import annotations

import asyncio
import json
import sys
from typing import Any, TypedDict

from langchain_openai import ChatOpenAI
from langgraph.graph import START, StateGraph
from langgraph.types import interrupt

from taskquorum import Agent, AsyncClient, Context, Task
from taskquorum.integrations.langgraph import durable, durable_model

model = durable_model(ChatOpenAI(model="gpt-4o", streaming=True), quota="openai")


class Announcement(TypedDict, total=False):
    topic: str
    draft: str
    is_legal: bool
    is_clear: bool


async def write(state: Announcement) -> Announcement:
    return {"draft": (await model.ainvoke(f"Write one sentence about {state['topic']}.")).text}


async def lawyer(state: Announcement) -> Announcement:
    return {"is_legal": interrupt(f"Is this legal? {state['draft']}", response_schema=bool)}


async def editor(state: Announcement) -> Announcement:
    return {"is_clear": interrupt(f"Is this clear? {state['draft']}", response_schema=bool)}


builder = StateGraph(Announcement).add_node(write).add_node(lawyer).add_node(editor)
graph = durable(builder.add_edge(START, "write").add_edge("write", "lawyer").add_edge("write", "editor").compile())


async def announce(ctx: Context, topic: str) -> str | None:
    state = await graph.ainvoke({"topic": topic})
    return state["draft"] if state["is_legal"] and state["is_clear"] else None


async def main(server: str) -> dict[str, Any]:
    worker, stop = Agent(server), asyncio.Event()
    worker.add("announce", announce)
    working = asyncio.create_task(worker.serve(stop))
    approved = []
    async with AsyncClient(server) as client:
        await client.put_quota("openai", requests_per_minute=500)
        submitted = await client.submit(Task("announce", "bees", max_cost="0.50 USD"))
        while not (task := await client.wait(submitted.id, until="input_required")).ended:
            approved.append(task.questions[0]["prompt"])
            await client.give_input(task.id, True, question=task.questions[0]["id"])
    stop.set()
    await working
    return {"approved": approved, "reply": task.result, "error": task.error}


if __name__ == "__main__":
    print(json.dumps(asyncio.run(main(sys.argv[1] if len(sys.argv) > 1 else "http://127.0.0.1:8080"))))
