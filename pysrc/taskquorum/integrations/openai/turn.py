"""Runs a loop around an `openai` client as one turn of a chat. The rules of a turn are in integrations/chat."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, Literal

from taskquorum import Context
from taskquorum.integrations.chat.loop import Reply, responder
from taskquorum.integrations.chat.turn import invalid_option, run_turn
from taskquorum.integrations.openai.formats import ChatFormat, ResponsesFormat


async def chat_turn(
    ctx: Context,
    data: Mapping[str, Any],
    reply: Reply,
    *,
    api: Literal["chat", "responses"] = "chat",
    turns: int = 20,
    window_step: int = 1,
    outputs: Collection[str] = (),
    asks_page: Collection[str] = (),
    stop_charges_estimate: bool = False,
) -> dict[str, Any]:
    """Replies to a chat message, streams the reply, and stores the turn in its session. The task should return the result.

    `reply` is your loop, which takes a `Turn`, and `api` is the API that it calls. docs/reference/chat.md has the other options.
    """
    if api not in ("chat", "responses"):
        raise invalid_option(f'api must be "chat" or "responses", got {api!r}.')
    form = ChatFormat() if api == "chat" else ResponsesFormat()
    respond = responder(ctx, form, reply)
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
