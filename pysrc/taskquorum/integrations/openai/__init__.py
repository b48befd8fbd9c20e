"""Makes the calls of an `openai` client durable (see docs/guides/model-calls.md). It needs the extra `openai`."""

from __future__ import annotations

from typing import Final, Unpack

import openai

# Import these modules now. Otherwise the client imports them during its first call, which blocks the agent's event loop for about
# a second.
import openai.resources.chat
import openai.resources.responses

from taskquorum.integrations.chat.draft import ToolCall
from taskquorum.integrations.chat.loop import Turn
from taskquorum.integrations.models import ModelCalls, ModelOptions, Price
from taskquorum.integrations.models.clients import Library, wrap
from taskquorum.integrations.openai.chat import ChatCompletions, Completions, Embeddings
from taskquorum.integrations.openai.responses import Responses
from taskquorum.integrations.openai.turn import chat_turn

__all__ = ["Price", "ToolCall", "Turn", "chat_turn", "durable"]


_LIBRARY: Final = Library(
    openai,
    {
        "/chat/completions": ChatCompletions,
        "/completions": Completions,
        "/embeddings": Embeddings,
        "/responses": Responses,
        "/responses/compact": Responses,
    },
)


def durable[C](client: C, **options: Unpack[ModelOptions]) -> C:
    """Returns a copy of the client whose model calls are steps inside a task.

    Each call waits for the quota and the budget, streams its text to watchers, and is not repeated in a replay. Outside a task,
    the copy works like the original.

    Args:
        client: An `OpenAI` or `AsyncOpenAI` client.
        **options: The arguments of `ModelCalls`, such as `quota` and `prices`.

    Raises:
        TypeError: `client` is not a client of the `openai` package.
    """
    return wrap(client, _LIBRARY, ModelCalls(**options))
