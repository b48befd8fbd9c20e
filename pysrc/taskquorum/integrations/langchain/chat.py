"""Runs a LangChain agent as one turn of a chat. The rules of a turn are in integrations/chat."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping
from typing import Any

from langchain_core.runnables import RunnableConfig
from langchain_core.runnables.config import merge_configs
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.pregel import Pregel
from langgraph.types import Command

from taskquorum import Context
from taskquorum.integrations.chat.draft import Draft
from taskquorum.integrations.chat.memory import NewPart
from taskquorum.integrations.chat.turn import invalid_option, run_turn
from taskquorum.integrations.langchain import chat_memory
from taskquorum.integrations.langchain.chat_middleware import Middleware
from taskquorum.integrations.langchain.chat_speaker import Speaker
from taskquorum.integrations.langgraph.graphs import is_durable

Graph = Pregel[Any, Any, Any, Any]


async def chat_turn(
    ctx: Context,
    data: Mapping[str, Any],
    agent: Graph,
    *,
    turns: int = 20,
    window_step: int = 1,
    outputs: Collection[str] = (),
    asks_page: Collection[str] = (),
    stop_charges_estimate: bool = False,
    context: Any = None,
    config: RunnableConfig | None = None,
    state: Mapping[str, Any] | None = None,
) -> dict[str, Any]:
    """Replies to a chat message, streams the reply, and stores the turn in its session. The task should return the result.

    `agent` comes from `create_agent`, with `DurableMiddleware`. It gets `context` and `config`, and `state` has further fields
    of its input. docs/reference/chat.md has the other options.
    """
    _check(agent)
    thread_id = (config or {}).get("configurable", {}).get("thread_id", ctx.task_id)

    async def respond(draft: Draft, history: list[Any], prompt: list[Any]) -> NewPart:
        speaker = Speaker(draft, len(history), thread_id, Middleware(agent))
        own_config = merge_configs(config, {"configurable": {"thread_id": thread_id}, "callbacks": [speaker]})
        given = {**(state or {}), "messages": chat_memory.messages_of(history, prompt)}
        with speaker.following():
            final = await _run(agent, speaker, given, own_config, context)
        speaker.finish(final)
        return chat_memory.remember(len(history), final["messages"])

    form = chat_memory.MessageFormat()
    return await run_turn(
        ctx,
        data,
        form,
        respond,
        turns=turns,
        window_step=window_step,
        outputs=outputs,
        asks_page=asks_page,
        stop_charges_estimate=stop_charges_estimate,
    )


def _check(agent: object) -> None:
    if not isinstance(agent, Pregel) or "model" not in agent.nodes:
        raise invalid_option("chat_turn needs an agent from create_agent. Call any other graph in one of its tools.")
    if is_durable(agent) or agent.checkpointer:
        raise invalid_option("chat_turn keeps the history itself. Pass the agent without durable() and without a checkpointer.")
    if agent.interrupt_before_nodes or agent.interrupt_after_nodes:
        raise invalid_option("chat_turn cannot resume interrupt_before or interrupt_after. Use HumanInTheLoopMiddleware.")


async def _run(agent: Graph, speaker: Speaker, given: Any, config: RunnableConfig, context: Any) -> Mapping[str, Any]:
    """Returns the final state. The checkpoints stay in memory, because a replay rebuilds them from the recorded calls."""
    graph = agent.copy({"checkpointer": InMemorySaver()})
    while True:
        # This mode makes the models stream. Their steps pass the tokens on.
        async for _ in graph.astream(given, config, context=context, stream_mode="messages", durability="exit"):
            pass
        snapshot = await graph.aget_state(config)
        state: Mapping[str, Any] = snapshot.values
        if not snapshot.interrupts:
            return state
        speaker.read(state["messages"])
        answers = await asyncio.gather(*(speaker.decide(interrupt.value) for interrupt in snapshot.interrupts))
        given = Command(resume={interrupt.id: answer for interrupt, answer in zip(snapshot.interrupts, answers, strict=True)})
