"""Lets the adapters' model calls and tools take part in the replay and in reruns."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from taskquorum.agent.context import Context
from taskquorum.agent.replay.branches import running_step
from taskquorum.agent.replay.strictness import Strictness
from taskquorum.agent.runtime.callers import call_on


def caution(context: Context, code: str, message: str) -> None:
    """Warns of something that fails the task under `fail_on_warnings`."""
    context._state.warnings.caution(code, message)


def report_loss(context: Context, code: str, message: str) -> None:
    """Reports that this replay lacks something that the first run had, which fails a task that began strictly."""
    context._state.warnings.loss(code, message)


def is_fully_strict(context: Context) -> bool:
    """Returns whether the task fails at the losses that `report_loss` reports."""
    return context._state.strictness is Strictness.FULL


def end_attempt(context: Context, error: Exception) -> BaseException:
    """Ends the attempt with this error. Returns the exception to raise, which libraries do not catch."""
    replay = context._state.ensure_replay()
    call_on(replay.loop, replay.end, error)
    return replay.ledger.interruption()


def has_old_model_calls(context: Context) -> bool:
    """Returns whether the function has received a response that a release with fewer kinds of tool steps has recorded."""
    return context._state.ensure_replay().has_old_model_calls


def note_old_model_call(context: Context) -> None:
    context._state.ensure_replay().has_old_model_calls = True


def may_wait_for_provider(context: Context, error: Exception, pause_ms: int) -> bool:
    """Returns whether the running step may wait out one more overload or rate limit."""
    step = running_step.get()
    return step is None or context._state.ensure_replay().execution.short_waits.take(step, error, pause_ms)


def note_provider_responded(context: Context) -> None:
    if (step := running_step.get()) is not None:
        context._state.ensure_replay().execution.short_waits.on_success(step)


def task_function(context: Context) -> Callable[..., Any] | None:
    return context._state.branches.function


def digest_of(context: Context, value: Any) -> str:
    """Returns a digest that shows whether a value has changed within this attempt."""
    return context._state.branches.digests.with_state(value)


# ---- checks and reruns ----


def is_local(context: Context) -> bool:
    """Returns whether the function runs in a check of its journal or in a rerun, and so has no next attempt."""
    replay = context._state.replay
    return replay is not None and replay.mode.is_local


def is_rerun(context: Context) -> bool:
    replay = context._state.replay
    return replay is not None and replay.mode.is_rerun


def check_may_run(context: Context, what: str) -> None:
    """Stops a rerun before work that no step guards."""
    context._state.ensure_replay().mode.check_may_run(what)


def before_unrecorded_tool(context: Context, name: str | None) -> None:
    """Stops a rerun, which must not call a tool that `unrecorded_tools` names."""
    check_may_run(context, f"the unrecorded tool {name!r}")


def before_graph(context: Context) -> None:
    """Stops a rerun unless it may run graphs. A replay skips finished nodes, so they may do things that must not be repeated."""
    context._state.ensure_replay().mode.check_may_run("the nodes of a graph", allowed_as="graph")
