"""The functions that an adapter needs to keep its framework's history in a session."""

from taskquorum.agent.step_errors.provider_errors import is_final
from taskquorum.agent.steps.model_costs import warn
from taskquorum.agent.steps.replies import appended_count, is_stopped
from taskquorum.agent.steps.session import read_history

__all__ = ["appended_count", "is_final", "is_stopped", "read_history", "warn"]
