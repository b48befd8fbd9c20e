"""The command `taskquorum rerun`, which tries new code or another model on recorded tasks."""

from __future__ import annotations

import itertools
import time
from collections import Counter
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from taskquorum.cli.files import read_max_cost
from taskquorum.cli.output import SERVER, JsonOption, ServerOption, print_json, print_line, say
from taskquorum.cli.plain_output import output_to_stderr
from taskquorum.cli.replay import EXIT_CODES, is_file, load_function
from taskquorum.cli.task_search import with_filters
from taskquorum.cli.tasks import whole_id
from taskquorum.client.sync_client import Client
from taskquorum.common.patches import require_http_hooks
from taskquorum.common.private_files import open_private
from taskquorum.common.task_history import TaskHistory

if TYPE_CHECKING:
    from taskquorum.testing.reruns.report import RerunReport, TaskRerun

PROGRESS_S: Final = 2.0
_USAGE: Final = "taskquorum rerun --type TYPE --since 7d --max-cost '2 USD' MODULE:AGENT"


def register(app: typer.Typer) -> None:
    """Adds the command to the application."""
    app.command()(rerun)


@with_filters
def rerun(
    filters: dict[str, Any],
    arguments: Annotated[
        list[str],
        typer.Argument(
            metavar="[ID|FILE]… MODULE:AGENT",
            help="Task ids or files from `taskquorum history` unless you use filters, followed by the Agent or the function.",
        ),
    ],
    max_cost: Annotated[
        list[str], typer.Option(metavar="AMOUNT|UNIT=N", help="The most to spend on all tasks together, such as '2 USD'.")
    ],
    allow: Annotated[
        list[str] | None, typer.Option(metavar="NAME", help="Run this step or tool if it has no record. Can be repeated.")
    ] = None,
    redo: Annotated[
        list[str] | None, typer.Option(metavar="NAME", help="Run this step or tool despite its record. Can be repeated.")
    ] = None,
    limit: Annotated[int | None, typer.Option(min=1, help="Rerun only this many of the matching tasks.")] = None,
    html: Annotated[Path | None, typer.Option(metavar="FILE", help="Write a page with the old and new results.")] = None,
    typed: Annotated[bool, typer.Option("--typed", help="Convert the data according to the function's annotations.")] = False,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Run recorded tasks against today's code, and compare their results and costs.

    Unchanged calls are free, and changed model calls are sent. No effect is called, and nothing is written to the cluster. Code
    outside steps runs for real. The exit code is 0 if all tasks are the same, 3 if one differs or stops, and otherwise 4.
    """
    from taskquorum.testing.reruns import batch
    from taskquorum.testing.reruns.report import RerunReport

    *named, target = arguments
    if bool(named) == bool(filters):
        raise typer.BadParameter(f"name either tasks or filters, as in {_USAGE}")
    if any(amount.isdecimal() and amount != "0" for amount in max_cost):
        raise typer.BadParameter("--max-cost needs a currency or a unit, as in '2 USD' or tokens=5000")
    most = read_max_cost(max_cost)
    _, currency = batch.limits_of(most)
    function = _with_agent(load_function(target), typed)
    if filters and "task_type" not in filters and not hasattr(function, "functions"):
        raise typer.BadParameter("a single function needs --type, so that it gets only its own tasks")
    with Client(server) as client:
        sources = [TaskHistory.load(one) if is_file(one) else whole_id(client, one) for one in named]
        if filters:
            filters.setdefault("status", "completed,failed")
            sources += (task.id for task in itertools.islice(client.search(**filters), limit))
        if not sources:
            say("no task matches. Check the filters")
        if html is not None:
            open_private(html, append=True).close()  # Find a wrong path before any money is spent.
        require_http_hooks("a rerun")
        progress = _Progress(len(sources), currency)
        try:
            with output_to_stderr():
                report = batch.rerun(
                    sources,
                    function,
                    max_cost=most,
                    allow=allow or (),
                    redo=redo or (),
                    client=client,
                    typed=typed,
                    on_task=progress.add,
                )
        except BaseException:  # The results so far have been paid for, so they are shown after an interruption too.
            problem = "the rerun was interrupted, and the report leaves out the running task and what it has spent"
            _write(RerunReport(tuple(progress.tasks), currency, (problem,)), html, json)
            raise
    _write(report, html, json)
    counts = report.counts
    if counts["different"] or counts["stopped"]:
        raise typer.Exit(EXIT_CODES["different"])
    if counts["not_checked"] or report.problems or not sources:
        raise typer.Exit(EXIT_CODES["incomplete"])


def _with_agent(function: Any, typed: bool) -> Any:
    """Returns the agent in the function's module that runs it, if there is one, because it has the settings and the children."""
    from taskquorum.agent.agent import Agent

    agents = (one for one in getattr(function, "__globals__", {}).values() if type(one) is Agent)
    found = next((agent for agent in agents if function in agent.functions.values()), function)
    if isinstance(found, Agent):
        found.config.typed |= typed
    return found


class _Progress:
    def __init__(self, count: int, currency: str) -> None:
        self.tasks: list[TaskRerun] = []
        self._count = count
        self._currency = currency
        self._spent: Counter[str] = Counter()
        self._due = 0.0

    def add(self, task: TaskRerun) -> None:
        from taskquorum.testing.reruns.report import shown_cost

        self.tasks.append(task)
        self._spent.update(task.spent)
        if time.monotonic() >= self._due and len(self.tasks) < self._count:
            self._due = time.monotonic() + PROGRESS_S
            say(f"{len(self.tasks):,} of {self._count:,} tasks, {shown_cost(self._spent, self._currency)} spent")


def _write(report: RerunReport, html: Path | None, json: bool) -> None:
    from taskquorum.testing.reruns.page import page_of

    if html is not None:
        with open_private(html) as file:
            file.write(page_of(report).encode(errors="replace"))
    if not json:
        for line in report.summary.split("\n"):
            print_line(line)
        return
    totals = {name: getattr(report, name) for name in ("counts", "currency", "old_cost", "new_cost", "spent", "problems")}
    print_json({**totals, "items": [vars(task) for task in report.tasks]})
