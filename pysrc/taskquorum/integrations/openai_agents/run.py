"""Prepares an Agents SDK run inside a task, by copying its agents, configuration and session so that their calls are steps."""

from __future__ import annotations

import asyncio
import copy
from collections.abc import Awaitable
from typing import Any, cast

from agents import (
    Agent,
    Handoff,
    Model,
    ModelProvider,
    RunConfig,
    RunContextWrapper,
    RunResult,
    RunResultStreaming,
    RunState,
    Session,
    Tool,
    ToolApprovalItem,
    TResponseInputItem,
    UserError,
    handoff,
)
from agents.run import RunOptions

from taskquorum import Context
from taskquorum.integrations.agent_runs import begin_run, is_approved
from taskquorum.integrations.models import ModelCalls
from taskquorum.integrations.openai_agents.model import recorded_model
from taskquorum.integrations.openai_agents.reader import Reader
from taskquorum.integrations.openai_agents.sessions import RecordedSession
from taskquorum.integrations.openai_agents.task_session import is_task_session
from taskquorum.integrations.openai_agents.tools import recorded_tool, unrecorded_tool

_ORIGINAL = "_taskquorum_original"
"""The attribute in which a recording copy of an agent, model or provider keeps the original object.

If a later or nested run is given the copy, it uses the original, so that calls are not recorded twice.
"""


class DurableRun:
    """The state of one run in one attempt. The user's objects are never changed, because other tasks share them.

    Attributes:
        id: The recorded id of the run.
        agent: The copy of the starting agent.
        options: The keyword arguments for the SDK's runner.
        own_provider: The model provider that was created for this run and must be closed after it, if there is one.
        reader: The reader of the run's events. Only a streamed run uses it.
    """

    def __init__(
        self,
        ctx: Context,
        calls: ModelCalls,
        agent: Agent[Any],
        given: str | list[TResponseInputItem],
        options: RunOptions[Any],
        *,
        is_streamed: bool = False,
    ) -> None:
        self.reader = Reader(ctx)
        self._ctx = ctx
        self._calls = calls
        self._turn = 0
        self._copies: dict[int, Agent[Any]] = {}
        self._agent_name = agent.name
        self.agent = self._copy_of(agent)

        asked = options.get("run_config") or {}
        config = RunConfig(**asked) if isinstance(asked, dict) else copy.copy(asked)
        if config.sandbox is not None:
            raise UserError(
                "a sandbox cannot be used inside a task, because a replay would repeat its commands. Remove sandbox=."
            )
        self.own_provider = config.model_provider if isinstance(asked, dict) and "model_provider" not in asked else None
        config.model_provider = _Provider(self, _original(config.model_provider))
        if isinstance(config.model, Model):
            config.model = self.model(config.model)
        self.options: RunOptions[Any] = {**options, "run_config": config}

        context = options.get("context")
        context = context.context if isinstance(context, RunContextWrapper) else context
        # `run_streamed` is not async and cannot await the run's id. The id is therefore a future, which each step awaits.
        self.id = asyncio.ensure_future(begin_run(ctx, agent.name, given, context, is_unique=is_streamed))
        if (session := options.get("session")) is not None and not is_task_session(session):
            self.options["session"] = cast(Session, RecordedSession(ctx, self.id, session))

    async def end_early(self) -> None:
        """Stores the run's unfinished work after a stop, an error or `cancel()`. Only a run with a `TaskSession` has any."""

    @property
    def options_to_resume(self) -> RunOptions[Any]:
        """The runner options for resuming from a `RunState`. Options that the state already contains are left out."""
        carried = ("context", "previous_response_id", "conversation_id", "auto_previous_response_id")
        return cast(RunOptions[Any], {name: value for name, value in self.options.items() if name not in carried})

    async def decide(self, result: RunResult | RunResultStreaming) -> RunState[Any]:
        """Asks a person about all tool calls that have interrupted the run, and returns the state from which it continues."""
        state = result.to_state()
        items = result.interruptions
        keys = [await self._key(item.call_id or str(index)) for index, item in enumerate(items)]
        answers = await asyncio.gather(*map(self._ask, items, keys, strict=True))
        for item, answer in zip(items, answers, strict=True):
            if answer:
                state.approve(item)
            else:
                state.reject(item)
        return state

    def _ask(self, item: ToolApprovalItem, key: str) -> Awaitable[bool]:
        return is_approved(self._ctx, item.name or "a tool", item.arguments, key)

    def _tool(self, tool: Tool, agent_name: str) -> Tool:
        if tool.name in self._calls.unrecorded_tools:
            return unrecorded_tool(self._ctx, tool)
        return recorded_tool(self._ctx, tool, agent_name, self._key, self._note_output)

    def _note_output(self, tool: Tool, call_id: str, output: Any) -> None:
        """Gets a tool's output before its step is recorded. After a stop at that moment, the step's caller never gets it."""

    def model(self, model: Model) -> Model:
        """Returns a copy of the model whose calls are steps of this run."""
        recorded = recorded_model(_original(model), self._calls, self._next_turn, self.reader)
        setattr(recorded, _ORIGINAL, _original(model))
        return recorded

    async def _next_turn(self) -> tuple[str, str]:
        self._turn += 1
        return f"{self._agent_name}.model", f"{await asyncio.shield(self.id)}/{self._turn}"

    async def _key(self, call_id: str) -> str:
        return f"{await asyncio.shield(self.id)}/{self._turn}/{call_id}"

    def _copy_of(self, given: Agent[Any]) -> Agent[Any]:
        agent = _original(given)
        if (known := self._copies.get(id(agent))) is not None:
            return known
        copied: Agent[Any] = copy.copy(agent)
        self._copies[id(agent)] = copied

        async def get_all_tools(run_context: RunContextWrapper[Any]) -> list[Tool]:
            self._agent_name = agent.name
            tools = await type(agent).get_all_tools(copied, run_context)
            return [self._tool(tool, agent.name) for tool in tools]

        vars(copied).update({"get_all_tools": get_all_tools, _ORIGINAL: agent})
        if isinstance(agent.model, Model):
            copied.model = self.model(agent.model)
        copied.handoffs = [self._handoff(one if isinstance(one, Handoff) else handoff(one)) for one in agent.handoffs]
        return copied

    def _handoff(self, original: Handoff[Any, Any]) -> Handoff[Any, Any]:
        async def on_invoke_handoff(run_context: RunContextWrapper[Any], arguments: str) -> Agent[Any]:
            return self._copy_of(await original.on_invoke_handoff(run_context, arguments))

        copied = copy.copy(original)
        copied.on_invoke_handoff = on_invoke_handoff
        return copied


class _Provider(ModelProvider):
    """Resolves the models that are given by name."""

    def __init__(self, run: DurableRun, provider: ModelProvider) -> None:
        self._run = run
        self._provider = provider
        setattr(self, _ORIGINAL, provider)

    def get_model(self, model_name: str | None) -> Model:
        return self._run.model(self._provider.get_model(model_name))


def _original(value: Any) -> Any:
    return getattr(value, _ORIGINAL, value)
