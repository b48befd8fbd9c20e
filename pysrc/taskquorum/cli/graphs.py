"""Commands on graphs: import, and the table of a dry run."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any

import typer

from taskquorum.cli.files import read_json
from taskquorum.cli.output import SERVER, JsonOption, ServerOption, print_fields, print_json, print_rows, say
from taskquorum.cli.wfformat import read_workflow
from taskquorum.client.sync_client import Client
from taskquorum.common.protocol import DAG_TASKS_MAX


def register(app: typer.Typer) -> None:
    """Adds the commands to the application."""
    app.command("import")(import_workflow)


def import_workflow(
    file: Annotated[Path, typer.Argument(metavar="WORKFLOW.json", exists=True, dir_okay=False, help="WfFormat 1.5.")],
    scale: Annotated[float, typer.Option(min=0, help="Multiplies the runtimes that the workflow tells.")] = 1.0,
    task_type: Annotated[str | None, typer.Option("--type", help="One task type for all, in place of their names.")] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show the plan and submit nothing.")] = False,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Submit a workflow as one graph."""
    document = read_json(file)
    try:
        dag = read_workflow(document, scale=scale, task_type=task_type)
    except ValueError as error:
        raise ValueError(f"{file}: {error}") from error
    if len(dag.tasks) > DAG_TASKS_MAX:
        raise ValueError(f"{file} has {len(dag.tasks):,} tasks: a graph has at most {DAG_TASKS_MAX:,}")
    with Client(server) as client:
        if dry_run:
            print_plan(client.plan(dag), json)
            return
        submitted = client.submit(dag)
    shown = {"id": submitted.id, "status": submitted.status, "tasks": len(submitted.tasks), "revision": submitted.revision}
    print_json(shown) if json else print_fields(shown)


def print_plan(plan: Mapping[str, Any], json: bool) -> None:
    """What a submit would come to: the whole in a few lines, then its critical path."""
    if json:
        print_json(plan)
        return
    names = ("width", "depth", "slots", "work_ms", "critical_path_ms", "makespan_ms", "cost")
    print_fields({"tasks": len(plan["tasks"]), **{name: plan[name] for name in names}})
    by_name = {task["name"]: task for task in plan["tasks"]}
    columns = ("name", "task_type", "expected_ms", "source", "ends_ms", "agents")
    critical = [by_name[name] for name in plan["critical_path"]]
    print_rows(columns, [[task[column] for column in columns] for task in critical], title="critical path")
    for warning in plan["warnings"]:
        say(f"{warning['field']}: {warning['detail']}")
