"""Finds out what the middleware of an agent from `create_agent` does with errors and with the results of tools.

LangChain does not list a compiled agent's middleware, so it is looked up in the functions of the graph's nodes.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable
from types import FunctionType, MethodType
from typing import Any, Final

from langchain.agents import middleware as builtin
from langchain.agents.middleware import AgentMiddleware, ModelFallbackMiddleware
from langchain_core.runnables import RunnableWithFallbacks
from langgraph.pregel import Pregel

FallsBack = Callable[[BaseException], bool]

_RESULT_HOOKS: Final = ("before_model", "abefore_model", "wrap_tool_call", "awrap_tool_call")
_REQUEST_HOOKS: Final = ("wrap_model_call", "awrap_model_call")
_LEAVING_RESULTS: Final = (
    builtin.HumanInTheLoopMiddleware,
    builtin.ModelCallLimitMiddleware,
    builtin.ModelFallbackMiddleware,
    builtin.ModelRetryMiddleware,
    builtin.SummarizationMiddleware,
    builtin.ToolRetryMiddleware,
)
"""These classes have such hooks, but neither redact nor block a result."""


class Middleware:
    def __init__(self, agent: Pregel[Any, Any, Any, Any]) -> None:
        found = _reachable(value for node in agent.nodes.values() for value in getattr(node.bound, "__dict__", {}).values())
        self.checks_results = any(_has_hook(one, _RESULT_HOOKS) for one in found)
        """Whether middleware may redact or block a tool's result before the model gets it."""
        self.checks_requests = any(_has_hook(one, _REQUEST_HOOKS) for one in found)
        """Whether middleware may block a whole request, for example because of a result in it."""
        self._fallbacks = [one for one in found if isinstance(one, ModelFallbackMiddleware)]

    def fallbacks_after(self, model: object) -> list[FallsBack]:
        """Returns a function for each request that calling this model can make, which says whether an error has a fallback."""
        outer = [one for one in self._fallbacks if model is not one.models[-1]]
        conditions = [getattr(one, "fallback_on", (Exception,)) for one in outer]
        if not isinstance(model, RunnableWithFallbacks):
            return [functools.partial(_meets_any, conditions)]
        inner: FallsBack = functools.partial(_meets_any, [model.exceptions_to_handle, *conditions])
        return [*[inner] * len(model.fallbacks), functools.partial(_meets_any, conditions)]


def _meets_any(conditions: list[Any], error: BaseException) -> bool:
    return any(isinstance(error, one) if isinstance(one, tuple | type) else one(error) for one in conditions)


def _has_hook(middleware: AgentMiddleware[Any, Any, Any], hooks: tuple[str, ...]) -> bool:
    is_ours = type(middleware).__module__.startswith("taskquorum.")
    if is_ours or isinstance(middleware, _LEAVING_RESULTS):
        return False
    return any(getattr(type(middleware), hook) is not getattr(AgentMiddleware, hook) for hook in hooks)


def _reachable(values: Iterable[Any]) -> list[AgentMiddleware[Any, Any, Any]]:
    """Returns the middleware whose methods the values call, through any number of closures."""
    pending = list(values)
    seen: set[int] = set()
    found = []
    while pending:
        value = pending.pop()
        if id(value) in seen:
            continue
        seen.add(id(value))
        if isinstance(value, AgentMiddleware):
            found.append(value)
        elif isinstance(value, MethodType):
            pending.append(value.__self__)
        elif isinstance(value, FunctionType):
            pending += _closure_of(value)
        elif isinstance(value, list | tuple):
            pending += value
    return found


def _closure_of(function: FunctionType) -> list[Any]:
    values = []
    for cell in function.__closure__ or ():
        try:
            values.append(cell.cell_contents)
        except ValueError:  # The variable has no value.
            continue
    return values
