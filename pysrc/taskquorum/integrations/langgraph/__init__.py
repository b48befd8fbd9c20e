"""Stores a LangGraph graph's checkpoints in the current task, and turns its interrupts into questions for a person.

See docs/integrations/langgraph.md.
"""

from taskquorum.integrations.langgraph.chat_models import durable_model
from taskquorum.integrations.langgraph.checkpointer import TaskCheckpointer
from taskquorum.integrations.langgraph.graphs import durable
from taskquorum.integrations.langgraph.tools import DurableToolNode

__all__ = ["DurableToolNode", "TaskCheckpointer", "durable", "durable_model"]
