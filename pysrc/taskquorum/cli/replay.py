"""The commands `taskquorum replay` and `taskquorum history`, which run recorded tasks locally and export them."""

from __future__ import annotations

import contextlib
import dataclasses
import inspect
import os
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from taskquorum.cli import replay_retry
from taskquorum.cli.output import SERVER, JsonOption, ServerOption, print_json, print_line, print_text, say
from taskquorum.cli.plain_output import output_to_stderr
from taskquorum.cli.tasks import TaskArgument, whole_id
from taskquorum.client.sync_client import Client
from taskquorum.common.task_history import TaskHistory
from taskquorum.errors import NotFoundError

if TYPE_CHECKING:
    from taskquorum.testing.history_replay import ReplayReport

EXIT_CODES: Final = {"same": 0, "different": 3, "incomplete": 4}
UNFINISHED: Final = ("delayed", "waiting", "input_required", "parked", "ready", "assigned", "running")
"""The statuses in which a task may have recorded steps that a later attempt replays."""
_USAGE: Final = "taskquorum replay ID|FILE MODULE:FUNCTION, or taskquorum replay --type TYPE MODULE:FUNCTION"


def register(app: typer.Typer) -> None:
    """Adds these commands, and `retry` and `fork`, to the application."""
    replay_retry.register(app)
    app.command()(replay)
    app.command()(history)


def history(
    task_id: TaskArgument,
    output: Annotated[
        Path | None, typer.Option("--output", "-o", metavar="FILE", help="Write to this file instead of standard output.")
    ] = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Export a task's data and recorded steps as JSON, for `replay` and for tests."""
    with Client(server) as client:
        found = client.history(whole_id(client, task_id))
    for description in found.missing:
        say(f"the history does not contain {description}")
    if output is None:
        print_text(found.to_json().decode())
        return
    found.save(output)
    if json:
        print_json({"id": found.task["id"], "file": str(output), "steps": len(found.journal["items"])})
    else:
        say(f"saved the task and its {len(found.journal['items'])} steps to {output}")


def replay(
    arguments: Annotated[
        list[str],
        typer.Argument(
            metavar="[ID|FILE]… MODULE:FUNCTION",
            help="Task ids or files from `taskquorum history`, followed by the task function or the Agent that has it.",
        ),
    ],
    task_type: Annotated[
        str | None, typer.Option("--type", help="Replay all unfinished tasks of this type, such as those that are sleeping.")
    ] = None,
    status: Annotated[
        list[str] | None, typer.Option(help="With --type, replay the tasks with this status instead. Can be repeated.")
    ] = None,
    typed: Annotated[bool, typer.Option("--typed", help="Convert the data according to the function's annotations.")] = False,
    pdb: Annotated[bool, typer.Option("--pdb", help="Open the debugger where the function differs or fails.")] = False,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Run a recorded task locally against its history, and report the first step at which the code differs.

    No step's function is called, and nothing is written to the cluster. The exit code is 0 if the code matches the history, 3 if
    it differs, and 4 if the history lacks something that the function needs.
    """
    from taskquorum.testing import history_replay

    *sources, target = arguments
    if bool(sources) == (task_type is not None) or (status and task_type is None):
        raise typer.BadParameter(f"name either tasks or a task type. Write {_USAGE}")
    function = load_function(target)
    functions = {}
    verdicts: Counter[str] = Counter()
    shown = []
    is_single = len(sources) == 1
    with Client(server) as client:
        histories = _named(client, sources) if task_type is None else _of_type(client, task_type, status)
        for found in histories:
            if (kind := found.task["task_type"]) not in functions:
                functions[kind] = _with_settings(function, kind, typed)
            # The function's own output must not end up in the JSON.
            with output_to_stderr() if json and not pdb else contextlib.nullcontext():
                report = history_replay.replay(found, functions[kind], typed=typed)
            verdicts[report.verdict] += 1
            if json:
                shown.append(_as_json(report))
            elif is_single or report.verdict != "same":
                _print(report, is_single)
            if pdb and report.stack is not None and (report.verdict != "same" or report.error is not None):
                import pdb as debugger  # noqa: T100

                debugger.post_mortem(report.stack)
    if json:
        print_json(shown[0] if is_single else {"items": shown, **{name: verdicts[name] for name in EXIT_CODES}})
    elif not is_single:
        counts = f"{verdicts['same']} match, {verdicts['different']} differ, {verdicts['incomplete']} could not be checked"
        print_line(f"Replayed {verdicts.total()} tasks: {counts}.")
    raise typer.Exit(next((EXIT_CODES[name] for name in ("different", "incomplete") if verdicts[name]), 0))


def load_function(target: str) -> Any:
    from taskquorum.agent.agent import Agent
    from taskquorum.agent.isolation import child as child_process
    from taskquorum.cli.agent_runner import load_target

    if "" not in sys.path:
        sys.path.insert(0, "")
    with child_process.importing(), output_to_stderr():
        found = load_target(target)
    if not isinstance(found, Agent) and not inspect.isroutine(found):
        raise ValueError(f"{target} is neither a function nor an Agent, got {found!r:.100}. Name the task function")
    return found


def _with_settings(function: Any, task_type: str, typed: bool) -> Any:
    """Returns the agent in the function's module that runs it, if there is one, so that the agent's `typed` setting applies."""
    from taskquorum.agent.agent import Agent

    if isinstance(function, Agent):
        function.config.typed |= typed
        return function
    agents = [one for one in getattr(function, "__globals__", {}).values() if type(one) is Agent and not typed]
    return next((agent for agent in agents if agent.functions.get(task_type) is function), function)


def is_file(source: str) -> bool:
    return os.path.exists(source) or os.sep in source or source.endswith(".json")


def _named(client: Client, sources: list[str]) -> Iterator[TaskHistory]:
    for source in sources:
        yield TaskHistory.load(source) if is_file(source) else client.history(whole_id(client, source))


def _of_type(client: Client, task_type: str, statuses: list[str] | None) -> Iterator[TaskHistory]:
    """Yields the history of each task of a type that has started. The ids are listed first, because tasks change their status."""
    ids: dict[str, None] = {}
    for status in statuses or UNFINISHED:
        cursor = None
        while True:
            page = client.list(status=status, task_type=task_type, limit=1_000, cursor=cursor)
            ids |= dict.fromkeys(item["id"] for item in page.items if item["attempts"] or item.get("steps"))
            if (cursor := page.next_cursor) is None:
                break
    if not ids and not client.list(task_type=task_type, limit=1).items:
        say(f"the cluster has no task of the type {task_type!r}. Check its spelling")
    for task_id in ids:
        with contextlib.suppress(NotFoundError):
            yield client.history(task_id)


def _as_json(report: ReplayReport) -> dict[str, Any]:
    from taskquorum.agent.runtime.tracebacks import traceback_of

    shown = {name: getattr(report, name) for name in ("task_id", "verdict", "ending", "summary", "replayed", "notes", "result")}
    difference = report.difference and dataclasses.asdict(report.difference)
    return shown | {"difference": difference, "traceback": report.error and traceback_of(report.error)}


def _print(report: ReplayReport, is_single: bool) -> None:
    from taskquorum.agent.runtime.tracebacks import traceback_of

    if report.error is not None and is_single:
        for line in traceback_of(report.error).splitlines():
            print_line(line)
    print_line(report.summary if is_single else f"{report.task_id}: {report.summary}")
    if report.difference is not None and report.difference.place is not None:
        print_line(f"  at {report.difference.place}")
    for note in report.notes:
        print_line(f"  Note: {note}")
