"""Warns about claims that look like a shell's patterns, but mean something else."""

from __future__ import annotations

from collections.abc import Iterator

from taskquorum_server.features.tasks.graphs import Fault
from taskquorum_server.features.tasks.schema import TaskSubmit


def warnings(task: TaskSubmit, base: str) -> Iterator[Fault]:
    """Yields a warning for each such claim of a task. `base` is the task's JSON pointer."""
    for name, patterns in (("reads", task.reads), ("writes", task.writes)):
        for position, pattern in enumerate(patterns):
            if difference := _difference(pattern):
                yield Fault("shell_pattern", f"{base}/{name}/{position}", f"in the claim {pattern[:100]!r}, {difference}")


def _difference(pattern: str) -> str | None:
    if "**/" in pattern:
        return "**/ needs at least one folder, so src/**/*.py does not cover src/a.py. Use a single *, which also matches /"
    if "}" in pattern.partition("{")[2]:
        return "braces match only themselves. If they stand for alternatives, list each as a claim of its own"
    return None
