"""The `taskquorum import` command, and the output of a dry run."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any

import typer

from taskquorum.cli.files import read_json
from taskquorum.cli.output import SERVER, JsonOption, ServerOption, on_terminal, print_fields, print_json, print_rows, say
from taskquorum.cli.wfformat import read_workflow
from taskquorum.client.sync_client import Client
from taskquorum.common.money import MONEY, format_money
from taskquorum.common.protocol import DAG_TASKS_MAX


def register(app: typer.Typer) -> None:
    """Adds the commands to the application."""
    app.command("import")(import_workflow)


def import_workflow(
    file: Annotated[
        Path, typer.Argument(metavar="WORKFLOW.json", exists=True, dir_okay=False, help="A workflow in WfFormat 1.5.")
    ],
    scale: Annotated[float, typer.Option(min=0, help="Multiply the workflow's recorded runtimes by this factor.")] = 1.0,
    task_type: Annotated[
        str | None, typer.Option("--type", help="Use this task type for all tasks, instead of their names.")
    ] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show the plan without submitting anything.")] = False,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Submit a workflow in WfFormat as a graph of tasks."""
    document = read_json(file)
    try:
        dag = read_workflow(document, scale=scale, task_type=task_type)
    except ValueError as error:
        raise ValueError(f"{file}: {error}") from error
    if len(dag.tasks) > DAG_TASKS_MAX:
        raise ValueError(
            f"{file} has {len(dag.tasks):,} tasks, but a graph can have at most {DAG_TASKS_MAX:,}. Split the workflow"
        )
    with Client(server) as client:
        if dry_run:
            print_plan(client.plan(dag), json)
            return
        submitted = client.submit(dag)
    shown = {"id": submitted.id, "status": submitted.status, "tasks": len(submitted.tasks), "revision": submitted.revision}
    print_json(shown) if json else print_fields(shown)


def print_plan(plan: Mapping[str, Any], json: bool) -> None:
    """Prints the result of a dry run: the totals, followed by the critical path."""
    if json:
        print_json(plan)
        return
    names = ("width", "depth", "slots", "work_ms", "critical_path_ms", "makespan_ms")
    cost = plan["cost"]
    if "currency" in plan and on_terminal():
        cost = {**cost, MONEY: format_money(cost[MONEY], plan["currency"])}
    print_fields({"tasks": len(plan["tasks"]), **{name: plan[name] for name in names}, "cost": cost})
    by_name = {task["name"]: task for task in plan["tasks"]}
    columns = ("name", "task_type", "expected_ms", "source", "ends_ms", "agents")
    critical = [by_name[name] for name in plan["critical_path"]]
    print_rows(columns, [[task[column] for column in columns] for task in critical], title="critical path")
    for warning in plan["warnings"]:
        say(f"{warning['field']}: {warning['detail']}")
