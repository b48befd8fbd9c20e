"""The commands `taskquorum retry` and `taskquorum fork`, which run a task again with its recorded steps."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any, Final

import typer

from taskquorum.cli.files import read_amounts, read_argument, read_json, read_max_cost
from taskquorum.cli.output import SERVER, JsonOption, ServerOption, amounts_text, print_json, print_rows, say
from taskquorum.cli.step_text import step_name
from taskquorum.cli.task_search import OptionalTaskArgument, YesOption, change_all, check_target, with_filters
from taskquorum.cli.tasks import TaskArgument, _print_done, whole_id
from taskquorum.client.sync_client import Client

ResultOption = Annotated[
    str | None,
    typer.Option(
        metavar="VALUE|@FILE|-", help="Use this JSON value or string as the step's result, instead of running the step."
    ),
]
DryRunOption = Annotated[
    bool, typer.Option("--dry-run", help="Only show which steps would run again, or how many tasks match the filters.")
]
_ACTIONS: Final = {
    "keep": "kept",
    "run_again": "runs again",
    "replace": "result replaced",
    "if_unchanged": "runs again if its arguments change",
    "continue": "continues from its steps",
    "verify": "runs again unless verify= or a person confirms that it happened",
}
_FROM_STEP: Final = "The number of the first step to run again, as `steps` shows it. Effects are not repeated."


def register(app: typer.Typer) -> None:
    """Adds the commands to the application."""
    app.command()(retry)
    app.command()(fork)


@with_filters
def retry(
    filters: dict[str, Any],
    task_id: OptionalTaskArgument = None,
    data: Annotated[
        str | None, typer.Option(metavar="VALUE|@FILE|-", help="Replace the task's data with this JSON value or string.")
    ] = None,
    budget: Annotated[
        list[str] | None, typer.Option(metavar="UNIT=N", help="Set a new limit in the task's budget. Can be repeated.")
    ] = None,
    max_cost: Annotated[
        list[str] | None, typer.Option(metavar="AMOUNT|UNIT=N", help="Set a new max_cost, such as '2.00 USD'. Can be repeated.")
    ] = None,
    from_step: Annotated[int | None, typer.Option(min=1, metavar="NUMBER", help=_FROM_STEP)] = None,
    result: ResultOption = None,
    dry_run: DryRunOption = False,
    yes: YesOption = False,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Run a failed, cancelled or parked task again, keeping its recorded steps.

    For a graph that has finished, the tasks that did not complete run again. For a completed task, its failed
    children run again, and then the steps that followed them. With filters instead of an id, all matching tasks
    are retried.
    """
    check_target(task_id, filters, data, budget, max_cost, from_step, result)
    if task_id is None:
        change_all(server, "retry", filters, dry_run=dry_run, yes=yes, json=json)
        return
    value = _read_data(data)
    replaced = _read_result(result, from_step)
    limits = read_amounts(budget) if budget else None
    most = read_max_cost(max_cost) if max_cost else None
    with Client(server) as client:
        task_id = whole_id(client, task_id)
        if dry_run:
            preview = client.preview_retry(task_id, from_step=from_step, replace=result is not None, new_data=data is not None)
            _print_preview(preview, json)
        else:
            _print_done(
                client.retry(task_id, data=value, budget=limits, from_step=from_step, max_cost=most, result=replaced), json
            )


def fork(
    task_id: TaskArgument,
    from_step: Annotated[int | None, typer.Option(min=1, metavar="NUMBER", help=_FROM_STEP)] = None,
    data: Annotated[
        str | None,
        typer.Option(
            metavar="VALUE|@FILE|-", help="The new task's data, as a JSON value or a string. Default: the original's data."
        ),
    ] = None,
    result: ResultOption = None,
    dry_run: DryRunOption = False,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Copy a task, and run the copy again from one of its steps. A task with reuse can run again from its start."""
    value = _read_data(data)
    replaced = _read_result(result, from_step)
    with Client(server) as client:
        task_id = whole_id(client, task_id)
        if dry_run:
            changes = {"replace": result is not None, "new_data": data is not None}
            _print_preview(client.preview_retry(task_id, from_step=from_step, fork=True, **changes), json)
        else:
            _print_done(client.fork(task_id, from_step=from_step, data=value, result=replaced), json)


def _read_data(data: str | None) -> Any:
    value = None if data is None else read_json("-") if data == "-" else read_argument(data)
    if data is not None and value is None:
        raise ValueError("--data null would leave the data unchanged. Pass another value, such as {}")
    return value


def _read_result(result: str | None, from_step: int | None) -> Any:
    if result is not None and from_step is None:
        raise typer.BadParameter("--result needs --from-step with the number of the step whose result it replaces")
    return ... if result is None else read_json("-") if result == "-" else read_argument(result)


def _print_preview(preview: Mapping[str, Any], json: bool) -> None:
    if json:
        print_json(preview)
        return
    rows = [[one["number"], step_name(one), one["kind"], one["status"], _ACTIONS[one["action"]]] for one in preview["steps"]]
    if rows:
        print_rows(["number", "step", "kind", "status", "action"], rows)
    others = [
        [one["task_id"], one["task_name"] or one["task_type"], _ACTIONS[one["action"]], ", ".join(one["effects"])]
        for one in preview.get("tasks", ())
    ]
    if others:
        print_rows(["task", "name", "action", "effects"], others)
    for task in preview.get("affected", ()):
        say(f"the task {task['task_name'] or task['task_type']} {task['task_id']} is affected: {task['change']}")
    costs = {"cost_kept": "not paid again", "cost_run_again": "paid again", "cost_if_unchanged": "may be paid again"}
    for field, words in costs.items():
        if preview.get(field):
            say(f"{words}: {amounts_text(preview[field])}")
    if preview.get("has_more_tasks"):
        say("more tasks are concerned than can be listed, so the costs and effects may be higher")
    effects = f"effects among them: {preview['effects_run_again']}"
    say(f"nothing was changed. Steps that would be kept: {preview['kept']}. To run again: {preview['run_again']} ({effects})")
