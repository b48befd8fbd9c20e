"""Runs tool calls as steps, for LangGraph's tool node and for LangChain's agents."""

from __future__ import annotations

import base64
import contextlib
import functools
import uuid
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from contextvars import ContextVar
from typing import Any, Final, cast

from langchain_core.messages import ToolMessage
from langchain_core.tools import BaseTool
from langgraph.checkpoint.serde.jsonplus import JsonPlusSerializer
from langgraph.errors import GraphBubbleUp
from langgraph.prebuilt.tool_node import ToolCallRequest, ToolNode
from langgraph.types import Command

from taskquorum import Context, current, current_or_none
from taskquorum.agent.for_adapters import before_unrecorded_tool, is_rerun
from taskquorum.common.patches import Patch
from taskquorum.integrations.langgraph.checkpointer import running
from taskquorum.integrations.langgraph.direct_writes import noting_writes, send_writes
from taskquorum.integrations.langgraph.scratchpads import own_interrupts
from taskquorum.integrations.models.requests import recorders
from taskquorum.integrations.tool_steps import ToolStep, tool_names

ToolResult = ToolMessage | Command[Any]

_SERDE: Final = JsonPlusSerializer()
_recorded: ContextVar[ToolCallRequest | None] = ContextVar("taskquorum_recorded_tool", default=None)


class DurableToolNode(ToolNode):
    """A `ToolNode` that records each tool call as a step. Outside a task, it works like the original.

    Args:
        tools: The tools that the model can call.
        unrecorded_tools: The tools, or their names, whose calls are not steps. They run again in every replay of the node.
        **options: The options of `ToolNode`, except for `wrap_tool_call` and `awrap_tool_call`.
    """

    def __init__(
        self, tools: Sequence[BaseTool | Callable[..., Any]], *, unrecorded_tools: Collection[Any] = (), **options: Any
    ) -> None:
        names = tool_names(unrecorded_tools)

        def wrap(request: ToolCallRequest, handler: Callable[[ToolCallRequest], ToolResult]) -> ToolResult:
            return call_tool_sync(request, handler, names)

        async def awrap(request: ToolCallRequest, handler: Callable[[ToolCallRequest], Awaitable[ToolResult]]) -> ToolResult:
            return await call_tool(request, handler, names)

        super().__init__(tools, wrap_tool_call=wrap, awrap_tool_call=awrap, **options)


async def call_tool(
    request: ToolCallRequest, handler: Callable[[ToolCallRequest], Awaitable[ToolResult]], unrecorded: Collection[str] = ()
) -> ToolResult:
    """Calls a tool as a step, or returns its recorded result."""
    if (ctx := current_or_none()) is None or not _is_recorded(ctx, request, unrecorded):
        return await handler(request)
    call = request.tool_call
    tool = _AsyncTool(request, handler)
    with _around_step(ctx, request, tool.variables):
        return tool.result(await ctx.step(call["name"], tool, call["args"], key=call["id"]))


def call_tool_sync(
    request: ToolCallRequest, handler: Callable[[ToolCallRequest], ToolResult], unrecorded: Collection[str] = ()
) -> ToolResult:
    """Works like `call_tool` for a plain function."""
    if (ctx := current_or_none()) is None or not _is_recorded(ctx, request, unrecorded):
        return handler(request)
    call = request.tool_call
    tool = _SyncTool(request, handler)
    with _around_step(ctx, request, tool.variables):
        return tool.result(ctx.step(call["name"], tool, call["args"], key=call["id"]))


def _is_recorded(ctx: Context, request: ToolCallRequest, unrecorded: Collection[str]) -> bool:
    if request.tool is not None and request.tool.name in unrecorded:
        before_unrecorded_tool(ctx, request.tool.name)
        return False
    return request.tool is not None


@functools.cache
def _record_inner_tools() -> None:
    """Makes the tools of a graph that runs inside a recorded tool steps too, as long as `record_model_calls` is on.

    The sub-agents of Deep Agents inherit no middleware, so the only way to reach them is a pair of private methods.
    """

    def wrap(method: Callable[..., Any], record: Callable[..., Any]) -> Callable[..., Any]:
        def execute(node: ToolNode, request: ToolCallRequest, *others: Any) -> Any:
            if not recorders or (outer := _recorded.get()) is None or outer.runtime is request.runtime:
                return method(node, request, *others)
            return record(request, lambda given: method(node, given, *others))

        return execute

    for name, record in (("_execute_tool_sync", call_tool_sync), ("_execute_tool_async", call_tool)):
        Patch.TOOL_NODE.replace(ToolNode, name, wrap(getattr(ToolNode, name), record))


class _ControlFlow(BaseException):
    """Wraps a LangGraph interrupt so that it can leave a step without being recorded.

    An ordinary exception would be recorded as the step's result. Every replay would raise it again, and the tool could never
    resume.
    """


class _Tool:
    """The callable that a tool's step runs.

    It is an object instead of a closure, because a replay would compare a closure's variables as well as the tool's arguments.
    """

    def __init__(self, request: ToolCallRequest, handler: Callable[[ToolCallRequest], Any]) -> None:
        self._request = request
        self._handler = handler
        self._config: Any = getattr(request.runtime, "config", {})  # Middleware can make a request without a runtime.
        self._writes: list[Any] | None = None
        function = getattr(request.tool, "coroutine", None) or getattr(request.tool, "func", None)
        self.variables = ToolStep(current(), request.tool_call["name"], function)

    def result(self, record: Any) -> ToolResult:
        if self._writes is None and "writes" in record:
            send_writes(self._config, _decode(record["writes"]))
        result = _decode(record)
        if self._writes is None and is_rerun(current()):
            _address(result, self._request.tool_call["id"] or "")
        return result

    def _record(self, result: ToolResult) -> dict[str, Any]:
        return _encode(result) | ({"writes": _encode(self._writes)} if self._writes else {})

    @contextlib.contextmanager
    def _interruptible(self) -> Iterator[None]:
        run = running.get()
        config = self._config
        if recorders:
            _record_inner_tools()
        token = _recorded.set(self._request)
        try:
            with (
                self.variables.running(),
                noting_writes(config) as self._writes,
                contextlib.nullcontext() if run is None else own_interrupts(current(), run, config),
            ):
                yield
        except GraphBubbleUp as signal:
            raise _ControlFlow(signal) from None
        finally:
            _recorded.reset(token)


class _AsyncTool(_Tool):
    async def __call__(self, _arguments: Any) -> dict[str, Any]:
        with self._interruptible():
            return self._record(await self._handler(self._request))


class _SyncTool(_Tool):
    def __call__(self, _arguments: Any) -> dict[str, Any]:
        with self._interruptible():
            return self._record(self._handler(self._request))


@contextlib.contextmanager
def _around_step(ctx: Context, request: ToolCallRequest, variables: ToolStep) -> Iterator[None]:
    # A durable graph skips whole nodes, so it checks its context itself.
    context = getattr(request.runtime, "context", None) if running.get() is None else None
    try:
        with ctx.enforce_budget(), variables.watching(context=context), variables.restoring():
            yield
    except _ControlFlow as carrier:
        raise carrier.args[0] from None


def _address(result: Any, call_id: str) -> None:
    """Makes the result of an equal call with another id the answer to this call."""
    update = getattr(result, "update", None)
    messages = update.get("messages") if isinstance(update, dict) else update
    answers = [one for one in (messages if isinstance(messages, list) else [result]) if isinstance(one, ToolMessage)]
    if answers:
        answers[-1].tool_call_id = call_id


def _encode(result: Any) -> dict[str, Any]:
    """Converts a tool's result to JSON for the journal.

    A plain message stays readable. Commands and messages with artifacts can hold arbitrary objects, so they go through
    LangGraph's serializer.
    """
    if isinstance(result, ToolMessage):
        result.id = result.id or str(uuid.uuid4())
    if type(result) is ToolMessage and result.artifact is None:
        return {"message": result.model_dump(exclude_defaults=True)}
    kind, data = _SERDE.dumps_typed(result)
    return {"format": kind, "data": base64.b64encode(data).decode()}


def _decode(record: Any) -> ToolResult:
    if "message" in record:
        return ToolMessage(**record["message"])
    return cast(ToolResult, _SERDE.loads_typed((record["format"], base64.b64decode(record["data"]))))
