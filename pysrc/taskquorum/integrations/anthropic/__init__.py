"""Makes the calls of an `anthropic` client durable (see docs/guides/model-calls.md). It needs the extra `anthropic`."""

from __future__ import annotations

from typing import Final, Unpack

import anthropic

# Import these modules now. Otherwise the client imports them during its first call, which blocks the agent's event loop for about
# a second.
import anthropic.resources.messages

from taskquorum.integrations.anthropic.messages import Messages
from taskquorum.integrations.anthropic.tool_runner import record_tools
from taskquorum.integrations.anthropic.turn import chat_turn
from taskquorum.integrations.chat.draft import ToolCall
from taskquorum.integrations.chat.loop import Turn
from taskquorum.integrations.models import ModelCalls, ModelOptions, Price
from taskquorum.integrations.models.clients import Library, wrap

__all__ = ["Price", "ToolCall", "Turn", "chat_turn", "durable"]


_LIBRARY: Final = Library(anthropic, {"/v1/messages": Messages})


def durable[C](client: C, **options: Unpack[ModelOptions]) -> C:
    """Returns a copy of the client whose model calls are steps inside a task.

    Each call waits for the quota and the budget, streams its text to watchers, and is not repeated in a replay. Outside a task,
    the copy works like the original. The tools that its `tool_runner` calls are steps too.

    Args:
        client: An `Anthropic` or `AsyncAnthropic` client.
        **options: The arguments of `ModelCalls`, such as `quota` and `prices`.

    Raises:
        TypeError: `client` is not a client of the `anthropic` package.
    """
    record_tools()
    return wrap(client, _LIBRARY, ModelCalls(**options))
