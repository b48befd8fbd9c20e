"""Makes the model calls and tool calls of a LangChain agent durable (see docs/integrations/langchain.md)."""

from taskquorum.integrations.langchain.chat import chat_turn
from taskquorum.integrations.langchain.middleware import DurableMiddleware
from taskquorum.integrations.langgraph import durable, durable_model

__all__ = ["DurableMiddleware", "chat_turn", "durable", "durable_model"]
