"""What an adapter needs to support `taskquorum rerun`."""

from __future__ import annotations

from taskquorum import Context
from taskquorum.agent.step_inputs.request_digests import bookkeeping, noted
from taskquorum.agent.steps.model_costs import replay_of

__all__ = ["before_graph", "before_unrecorded_tool", "bookkeeping", "is_rerun", "noted"]


def is_rerun(ctx: Context) -> bool:
    replay = ctx._state.replay
    return replay is not None and replay.is_rerun


def before_unrecorded_tool(ctx: Context, name: str | None) -> None:
    """Stops a rerun, which must not call a tool that `unrecorded_tools` names."""
    replay_of(ctx).check_may_run(f"the unrecorded tool {name!r}")


def before_graph(ctx: Context) -> None:
    """Stops a rerun unless it may run graphs. A replay skips finished nodes, so they may do things that must not be repeated."""
    replay_of(ctx).check_may_run("the nodes of a graph", allowed_as="graph")
