"""Makes runs of the OpenAI Agents SDK durable (see docs/integrations/openai-agents.md). It needs the extra `openai-agents`."""

from taskquorum.integrations.openai_agents.chat import chat_turn
from taskquorum.integrations.openai_agents.runner import make_runs_durable
from taskquorum.integrations.openai_agents.task_session import TaskSession

__all__ = ["TaskSession", "chat_turn", "make_runs_durable"]
