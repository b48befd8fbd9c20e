"""Commands on tasks: get, list, watch, cancel, reschedule, retry, logs."""

from __future__ import annotations

import re
import sys
from collections.abc import Mapping, Sequence
from shutil import get_terminal_size
from typing import Annotated, Any, Final

import typer
from rich.progress import BarColumn, Progress, TaskID, TextColumn, TimeElapsedColumn

from taskquorum.cli.files import read_amounts, read_argument, read_json
from taskquorum.cli.output import (
    SERVER,
    JsonOption,
    ServerOption,
    amounts_text,
    on_terminal,
    print_fields,
    print_json,
    print_rows,
    say,
    text,
    visible,
)
from taskquorum.cli.task_output import print_output
from taskquorum.client.output import OutputChunk
from taskquorum.client.sync_client import Client
from taskquorum.client.task import TaskState, WatchEvent
from taskquorum.common.explanation import phrase
from taskquorum.common.ids import is_uuid
from taskquorum.common.protocol import LIST_LIMIT_MAX, SCORE_TERMS, SETTLED_STATUSES
from taskquorum.errors import NotFoundError

TaskArgument = Annotated[str, typer.Argument(metavar="ID", help="The task's id, or the 8 characters that the live page shows.")]
SEARCHED_MAX: Final = 10_000
"""Tasks that are looked through for a shortened id, newest first."""
_PART: Final = re.compile(r"(?=.*[0-9a-f]{4})[0-9a-f-]{4,35}")
WIDE: Final = 110
"""Columns of a terminal that has room for whole ids."""
LONG: Final = 200
"""Characters of a value that `get` shows behind the others."""
SHOWN_MAX: Final = 2_000
"""Characters of a value that fit a terminal."""


def register(app: typer.Typer) -> None:
    """Adds the commands to the application."""
    for function in (get, explain, watch, cancel, reschedule, retry, logs):
        app.command()(function)
    app.command("list")(list_tasks)


def whole_id(client: Client, given: str) -> str:
    """The id of the task that is meant by it, or by its beginning or end. Raises NotFoundError, or ValueError for several."""
    part = given.strip().strip("….").lower()
    if is_uuid(part) or not _PART.fullmatch(part):
        return given.strip()  # What is no id at all the server refuses.
    found: list[str] = []
    cursor, seen = None, 0
    while seen < SEARCHED_MAX:
        page = client.list(limit=LIST_LIMIT_MAX, cursor=cursor)
        ids = [str(item["id"]) for item in page.items]
        found += [task_id for task_id in ids if task_id.startswith(part) or task_id.endswith(part)]
        cursor, seen = page.next_cursor, seen + len(ids)
        if cursor is None:
            break
    if not found:
        among = "no task" if cursor is None else f"none of the newest {seen:,} tasks"
        raise NotFoundError(f"{among} has an id that begins or ends with {part}: give the whole id, as `list` shows it")
    if len(found) > 1:
        raise ValueError(f"{len(found)} tasks have an id that begins or ends with {part}: {', '.join(found[:5])}")
    return found[0]


def get(
    task_id: TaskArgument,
    wait: Annotated[bool, typer.Option(help="Wait until it ended; exit 1 unless it completed.")] = False,
    children: Annotated[bool, typer.Option(help="Show a DAG's tasks too.")] = False,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Show a task."""
    with Client(server) as client:
        task_id = whole_id(client, task_id)
        state = client.wait(task_id) if wait else client.get(task_id, include=["children"] if children else [])
    if json:
        print_json(state.raw)
    else:
        print_fields(_readable({name: value for name, value in state.raw.items() if name != "children"}))
        if state.raw.get("children"):
            print_tasks(state.raw["children"], json=False)
    if wait and not state.succeeded:
        raise typer.Exit(1)


def _readable(task: Mapping[str, Any]) -> dict[str, Any]:
    """Status and error first, long values last, and on a terminal cut."""
    first = {name: task[name] for name in ("id", "status", "error") if name in task}
    task = {**task, "steps": _steps_summary(task)}
    shown = {name: text(value) for name, value in {**first, **task}.items() if value not in (None, "", [], {})}
    ordered = sorted(shown, key=lambda name: name not in first and len(shown[name]) > LONG)
    if on_terminal():
        for name, value in shown.items():
            if len(value) > SHOWN_MAX:
                shown[name] = f"{value[:SHOWN_MAX]}… ({len(value):,} characters: --json shows all)"
    return {name: shown[name] for name in ordered}


def _steps_summary(task: Mapping[str, Any]) -> str | None:
    """None for a task without steps."""
    steps = task.get("steps")
    if not steps:
        return None
    parts = {
        "cost": amounts_text(steps["cost"]),
        "cost of calls that were not recorded": amounts_text(steps["cost_unrecorded"]),
        "children running": steps["children_running"],
        "sleeps until": steps["sleeps_until"],
    }
    recorded = f"{steps['count']} recorded ({steps['bytes']:,} bytes)"
    return "; ".join([recorded, *(f"{name} {value}" for name, value in parts.items() if value)])


def explain(
    task_id: TaskArgument,
    agents: Annotated[int, typer.Option(min=0, max=1000, help="Agents shown, best first.")] = 20,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Say why a task is where it is, what would make it run, and how each agent stands to it."""
    with Client(server) as client:
        explained = client.explain(whole_id(client, task_id), agents=agents)
    if json:
        print_json(explained)
        return
    print_fields({name: explained[name] for name in ("id", "status", "why", "would_run", "predicted_start", "predicted_end")})
    weighed = [explained["decision"], explained["decision"]["instead_of"]] if explained["decision"] else []
    rows = [
        [one["agent_id"], "chosen" if at == 0 else "next best", None, *one["terms"].values()]
        for at, one in enumerate(weighed)
        if one
    ]
    for one in explained["candidates"] or ():
        lacks = "; ".join(phrase(lack) for lack in one["lacks"])
        rows.append([one["agent_id"], lacks or "could take it", one.get("score"), *one.get("terms", {}).values()])
    if rows:
        print_rows(("agent", "", "score", *SCORE_TERMS), [[*row, *[None] * (3 + len(SCORE_TERMS) - len(row))] for row in rows])


def list_tasks(
    status: Annotated[str | None, typer.Option(help="Only this status.")] = None,
    task_type: Annotated[str | None, typer.Option("--type", help="Only this task type.")] = None,
    parent: Annotated[str | None, typer.Option(help="Only children of this task.")] = None,
    label: Annotated[str | None, typer.Option(help="Only tasks with this label, KEY=VALUE.")] = None,
    limit: Annotated[int, typer.Option(min=1, max=1000)] = 50,
    cursor: Annotated[str | None, typer.Option(help="Where the page before ended.")] = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """List tasks, newest first."""
    with Client(server) as client:
        page = client.list(status=status, task_type=task_type, parent=parent, label=label, limit=limit, cursor=cursor, count=True)
    if json:
        print_json({"items": page.items, "next_cursor": page.next_cursor, "revision": page.revision, "count": page.count})
        return
    print_tasks(page.items, json=False)
    if page.next_cursor:
        say(f"{len(page.items)} of {page.count}; more with --cursor {page.next_cursor}")


def print_tasks(items: Sequence[Any], json: bool) -> None:
    """A row a task; as JSON one task stands alone."""
    if json:
        print_json(items[0] if len(items) == 1 else items)
        return
    columns = ("id", "task_type", "status", "assigned_agent_id", "retry_count", "created_at")
    rows = [[item.get(column) for column in columns] for item in items]
    if on_terminal():
        columns = ("id", "type", "status", "agent", "retries", "created")
        # As the live page shows them, where there is no room: commands take these too.
        start = 0 if get_terminal_size().columns >= WIDE else -8
        rows = [[str(row[0])[start:], *row[1:-1], str(row[-1] or "")[5:16].replace("T", " ")] for row in rows]
    print_rows(columns, rows)


def watch(
    task_id: Annotated[str | None, typer.Argument(metavar="[ID]", help="A task: ends with it. Without: everything.")] = None,
    kinds: Annotated[str, typer.Option(help="Kinds of events, commas between.")] = "task,node,agent",
    from_revision: Annotated[int | None, typer.Option(help="Begin with this revision.")] = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Watch a task until it ended (exit 1 unless it completed), or all events until Ctrl-C."""
    with Client(server) as client:
        if task_id is not None:
            task_id = whole_id(client, task_id)
        if task_id is not None and not json:
            state = follow(client, task_id, quiet=False)
            shown = {"id": state.id, "status": state.status, "result": state.result, "error": state.error}
            print_fields(shown | {"steps": _steps_summary(state.raw)})
            raise typer.Exit(0 if state.succeeded else 1)
        if task_id is not None and from_revision is None:
            # Asked for before the task is looked at: whatever comes after that look is watched.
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
        status, agent = event.object.get("status"), event.object.get("assigned_agent_id")
        line = f"{event.revision:>8}  {event.kind:<6} {event.type:<12} {event.id}"
        sys.stdout.write(line + "".join(f"  {part}" for part in (status, agent) if part) + "\n")
        sys.stdout.flush()


def follow(client: Client, task_id: str, *, quiet: bool) -> TaskState:
    """Waits for a task, with a bar on a terminal (over its children, when it has some)."""
    if quiet or not on_terminal():
        return client.wait(task_id)
    columns = (TextColumn("{task.description}"), BarColumn(), TextColumn("{task.percentage:>3.0f}%"), TimeElapsedColumn())
    with Progress(*columns, transient=True) as progress:
        bar = progress.add_task(task_id[:18], total=1.0)
        while True:
            state = client.get(task_id)
            _advance(progress, bar, state)
            if state.status in SETTLED_STATUSES:
                return client.wait(task_id)
            try:
                client.wait(task_id, timeout_s=0.5)
            except TimeoutError:
                continue


def _advance(progress: Progress, bar: TaskID, state: TaskState) -> None:
    join = state.raw.get("join") or {}
    done = join["ended"] / join["children"] if join.get("children") else float(state.raw.get("progress") or 0.0)
    progress.update(
        bar, completed=1.0 if state.status in SETTLED_STATUSES else done, description=f"{state.status} {state.id[:18]}"
    )


def cancel(
    task_id: TaskArgument,
    kill: Annotated[bool, typer.Option(help="Revoke at once instead of asking the agent first.")] = False,
    grace_ms: Annotated[int | None, typer.Option(help="How long the agent may take before it is revoked.")] = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Cancel a task and its children."""
    with Client(server) as client:
        _print_done(client.cancel(whole_id(client, task_id), kill=kill, grace_ms=grace_ms), json)


def reschedule(
    task_id: TaskArgument,
    exclude: Annotated[list[str] | None, typer.Option(help="Agents that must not get it again.")] = None,
    priority: Annotated[int | None, typer.Option(min=-10, max=10)] = None,
    not_before: Annotated[str | None, typer.Option(help="RFC 3339 time.")] = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Put a live task back into the queue; a running attempt is revoked."""
    with Client(server) as client:
        task_id = whole_id(client, task_id)
        answer = client.reschedule(task_id, exclude_agents=exclude or [], priority=priority, not_before=not_before)
        _print_done(answer, json)


def retry(
    task_id: TaskArgument,
    data: Annotated[str | None, typer.Option(metavar="VALUE|@FILE|-", help="Replaces the task's data: JSON, or a text.")] = None,
    budget: Annotated[list[str] | None, typer.Option(metavar="UNIT=N", help="A new limit of the task's budget.")] = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Make a parked or failed task ready again, with its steps; a graph that has ended goes on with what did not complete."""
    value = None if data is None else read_json("-") if data == "-" else read_argument(data)
    if data is not None and value is None:
        raise ValueError("--data null would leave the data as it is: give another value, as {}")
    limits = read_amounts(budget) if budget else None
    with Client(server) as client:
        _print_done(client.retry(whole_id(client, task_id), data=value, budget=limits), json)


def _print_done(answer: Any, json: bool) -> None:
    if json:
        print_json(answer)
    else:
        print_fields(answer)


def logs(
    task_id: TaskArgument,
    attempt: Annotated[
        int | None, typer.Option(min=1, help="Which attempt; default the newest, or all that are followed.")
    ] = None,
    follows: Annotated[
        bool, typer.Option("--follow", "-f", help="Print what it emits until it ended; exit 1 unless it completed.")
    ] = False,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Print what a task's attempt logged, or follow the task's output."""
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
        shown = f"{line.get('t', '')}  {line.get('level', ''):<5}  {line.get('text', '')}\n"
        sys.stdout.write(visible(shown) if on_terminal() else shown)


def _follow_output(client: Client, task_id: str, attempt: int | None, json: bool) -> None:
    def is_wanted(chunk: OutputChunk) -> bool:
        # A gap without a size may cover later attempts too.
        return attempt is None or chunk.attempt == attempt or (chunk.dropped is None and chunk.attempt < attempt)

    print_output(filter(is_wanted, client.output(task_id)), json)
    state = client.get(task_id)
    if not state.succeeded:
        error = state.raw.get("error")
        say(visible(f"the task is {state.status}" + (f": {error['code']}: {error['message']}" if error else "")))
        raise typer.Exit(1)
