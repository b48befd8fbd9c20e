"""Shows the results and errors of finished tasks, for `submit --wait`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from taskquorum.cli.output import json_text, print_entry, print_line, print_rows, print_text, say
from taskquorum.client.task import TaskState

RESULT_CHARACTERS_MAX: Final = 4_000
CELL_CHARACTERS_MAX: Final = 120
TASKS_SAID_MAX: Final = 20


def print_outcomes(tasks: Sequence[TaskState]) -> None:
    """Prints one task's result or error in full, or a table for several tasks."""
    if len(tasks) == 1:
        _print_outcome(tasks[0])
    elif tasks:
        print_rows(("id", "status", "result or error"), [(task.id, task.status, _cell(task)) for task in tasks])


def say_outcomes(tasks: Sequence[TaskState]) -> None:
    """Prints the results and errors on standard error, because scripts parse the piped standard output."""
    if len(tasks) != 1:
        for task in tasks[:TASKS_SAID_MAX]:
            say(f"{task.id} {task.status}: {_cell(task)}")
        if len(tasks) > TASKS_SAID_MAX:
            say(f"{len(tasks) - TASKS_SAID_MAX:,} more outcomes are not shown. Add --json to get all of them")
    elif not tasks[0].succeeded:
        say(f"{tasks[0].status}: {_error_text(tasks[0]) or 'no result'}")
    elif len(result := json_text(tasks[0].result)) <= RESULT_CHARACTERS_MAX:
        say(f"result: {result}")
    else:
        say(f"result: {result[:RESULT_CHARACTERS_MAX]}… To see all of it, run: taskquorum get {tasks[0].id} --wait --json")


def _print_outcome(task: TaskState) -> None:
    if not task.succeeded:
        print_line(f"Task {task.id} {'failed' if task.status == 'failed' else f'is {task.status}'}.")
        if task.error:
            print_entry(_error_text(task))
        print_line(f"For details, run: taskquorum explain {task.id}")
        return
    if task.result is None:
        print_line(f"Task {task.id} completed without a result.")
        return
    print_line(f"Task {task.id} completed. Result:")
    result = task.result if isinstance(task.result, str) else json_text(task.result, indented=True)
    print_text(result[:RESULT_CHARACTERS_MAX] + "\n")
    if len(result) > RESULT_CHARACTERS_MAX:
        print_line(f"The result is truncated. To see all of it, run: taskquorum get {task.id} --wait --json")


def _error_text(task: TaskState) -> str:
    return f"{task.error.get('code')}: {task.error.get('message')}" if task.error else ""


def _cell(task: TaskState) -> str:
    cell = json_text(task.result) if task.succeeded else _error_text(task)
    return cell if len(cell) <= CELL_CHARACTERS_MAX else f"{cell[:CELL_CHARACTERS_MAX]}…"
