"""Makes Pydantic AI agents durable (see docs/integrations/pydantic-ai.md). It needs the extra `pydantic-ai`."""

from taskquorum.integrations.pydantic_ai.chat import chat_turn
from taskquorum.integrations.pydantic_ai.durability import TaskquorumDurability
from taskquorum.integrations.pydantic_ai.session_history import SessionHistory

__all__ = ["SessionHistory", "TaskquorumDurability", "chat_turn"]
