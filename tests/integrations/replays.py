"""Runs a piece of a task once and replays it."""

import inspect

from taskquorum.testing import TaskEnvironment


def in_both_runs(function, task=None):
    """Returns the function's value, after checking that every replay gets the same one without a warning."""
    values, task = [], task or TaskEnvironment()
    task.check_replay = False

    async def awaiting(ctx, _):
        values.append(await function(ctx))
        await ctx.sleep(60)

    def blocking(ctx, _):
        values.append(function(ctx))
        ctx.sleep(60)

    task.run(awaiting if inspect.iscoroutinefunction(function) else blocking)
    assert not task.warnings, task.warnings
    assert len(values) == 2 and values[0] == values[1], values
    return values[0]
