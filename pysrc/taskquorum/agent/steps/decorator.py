"""The module that pickles from release 0.6.0 name for these functions."""

from taskquorum.agent.decorator import current, current_or_none, step

__all__ = ["current", "current_or_none", "step"]
