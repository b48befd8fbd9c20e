"""The commands for single tasks and task lists: get, explain, list, watch, cancel, delete, reschedule and logs."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import islice
from shutil import get_terminal_size
from typing import Annotated, Any, Final

import typer

from taskquorum.cli.output import (
    SERVER,
    JsonOption,
    ServerOption,
    TenantOption,
    on_terminal,
    print_entry,
    print_fields,
    print_json,
    print_line,
    print_rows,
    say,
    stored_text,
)
from taskquorum.cli.step_text import step_name
from taskquorum.cli.task_output import print_output
from taskquorum.cli.task_search import OptionalTaskArgument, YesOption, change_all, check_target, with_filters
from taskquorum.cli.task_text import AMOUNTS, print_task, print_warnings_and_questions, steps_summary, total_cost
from taskquorum.client.output import OutputChunk
from taskquorum.client.sync_client import Client
from taskquorum.client.task import TaskState, WatchEvent
from taskquorum.common.explanation import phrase
from taskquorum.common.ids import is_uuid
from taskquorum.common.protocol import SCORE_TERMS, SETTLED_STATUSES
from taskquorum.errors import NotFoundError, TaskquorumError

TaskArgument = Annotated[
    str, typer.Argument(metavar="ID", help="The task's id, or its last 8 characters as the dashboard shows them.")
]
SAME_ID_MAX: Final = 100
"""Number of matches after which the search for a shortened id stops."""
_PART: Final = re.compile(r"(?=.*[0-9a-f]{4})[0-9a-f-]{4,35}")
WIDE: Final = 110
"""The terminal width from which full ids are shown."""


def register(app: typer.Typer) -> None:
    """Adds the commands to the application."""
    for function in (get, explain, watch, cancel, delete, reschedule, logs):
        app.command()(function)
    app.command("list")(list_tasks)


def whole_id(client: Client, given: str) -> str:
    """Expands a prefix or suffix of a task's id. Raises NotFoundError if no task matches, and ValueError if several do."""
    part = given.strip().strip("….").lower()
    if is_uuid(part) or not _PART.fullmatch(part):
        return given.strip()  # If this is not an id at all, the server reports the error.
    found = [task.id for task in islice(client.search(id=part), SAME_ID_MAX)]
    found = [task_id for task_id in found if task_id.startswith(part) or task_id.endswith(part)]
    if not found:
        raise NotFoundError(
            f"no task has an id that begins or ends with {part}. Pass the full id, as `taskquorum list --json` shows it. "
            "A shortened id finds only the tasks of one tenant, which `list` and `get` select with --tenant"
        )
    if len(found) > 1:
        raise ValueError(
            f"{'at least ' * (len(found) == SAME_ID_MAX)}{len(found)} tasks have an id that begins or ends with {part}: "
            f"{', '.join(found[:5])}. Pass the full id"
        )
    return found[0]


def get(
    task_id: TaskArgument,
    wait: Annotated[bool, typer.Option(help="Wait for the task to finish. Exit with 1 unless it completed.")] = False,
    children: Annotated[bool, typer.Option(help="Also show the task's children.")] = False,
    tenant: TenantOption = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Show a task's status, data and result."""
    with Client(server, tenant=tenant) as client:
        task_id = whole_id(client, task_id)
        state = client.wait(task_id) if wait else client.get(task_id, include=["children"] if children else [])
        cost = {} if json else cost_of(client, state.raw)
    if json:
        print_json(state.raw)
    else:
        print_task(state.raw, cost)
        if state.raw.get("children"):
            print_tasks(state.raw["children"], json=False)
    if wait and not state.succeeded:
        raise typer.Exit(1)


def cost_of(client: Client, task: Mapping[str, Any]) -> Mapping[str, Any]:
    """Returns the total cost of a task and its children, for display on a terminal.

    The result is empty if the task can have no cost, if it has been deleted in the meantime, or if the output is piped. Piped
    output keeps money in millionths, because scripts parse it.
    """
    if not on_terminal() or not any(task.get(name) for name in (*AMOUNTS, "steps", "join", "retry_count", "reused_from")):
        return {}
    try:
        return client.cost(task["id"])
    except NotFoundError:
        return {}


def explain(
    task_id: TaskArgument,
    agents: Annotated[int, typer.Option(min=0, max=1000, help="Maximum number of agents to show, best first.")] = 20,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Explain why a task has its status, and what would make it run."""
    with Client(server) as client:
        explained = client.explain(whole_id(client, task_id), agents=agents)
    if json:
        print_json(explained)
        return
    decision: Mapping[str, Any] = explained["decision"] or {}
    fields = {name: explained[name] for name in ("id", "status", "why", "would_run", "predicted_start", "predicted_end")}
    print_fields({**fields, "note": decision.get("note")})
    weighed = {"chosen": decision, "next best": decision.get("instead_of")}
    rows = [_agent_row(agent, standing) for standing, agent in weighed.items() if agent]
    for candidate in explained["candidates"] or ():
        lacks = "; ".join(phrase(lack) for lack in candidate["lacks"])
        rows.append(_agent_row(candidate, lacks or "could take it"))
    if rows:
        print_rows(("agent", "", "score", *SCORE_TERMS, "usual ms"), rows)


def _agent_row(agent: Mapping[str, Any], standing: str) -> list[Any]:
    terms = agent.get("terms", {})
    return [agent["agent_id"], standing, agent.get("score"), *(terms.get(name) for name in SCORE_TERMS), agent.get("p50_ms")]


@with_filters
def list_tasks(
    filters: dict[str, Any],
    by_error: Annotated[bool, typer.Option("--by-error", help="Count failed and parked tasks by their errors.")] = False,
    limit: Annotated[int, typer.Option(min=1, max=1000, help="Maximum number of tasks or errors to list.")] = 50,
    cursor: Annotated[str | None, typer.Option(help="Continue from the cursor that the previous page printed.")] = None,
    tenant: TenantOption = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """List or search tasks, newest first."""
    with Client(server, tenant=tenant) as client:
        if by_error:
            _print_failures(client.failures(**filters), limit, json)
            return
        page = client.list(**filters, limit=limit, cursor=cursor, count=True)
        # A request searches for a limited time, so a rare match can take several.
        while page.next_cursor and len(page.items) < limit:
            more = client.list(**filters, limit=limit - len(page.items), cursor=page.next_cursor)
            page = replace(page, items=[*page.items, *more.items], next_cursor=more.next_cursor)
    if json:
        print_json({"items": page.items, "next_cursor": page.next_cursor, "revision": page.revision, "count": page.count})
        return
    print_tasks(page.items, json=False)
    if page.next_cursor:
        total = "tasks" if page.count is None else f"of {page.count}"
        say(f"showing {len(page.items)} {total}; for the next page, add --cursor {page.next_cursor}")


def _print_failures(groups: Sequence[Mapping[str, Any]], limit: int, json: bool) -> None:
    if json:
        print_json({"items": groups[:limit], "count": len(groups)})
        return
    rows = [
        (group["count"], group["error_code"], group["error_message"], ", ".join(group["task_types"]), group["example"]["id"][-8:])
        for group in groups[:limit]
    ]
    print_rows(("tasks", "error", "message", "types", "example"), rows)
    if len(groups) > limit:
        say(f"showing {limit} of {len(groups)} errors; to see more, raise --limit")


def print_tasks(items: Sequence[Any], json: bool) -> None:
    """Prints one row per task. As JSON, a single task is printed as an object instead of an array."""
    if json:
        print_json(items[0] if len(items) == 1 else items)
        return
    columns = ("id", "task_type", "status", "assigned_agent_id", "retry_count", "created_at")
    rows = [[item.get(column) for column in columns] for item in items]
    if on_terminal():
        columns = ("id", "type", "status", "agent", "retries", "created")
        # A narrow terminal gets the last 8 characters of each id, as in the dashboard. Commands accept this short form.
        start = 0 if get_terminal_size().columns >= WIDE else -8
        rows = [[str(row[0])[start:], *row[1:-1], str(row[-1] or "")[5:16].replace("T", " ")] for row in rows]
    print_rows(columns, rows)


def watch(
    task_id: Annotated[
        str | None, typer.Argument(metavar="[ID]", help="The task to follow. Without it, all events are shown.")
    ] = None,
    kinds: Annotated[str, typer.Option(help="The kinds of events to show, separated by commas.")] = "task,node,agent",
    from_revision: Annotated[int | None, typer.Option(help="Start at this revision. Default: only new events.")] = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Follow a task until it finishes, or print all events.

    With an ID, exits with 1 unless the task completed. Without one, runs until Ctrl-C.
    """
    with Client(server) as client:
        if task_id is not None:
            task_id = whole_id(client, task_id)
        if task_id is not None and not json:
            state = follow(client, task_id, quiet=False)
            shown = {
                "id": state.id,
                "status": state.status,
                "result": state.result and stored_text(state.result),
                "error": state.error,
            }
            cost = cost_of(client, state.raw)
            shown["steps"] = steps_summary(state.raw, cost.get("currency"))
            print_fields(shown | ({"total_cost": total_cost(cost)} if cost.get("total") or cost.get("reused") else {}))
            print_warnings_and_questions(state.raw)
            raise typer.Exit(0 if state.succeeded else 1)
        if task_id is not None and from_revision is None:
            # The revision is read before the task, so that no change between the two reads is missed.
            from_revision = client.list(limit=1).revision + 1
            state = client.get(task_id)
            if state.status in SETTLED_STATUSES:
                _print_event(WatchEvent(from_revision - 1, "task", state.status, state.id, state.raw), json)
                raise typer.Exit(0 if state.succeeded else 1)
        events = client.watch(kinds=kinds.split(",") if task_id is None else ["task"], task=task_id, from_revision=from_revision)
        for event in events:
            _print_event(event, json)
            if task_id is not None and event.id == task_id and event.object.get("status") in SETTLED_STATUSES:
                raise typer.Exit(0 if event.object["status"] == "completed" else 1)


def _print_event(event: WatchEvent, json: bool) -> None:
    if json:
        fields = {"revision": event.revision, "kind": event.kind, "type": event.type, "id": event.id}
        print_json({**fields, "object": event.object})
    else:
        status = event.object.get("status")
        agent = event.object.get("assigned_agent_id")
        rest = [cell for part in (status, agent) if part for cell in ("", str(part))]
        print_line(str(event.revision), "", event.kind, event.type, event.id, *rest, separator=" ", widths=(-8, 0, 6, 12))


def follow(client: Client, task_id: str, *, quiet: bool) -> TaskState:
    """Waits for a task. On a terminal, shows a progress bar, which counts the finished children if the task has any."""
    if quiet or not on_terminal():
        return client.wait(task_id)
    from rich.progress import BarColumn, Progress, TextColumn, TimeElapsedColumn

    columns = (TextColumn("{task.description}"), BarColumn(), TextColumn("{task.percentage:>3.0f}%"), TimeElapsedColumn())
    with Progress(*columns, transient=True) as progress:
        bar = progress.add_task(task_id[:18], total=1.0)
        while True:
            try:
                state = client.get(task_id)
                progress.update(bar, completed=_share_done(state), description=f"{state.status} {state.id[:18]}")
                if state.status in SETTLED_STATUSES:
                    break
                client.wait(task_id, timeout_s=0.5)
            except TimeoutError:
                continue
            except TaskquorumError:
                break  # The wait below survives an outage, and raises any other error again.
    return client.wait(task_id)


def _share_done(state: TaskState) -> float:
    if state.status in SETTLED_STATUSES:
        return 1.0
    join = state.raw.get("join") or {}
    return float(join["ended"] / join["children"] if join.get("children") else state.raw.get("progress") or 0.0)


@with_filters
def cancel(
    filters: dict[str, Any],
    task_id: OptionalTaskArgument = None,
    kill: Annotated[
        bool, typer.Option(help="Revoke the running attempt immediately, instead of asking the agent to stop first.")
    ] = False,
    grace_ms: Annotated[
        int | None, typer.Option(help="Milliseconds that the agent has to stop before the attempt is revoked.")
    ] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="With filters, only count the matching tasks.")] = False,
    yes: YesOption = False,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Cancel a task and its children, or all tasks that match filters."""
    check_target(task_id, filters, kill, grace_ms)
    if task_id is None:
        change_all(server, "cancel", filters, dry_run=dry_run, yes=yes, json=json)
        return
    if dry_run:
        raise typer.BadParameter(f"--dry-run works only with filters. To preview one task, pass --id {task_id}")
    with Client(server) as client:
        _print_done(client.cancel(whole_id(client, task_id), kill=kill, grace_ms=grace_ms), json)


def delete(task_id: TaskArgument, server: ServerOption = SERVER, json: JsonOption = False) -> None:
    """Delete a finished task and its descendants. This cannot be undone.

    A child with reuse stays with its job. Its result is evicted, so that the next equal task runs.
    """
    with Client(server) as client:
        client.delete_task(task_id := whole_id(client, task_id))
        try:
            client.get(task_id)
        except NotFoundError:
            _print_done({"id": task_id, "status": "deleted"}, json)
        else:
            _print_done({"id": task_id, "status": "evicted"}, json)


def reschedule(
    task_id: TaskArgument,
    exclude: Annotated[
        list[str] | None, typer.Option(help="An agent that must not be assigned the task again. Can be repeated.")
    ] = None,
    priority: Annotated[int | None, typer.Option(min=-10, max=10, help="A new priority. Higher starts first.")] = None,
    not_before: Annotated[str | None, typer.Option(help="The earliest start time, such as 2030-01-31T09:00:00Z.")] = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Put an unfinished task back into the queue.

    If the task is running, its attempt is revoked. A task that is blocked, parked or waiting can only get a new priority, which
    it passes on to its children.
    """
    with Client(server) as client:
        task_id = whole_id(client, task_id)
        answer = client.reschedule(task_id, exclude_agents=exclude or [], priority=priority, not_before=not_before)
        _print_done(answer, json)


def _print_done(answer: Any, json: bool) -> None:
    if json:
        print_json(answer)
        return
    kept = [step_name(effect) for effect in answer.get("kept", ())]
    if (unlisted := answer.get("kept_count", 0) - len(kept)) > 0:
        kept.append(f"and {unlisted:,} more")
    fields = {name: value for name, value in answer.items() if name not in ("kept", "kept_count")}
    print_fields(fields | {"effects kept": ", ".join(kept)})


def logs(
    task_id: TaskArgument,
    attempt: Annotated[
        int | None, typer.Option(min=1, help="The attempt to show. Default: the latest, or all attempts with --follow.")
    ] = None,
    follows: Annotated[
        bool, typer.Option("--follow", "-f", help="Stream the task's output until it finishes. Exit with 1 unless it completed.")
    ] = False,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Print a task's log, or follow its output."""
    with Client(server) as client:
        task_id = whole_id(client, task_id)
        if follows:
            _follow_output(client, task_id, attempt, json)
            return
        lines = client.logs(task_id, attempt=attempt)
    if json:
        print_json(lines)
        return
    for line in lines:
        print_entry(f"{line.get('t', '')}  {line.get('level', ''):<5}  {line.get('text', '')}")


def _follow_output(client: Client, task_id: str, attempt: int | None, json: bool) -> None:
    def is_wanted(chunk: OutputChunk) -> bool:
        # A gap of unknown size may also cover later attempts.
        return attempt is None or chunk.attempt == attempt or (chunk.dropped is None and chunk.attempt < attempt)

    print_output(filter(is_wanted, client.output(task_id)), json)
    state = client.get(task_id)
    if not state.succeeded:
        error = state.raw.get("error")
        say(f"the task is {state.status}" + (f": {error['code']}: {error['message']}" if error else ""))
        raise typer.Exit(1)
