"""Detects whether a call is made inside a loop that saves checkpoints.

After resuming from a checkpoint, a function may make a call that is already recorded. If the call comes before the loop, it
should get the recorded result. If it is inside the loop, it belongs to a new iteration. After a single iteration, the journal
looks the same in both cases, so the source code is inspected instead.
"""

from __future__ import annotations

import ast
import functools
import linecache
from collections.abc import Iterable
from types import FrameType


def is_in_checkpoint_loop(frames: Iterable[FrameType]) -> bool:
    """Returns whether any of the frames is inside a loop that calls `save_checkpoint`.

    Returns False if the source is not available, or if the loop saves its checkpoint through another function.
    """
    return any(frame.f_lineno in lines for frame in frames for lines in _loops(frame.f_code.co_filename))


@functools.lru_cache(maxsize=256)
def _loops(filename: str) -> list[range]:
    source = "".join(linecache.getlines(filename))
    if "save_checkpoint" not in source:
        return []
    try:
        loops = [node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.For | ast.AsyncFor | ast.While)]
    except (SyntaxError, ValueError):  # The source file has been edited since it was imported and no longer parses.
        return []
    return [
        range(loop.body[0].lineno, (loop.end_lineno or loop.lineno) + 1)
        for loop in loops
        if any(isinstance(node, ast.Attribute) and node.attr == "save_checkpoint" for node in ast.walk(loop))
    ]
