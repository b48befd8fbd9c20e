"""Measures the bytes that a real node stores for a LangChain agent with two parallel tools, with and without checkpoints.

    python -m tests.integrations.langgraph_bytes [TURNS ...]

The model runs in the process, so that the time goes into the adapters. Each message has 200 characters of text.
"""

import json
import os
import sys
from typing import Any

from langchain.agents import create_agent
from langchain_core.language_models import BaseChatModel
from langchain_core.messages import AIMessage, BaseMessage
from langchain_core.outputs import ChatGeneration, ChatResult

from taskquorum import Agent, Context, Task
from taskquorum.integrations.langchain import DurableMiddleware, durable
from taskquorum.testing import LocalCluster
from tests.support.seaweedfs import is_isolated, isolated

WAIT_S = 900


def text() -> str:
    return os.urandom(100).hex()


async def search(turn: int) -> str:
    """Returns a search result."""
    return text()


class Model(BaseChatModel):
    turns: int

    @property
    def _llm_type(self) -> str:
        return "scripted"

    def bind_tools(self, tools: Any, **_: Any) -> Any:
        return self

    def _generate(self, messages: list[BaseMessage], *_: Any, **__: Any) -> ChatResult:
        turn = len(messages) // 3 + 1
        calls = [{"name": "search", "args": {"turn": turn}, "id": f"call_{turn}_{index}"} for index in range(2)]
        return ChatResult(generations=[ChatGeneration(message=AIMessage(text(), tool_calls=calls if turn < self.turns else []))])


async def converse(ctx: Context, data: dict[str, Any]) -> int:
    agent = create_agent(Model(turns=data["turns"]), [search], middleware=[DurableMiddleware()])
    state = await (durable(agent) if data["checkpoints"] else agent).ainvoke({"messages": ["Hello"]})
    return len(state["messages"])


def main() -> None:
    if not is_isolated():
        command = isolated([sys.executable, "-m", __spec__.name, *sys.argv[1:]])
        os.execvp(command[0], command)
    with LocalCluster() as cluster:
        agent, client = Agent(strict_replay=True), cluster.client
        agent.add("converse", converse)
        cluster.start_agent(agent)
        for turns in map(int, sys.argv[1:] or (50, 500)):
            for checkpoints in (False, True):
                task_id = client.submit(Task("converse", {"turns": turns, "checkpoints": checkpoints})).id
                task = cluster.wait_for(task_id, "completed", timeout_s=WAIT_S)
                assert task.result == 3 * turns - 1
                size, count = task["steps"]["bytes"], task["steps"]["count"]
                figures = {"turns": turns, "checkpoints": checkpoints, "entries": count, "bytes": size, "per_turn": size // turns}
                print(json.dumps(figures), flush=True)


if __name__ == "__main__":
    main()
