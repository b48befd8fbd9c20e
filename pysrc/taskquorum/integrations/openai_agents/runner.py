"""Replaces the implementation behind `agents.Runner` with one that is durable inside a task."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
from collections.abc import AsyncGenerator, AsyncIterator
from typing import Any, Unpack, cast

from agents import Agent, RunResult, RunResultStreaming, RunState, StreamEvent, TResponseInputItem, UserError
from agents.run import AgentRunner, RunOptions, get_default_agent_runner, set_default_agent_runner

from taskquorum import current_or_none
from taskquorum.agent.for_adapters import running_loop
from taskquorum.integrations.agent_runs import stops_run
from taskquorum.integrations.models import ModelCalls, ModelOptions
from taskquorum.integrations.openai_agents.reader import Mode
from taskquorum.integrations.openai_agents.run import DurableRun
from taskquorum.integrations.openai_agents.session_run import SessionRun
from taskquorum.integrations.openai_agents.task_session import is_task_session

Input = str | list[TResponseInputItem] | RunState[Any]


def make_runs_durable(**options: Unpack[ModelOptions]) -> None:
    """Makes `agents.Runner` record the model calls and tool calls of every run that starts inside a task.

    This includes the runs that guardrails and agents used as tools start. Runs outside a task are not affected. The setting
    applies to the whole process, and a second call replaces the options of the first.

    Args:
        **options: The quota, prices and other options of the model calls, as in `ModelCalls`.
    """
    options.setdefault("match", None)
    runner = get_default_agent_runner()
    set_default_agent_runner(DurableRunner(runner.plain if isinstance(runner, DurableRunner) else runner, ModelCalls(**options)))


class DurableRunner(AgentRunner):
    """A runner that records runs inside a task. `run_sync` needs no override, because the inherited method calls `run`."""

    def __init__(self, plain: AgentRunner, calls: ModelCalls) -> None:
        self.plain = plain
        self.calls = calls

    async def run(self, starting_agent: Agent[Any], input: Input, **kwargs: Unpack[RunOptions[Any]]) -> RunResult:
        if (ctx := current_or_none()) is None:
            return await self.plain.run(starting_agent, input, **kwargs)
        run = _run_class(kwargs)(ctx, self.calls, starting_agent, _new_input(input), kwargs)
        async with _finishing(run):
            await run.id
            result = await self.plain.run(run.agent, input, **run.options)
            while result.interruptions:
                result = await self.plain.run(run.agent, await run.decide(result), **run.options_to_resume)
            return result

    def run_streamed(self, starting_agent: Agent[Any], input: Input, **kwargs: Unpack[RunOptions[Any]]) -> RunResultStreaming:
        if (ctx := current_or_none()) is None:
            return self.plain.run_streamed(starting_agent, input, **kwargs)
        run = _run_class(kwargs)(ctx, self.calls, starting_agent, _new_input(input), kwargs, is_streamed=True)
        return self.stream(run, input)

    def stream(self, run: DurableRun, input: Input) -> RunResultStreaming:
        return cast(RunResultStreaming, _StreamedRun(self.plain, run, self.plain.run_streamed(run.agent, input, **run.options)))


class _StreamedRun:
    """A proxy for `RunResultStreaming` that keeps streaming across tool approvals.

    The Agents SDK ends a result when a tool needs approval, and resumes with a new result. The proxy joins these into one stream.
    """

    def __init__(self, plain: AgentRunner, run: DurableRun, first: RunResultStreaming) -> None:
        self._plain = plain
        self._run = run
        self._reader = run.reader
        self._reader.result = first
        self._context = contextvars.copy_context()
        """The context in which the run began. A tool may cancel the run, but its step cannot change the session."""
        self._ending: asyncio.Task[None] | None = None

    @property  # type: ignore[misc]
    def __class__(self) -> type[RunResultStreaming]:  # type: ignore[override]
        return RunResultStreaming

    def __getattr__(self, name: str) -> Any:
        return getattr(self._reader.result, name)

    def __str__(self) -> str:
        return str(self._reader.result)

    def cancel(self, mode: Mode = "immediate") -> None:
        self._reader.cancel(mode)
        if mode == "immediate" and self._ending is None and running_loop() is not None:
            # Start at once, because the caller may leave its loop and return without another await.
            self._ending = asyncio.create_task(self._run.end_early(), context=self._context, eager_start=True)

    async def stream_events(self) -> AsyncIterator[StreamEvent]:
        run = self._run
        reader = self._reader
        async with _finishing(run):
            while True:
                async with contextlib.aclosing(cast(AsyncGenerator[StreamEvent], reader.result.stream_events())) as events:
                    async for event in events:
                        with reader.receiving(event):
                            yield event
                await reader.flush()
                if reader.is_cancelled:
                    await (self._ending or run.end_early())
                if reader.is_cancelled or not reader.result.interruptions:
                    return
                state = await run.decide(reader.result)
                reader.result = self._plain.run_streamed(run.agent, state, **run.options_to_resume)


@contextlib.asynccontextmanager
async def _finishing(run: DurableRun) -> AsyncIterator[None]:
    try:
        yield
    except (Exception, asyncio.CancelledError) as error:
        await run.end_early()
        # The Agents SDK wraps a tool's error in `UserError`. Raise the original error, or the task would lose its error code and
        # be retried.
        if isinstance(error, UserError) and error.__cause__ is not None and stops_run(error.__cause__):
            raise error.__cause__ from error.__cause__.__cause__
        raise
    finally:
        if run.own_provider is not None:
            await run.own_provider.aclose()


def _run_class(options: RunOptions[Any]) -> type[DurableRun]:
    return SessionRun if is_task_session(options.get("session")) else DurableRun


def _new_input(given: Input) -> str | list[TResponseInputItem]:
    if isinstance(given, RunState):
        raise UserError(
            "a RunState cannot be resumed inside a task, because the tools that it refers to would not be recorded. Pass the "
            "input items instead. The task asks for approvals and resumes the run by itself."
        )
    return given
