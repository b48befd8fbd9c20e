"""The module that pickles from release 0.6.0 name for `Retry`."""

from taskquorum.agent.retry import Retry, _DefaultMaximum

__all__ = ["Retry", "_DefaultMaximum"]
