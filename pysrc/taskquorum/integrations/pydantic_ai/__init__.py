"""Makes Pydantic AI agents durable (see docs/integrations/pydantic-ai.md). It needs the extra `pydantic-ai`."""

from taskquorum.integrations.pydantic_ai.durability import TaskquorumDurability

__all__ = ["TaskquorumDurability"]
