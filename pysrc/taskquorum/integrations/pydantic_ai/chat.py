"""Runs a Pydantic AI agent as one turn of a chat. The rules of a turn are in integrations/chat."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from pydantic_ai.agent import AbstractAgent
from pydantic_ai.capabilities import AbstractCapability
from pydantic_ai.messages import ModelMessage

from taskquorum import Context
from taskquorum.integrations.chat.draft import Draft
from taskquorum.integrations.chat.memory import NewPart, new_part
from taskquorum.integrations.chat.turn import invalid_option, run_turn
from taskquorum.integrations.pydantic_ai import chat_memory
from taskquorum.integrations.pydantic_ai.chat_speaker import Speaker, StreamEnd
from taskquorum.integrations.pydantic_ai.durability import TaskquorumDurability
from taskquorum.integrations.pydantic_ai.session_history import SessionHistory


async def chat_turn(
    ctx: Context,
    data: Mapping[str, Any],
    agent: AbstractAgent[Any, Any],
    *,
    turns: int = 20,
    window_step: int = 1,
    outputs: Collection[str] = (),
    asks_page: Collection[str] = (),
    stop_charges_estimate: bool = False,
    **options: Any,
) -> dict[str, Any]:
    """Replies to a chat message, streams the reply, and stores the turn in its session (see docs/guides/chat.md).

    Args:
        ctx: The task's context.
        data: The task's data, as `submit_chat` has sent it.
        agent: An agent with the capability `TaskquorumDurability`.
        turns: The number of earlier turns that the model gets.
        window_step: The number of turns that leave a full window at once. With more than 1, providers can cache the history.
        outputs: The names of the tools whose output the page may see.
        asks_page: The names of the tools that the page's user may approve. Other approvals go only to the inbox.
        stop_charges_estimate: Whether a stopped stream is charged its whole estimate. Set it for a provider that keeps
            generating after a disconnect.
        **options: Further arguments of `agent.run`, such as `deps`.

    Returns:
        The reply as a `UIMessage`, which the task should return. After a stop, an error or an exhausted budget, its
        `metadata["ended"]` has the reason.

    Raises:
        TaskFailed: The task is not a turn with a user's message, or the agent has the wrong capabilities.
    """
    _check(agent, options)
    capabilities = options.pop("capabilities", None) or ()

    async def respond(draft: Draft, history: list[Any], prompt: list[Any]) -> NewPart:
        system_prompt = chat_memory.CurrentSystemPrompt(is_in_history=not history)

        def remember(final: list[ModelMessage]) -> NewPart:
            messages, restarts = new_part(len(history), system_prompt.remove_from(final), chat_memory.is_earlier)
            return chat_memory.items_of(messages), restarts

        speaker = Speaker(draft, remember)
        with speaker.speaking():
            result = await agent.run(
                chat_memory.content_of(prompt),
                message_history=chat_memory.history_of(history),
                run_id=ctx.task_id,
                capabilities=[speaker, *capabilities, system_prompt, StreamEnd(draft)],
                **options,
            )
        speaker.finish(result)
        return remember(result.all_messages())

    return await run_turn(
        ctx,
        data,
        chat_memory.MessageFormat(),
        respond,
        turns=turns,
        window_step=window_step,
        outputs=outputs,
        asks_page=asks_page,
        stop_charges_estimate=stop_charges_estimate,
    )


def _check(agent: AbstractAgent[Any, Any], options: Mapping[str, Any]) -> None:
    capabilities: list[AbstractCapability[Any]] = list(options.get("capabilities") or ())
    agent.root_capability.apply(capabilities.append)
    if not any(isinstance(capability, TaskquorumDurability) for capability in capabilities):
        problem = "chat_turn needs a durable agent. Add TaskquorumDurability(stream=True) to its capabilities."
    elif any(isinstance(capability, SessionHistory) for capability in capabilities):
        problem = "chat_turn keeps the history itself. Remove SessionHistory from the agent's capabilities."
    elif taken := sorted(options.keys() & {"user_prompt", "message_history", "run_id"}):
        problem = f"chat_turn passes {taken[0]} to the agent itself. Remove that argument."
    else:
        return
    raise invalid_option(problem)
