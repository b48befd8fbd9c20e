"""Three nodes and one agent with default settings. Every user has a session and a budget. It also runs the agent."""

from __future__ import annotations

import contextlib
import json
import sys
import uuid
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, Final

from openai import AsyncOpenAI

from bench.chat.workload import EARLIER_TURNS, PROMPT_WORDS, System, history, request, text, tokens
from bench.cluster import WarmCluster
from taskquorum import Agent, AsyncClient, Context, Task
from taskquorum.integrations.ai_sdk import chat_stream, submit_chat
from taskquorum.integrations.openai import chat_turn, durable
from tests.support.process import Process

TYPESCRIPT_AGENT: Final = Path(__file__).parents[2] / "typescript" / "scripts" / "chat-bench-agent.ts"


@contextlib.asynccontextmanager
async def started(name: str, users: int) -> AsyncIterator[System]:
    command = ["node", str(TYPESCRIPT_AGENT)] if name == "typescript" else [sys.executable, "-m", __name__, name]

    async def submit(user: int) -> str:
        options: Any = {"session": f"user-{user}", "budget": f"plan/{user}"}
        if name == "wrapped":
            return (await client.submit(Task(name, text(PROMPT_WORDS), **options))).id
        message = {"id": uuid.uuid4().hex, "role": "user", "parts": [{"type": "text", "text": text(PROMPT_WORDS)}]}
        return await submit_chat(client, name, {"message": message}, **options)

    async def reply(user: int) -> AsyncIterator[str | None]:
        async for frames in await chat_stream(client, await submit(user)):
            for line in frames.splitlines():
                if '"reset-step"' in line:
                    yield None
                elif '"text-delta"' in line:
                    yield json.loads(line.removeprefix("data:"))["delta"]

    with WarmCluster(3) as cluster:
        # Clients start with the first address. That is a follower's here, as it is in two of three clusters.
        leader = cluster.leader()
        servers = ",".join(node.url for node in sorted(cluster.alive, key=lambda node: node is leader))
        with Process(command, environment={"TASKQUORUM_SERVER": servers}) as agent:
            async with AsyncClient(servers) as client:
                await client.put_budget("plan", each={"money": "5 USD"}, period="month")
                for user in range(users):
                    await client.update_session(f"user-{user}", append=history())
                nodes = [node.process.pid for node in cluster.alive if node.process is not None]
                yield System(reply, {"agent": [agent.pid], "servers": nodes})


def main(name: str) -> None:
    client = durable(AsyncOpenAI(), batch_text=False) if name == "unbatched" else durable(AsyncOpenAI())

    async def wrapped(ctx: Context, content: str) -> str:
        question = {"role": "user", "content": content}
        messages = [*await ctx.session.items(last=2 * EARLIER_TURNS), question]
        answer = "".join([token async for token in tokens(client, messages)])
        ctx.session.append(question, {"role": "assistant", "content": answer})
        return answer

    async def whole_turn(ctx: Context, data: Any) -> Any:
        return await chat_turn(ctx, data, lambda turn: turn.respond(request(client, turn.messages)), turns=EARLIER_TURNS)

    agent = Agent(slots=2000)
    agent.add(name, wrapped if name == "wrapped" else whole_turn)
    agent.run()


if __name__ == "__main__":
    main(sys.argv[1])
