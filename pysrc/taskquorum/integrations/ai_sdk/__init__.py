"""Connects tasks to a page that uses `useChat` from the AI SDK, version 7 (see docs/guides/chat.md)."""

from taskquorum.integrations.ai_sdk.messages import ChatMessages, chat_messages
from taskquorum.integrations.ai_sdk.streams import CHAT_HEADERS, answer_chat, chat_stream
from taskquorum.integrations.ai_sdk.submitting import submit_chat

__all__ = ["CHAT_HEADERS", "ChatMessages", "answer_chat", "chat_messages", "chat_stream", "submit_chat"]
