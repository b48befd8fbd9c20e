"""Makes runs of the OpenAI Agents SDK durable (see docs/integrations/openai-agents.md). It needs the extra `openai-agents`."""

from taskquorum.integrations.openai_agents.runner import make_runs_durable

__all__ = ["make_runs_durable"]
