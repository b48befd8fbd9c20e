"""Runs an agent of the Agents SDK as one turn of a chat. The rules of a turn are in integrations/chat."""

from __future__ import annotations

import inspect
from collections.abc import Collection, Mapping
from typing import Any, Final, Unpack

from agents import Agent, ItemHelpers, RunResultStreaming
from agents.exceptions import ModelRefusalError
from agents.run import RunOptions, get_default_agent_runner
from agents.run_internal.items import run_items_to_input_items

from taskquorum import Context
from taskquorum.integrations.chat.draft import Draft
from taskquorum.integrations.chat.memory import NewPart, new_part_of_same
from taskquorum.integrations.chat.turn import invalid_option, run_turn
from taskquorum.integrations.openai.formats import ResponsesFormat, without_final_reasoning
from taskquorum.integrations.openai_agents.chat_run import FORMAT_NAME, ChatRun
from taskquorum.integrations.openai_agents.runner import DurableRunner

_OTHER_HISTORIES: Final = ("session", "conversation_id", "previous_response_id", "auto_previous_response_id")


class _ItemFormat(ResponsesFormat):
    name = FORMAT_NAME

    def is_refusal(self, error: BaseException) -> bool:
        return isinstance(error, ModelRefusalError)

    def with_reasoning(self, items: list[Any], reasoning: Any) -> list[Any]:
        # The SDK gives the reasoning to the message that it builds next, and starts a new message for a plain text.
        first_call = next(position for position, item in enumerate(items) if item.get("type") == "function_call")
        return [*items[:first_call], reasoning, *items[first_call:]]

    def without_signed_thinking(self, item: Any) -> Any:
        is_from_claude = "claude" in str((item.get("provider_data") or {}).get("model"))
        return None if item.get("type") == "reasoning" and is_from_claude else item


async def chat_turn(
    ctx: Context,
    data: Mapping[str, Any],
    agent: Agent[Any],
    *,
    turns: int = 20,
    window_step: int = 1,
    outputs: Collection[str] = (),
    asks_page: Collection[str] = (),
    stop_charges_estimate: bool = False,
    **options: Unpack[RunOptions[Any]],
) -> dict[str, Any]:
    """Replies to a chat message, streams the reply, and stores the turn in its session. The task should return the result.

    Further arguments, such as `context`, go to `Runner.run_streamed`. docs/reference/chat.md has the other options.
    """
    runner = get_default_agent_runner()
    if not isinstance(runner, DurableRunner):
        raise invalid_option("chat_turn needs durable runs. Call make_runs_durable() when your program starts.")
    if taken := [name for name in _OTHER_HISTORIES if options.get(name)]:
        raise invalid_option(f"chat_turn keeps the history itself. Remove the argument {taken[0]}.")
    if unknown := sorted(options.keys() - RunOptions.__annotations__.keys()):
        raise invalid_option(f"neither chat_turn nor Runner.run_streamed has the argument {unknown[0]}. Remove it.")

    async def respond(draft: Draft, history: list[Any], prompt: list[Any]) -> NewPart:
        nonlocal agent
        given = await _processed(options, history, prompt)
        run = ChatRun(ctx, runner.calls, agent, given, options, draft, lambda: new_part_of_same(history, given))
        result = runner.stream(run, given)
        try:
            await _follow(run, result, draft)
        finally:
            agent = result.current_agent  # After a refused history, the agent that had taken over continues.
        is_tool_error = any(call.state == "failed" for call in run.latest_calls or ())
        if not is_tool_error:
            _show_output(result, draft)
        items = run_items_to_input_items(result.new_items, run.config.reasoning_item_id_policy)
        return new_part_of_same(history, given + without_final_reasoning(items))

    form = _ItemFormat()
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


async def _processed(options: RunOptions[Any], history: list[Any], prompt: list[Any]) -> list[Any]:
    """Applies `session_input_callback`, which the SDK calls only for a session of its own."""
    config = options.get("run_config") or {}
    callback = config.get("session_input_callback") if isinstance(config, dict) else config.session_input_callback
    if callback is None:
        return history + prompt
    items = callback(list(history), prompt)
    return list(await items if inspect.isawaitable(items) else items)


async def _follow(run: ChatRun, result: RunResultStreaming, draft: Draft) -> None:
    try:
        async for event in result.stream_events():
            if event.type == "run_item_stream_event":
                run.take_item(event.item)
    except BaseException as error:
        is_guarded = result.current_agent.output_guardrails or run.config.output_guardrails
        if is_guarded and run.latest_calls == []:
            draft.withdraw_text()
        if is_guarded and isinstance(error, Exception):
            draft.begin_stream()
        raise


def _show_output(result: RunResultStreaming, draft: Draft) -> None:
    """Shows an output that is not the model's text, but a structured value, a tool's result or that of an error handler."""
    output = result.final_output
    if isinstance(output, str):
        items = [item for response in result.raw_responses[-1:] for item in response.output]
        if output not in map(ItemHelpers.extract_text, items):
            draft.add_text("text", output)
    elif output is not None:
        draft.add_output(output)
