"""Identifies one run of a framework's agent within a task, and handles the approvals and errors of its tool calls."""

from __future__ import annotations

import uuid
from collections.abc import Awaitable
from typing import Any

from taskquorum import Cancelled, Context, LeaseLost, StepFailed, TaskFailed, current
from taskquorum.agent.for_adapters import bookkeeping


def begin_run(ctx: Context, agent_name: str, *inputs: Any, is_unique: bool = False) -> Awaitable[str]:
    """Records the start of an agent framework's run as a step, and returns an id to use in the keys of the run's other steps.

    A replay checks only that the run has the same inputs as before. It matches the run's model calls to their recorded results by
    turn number, not by content. The content can change between attempts, because frameworks add timestamps and random ids to
    messages, and instructions often contain the current time.

    The id is unique within the current step or scope. With `is_unique`, it is unique within the task.
    """
    return ctx.step(f"{agent_name}.run", _new_unique_id if is_unique else _new_id, agent_name, *inputs)


async def is_approved(ctx: Context, tool: str, arguments: str | None, key: str) -> bool:
    """Asks a person whether a tool may be called with these arguments."""
    prompt = f"May the agent call {tool} with the arguments {arguments or '{}'}?"
    return await ctx.ask(prompt, name=f"approve {tool}", schema={"type": "boolean"}, key=key) is True


def stops_run(error: BaseException) -> bool:
    """Returns whether a tool's error, such as a cancellation, must stop the run instead of being reported to the model."""
    is_failed_child = isinstance(error, StepFailed) and error.child_id is not None
    return isinstance(error, TaskFailed | Cancelled | LeaseLost) and not is_failed_child


# A replay's error names the parameter whose value differs.
@bookkeeping
async def _new_id(agent_name: str, prompt: Any = None, context_or_history: Any = None, *_deps: Any) -> str:
    return f"{agent_name}#{current().step_position}"


@bookkeeping
async def _new_unique_id(agent_name: str, prompt: Any = None, context_or_history: Any = None, *_deps: Any) -> str:
    return f"{agent_name}#{uuid.uuid4().hex[:12]}"
