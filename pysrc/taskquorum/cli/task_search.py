"""The filter options that `list`, `retry` and `cancel` share, and the action on all tasks that match them."""

from __future__ import annotations

import functools
import inspect
import re
import sys
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from typing import Annotated, Any, Final, Literal

import typer

from taskquorum.cli.output import print_fields, print_json, say
from taskquorum.client.search import BulkResult
from taskquorum.client.sync_client import Client

ERRORS_SHOWN_MAX: Final = 20
_AGE: Final = re.compile(r"(\d{1,5}(?:\.\d+)?) ?(s|m|min|h|d)")
_UNIT_SECONDS: Final = {"s": 1, "m": 60, "min": 60, "h": 3_600, "d": 86_400}

_OPTIONS: Final = {
    "status": ("--status", "Only tasks with this status, or with one of several separated by commas."),
    "task_type": ("--type", "Only tasks of this type."),
    "parent": ("--parent", "Only children of this task."),
    "label": ("--label", "Only tasks with this label, written as KEY=VALUE."),
    "id": ("--id", "Only tasks whose id begins or ends with this."),
    "name": ("--name", "Only tasks whose name contains this, in any case."),
    "text": ("--text", "Only tasks that have this in their id, name or type."),
    "error_code": ("--error", "Only tasks whose error has this code."),
    "error_message": ("--message", "Only tasks with this error message, or this pattern from `list --by-error`."),
    "created_after": ("--since", "Only tasks created after this time, or within an age such as 30m, 2h or 7d."),
    "created_before": ("--until", "Only tasks created before this time, or longer ago than an age such as 7d."),
    "top_level": ("--top-level", "Only tasks that have no parent."),
    "has_children": ("--has-children", "Only tasks that have children."),
    "has_warnings": ("--has-warnings", "Only tasks that have warnings."),
    "warning": ("--warning", "Only tasks that have a warning with this code."),
    "charged_to": ("--charged-to", "Only tasks that are charged to this budget or to one below it."),
    "session": ("--session", "Only the turns of this session."),
}
"""The flag and the help text of each filter."""
_SWITCHES: Final = ("top_level", "has_children", "has_warnings")

YesOption = Annotated[bool, typer.Option("--yes", "-y", help="With filters, do not ask for confirmation.")]
OptionalTaskArgument = Annotated[
    str | None, typer.Argument(metavar="[ID]", help="The task's id or its last 8 characters. Leave it out to use filters.")
]


def with_filters(command: Callable[..., None]) -> Callable[..., None]:
    """Replaces a command's first parameter, `filters`, with one option for each filter. It receives the options that are set."""

    @functools.wraps(command)
    def run(**options: Any) -> None:
        given = {name: options.pop(name) for name in _OPTIONS}
        given["budget"] = given.pop("charged_to")  # `retry --budget` sets a budget.
        filters = {name: value for name, value in given.items() if value is not None and value is not False}
        for name in filters.keys() & {"created_after", "created_before"}:
            filters[name] = _moment(_OPTIONS[name][0], filters[name])
        command(filters, **options)

    parameters = list(inspect.signature(command, eval_str=True).parameters.values())[1:]
    for name, (flag, text) in _OPTIONS.items():
        option: Any = typer.Option(flag, help=text, rich_help_panel="Filters")
        kind, default = (Annotated[bool, option], False) if name in _SWITCHES else (Annotated[str | None, option], None)
        parameters.append(inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=default, annotation=kind))
    vars(run)["__signature__"] = inspect.Signature(parameters)
    run.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
    return run


def _moment(flag: str, text: str) -> datetime:
    """Reads an age or an ISO 8601 time. A time without a zone is local."""
    if age := _AGE.fullmatch(text.strip()):
        return datetime.now(UTC) - timedelta(seconds=float(age[1]) * _UNIT_SECONDS[age[2]])
    try:
        return datetime.fromisoformat(text.strip()).astimezone(UTC)
    except ValueError, OverflowError:
        raise ValueError(f"{flag} must be an age such as 2h, or a time such as 2030-01-31T09:00:00Z, got {text!r}") from None


def check_target(task_id: str | None, filters: Mapping[str, Any], *options_for_one: object) -> None:
    """Raises a usage error unless a command has either an id or filters. `options_for_one` are the options that need an id."""
    if task_id is not None and filters:
        raise typer.BadParameter("pass either a task's id or filters, not both")
    if task_id is None and not filters.keys() - {"top_level"}:
        raise typer.BadParameter("pass a task's id, or filters such as --type or --error")
    if task_id is None and any(option is not None and option is not False for option in options_for_one):
        raise typer.BadParameter("filters can be combined only with --dry-run and --yes. The other options need a task's id")


def change_all(
    server: str, action: Literal["retry", "cancel"], filters: dict[str, Any], *, dry_run: bool, yes: bool, json: bool
) -> None:
    """Counts the matching tasks, asks for confirmation, and retries or cancels them. Exits with 1 if some were not changed."""
    with Client(server) as client:
        change = client.retry_many if action == "retry" else client.cancel_many
        result = change(dry_run=dry_run or not yes, **filters)
        if result.matched and not dry_run and not yes and result.ids != []:
            _confirm(action, _describe(result))
            counted: dict[str, Any] = {**filters, "created_before": result.created_before}
            changed = change(ids=result.ids, **counted)
            is_cut = result.ids is not None and len(result.ids) + len(result.errors) < result.matched
            errors = {**result.errors, **changed.errors}
            result = BulkResult(changed.matched + len(result.errors), changed.done, errors, changed.more or is_cut)
    counts = {"matched": result.matched, "done": result.done}
    if json:
        shown = {task_id: {"code": error.code, "detail": error.detail} for task_id, error in result.errors.items()}
        print_json({"action": action, "dry_run": dry_run, **counts, "more": result.more, "errors": shown})
    else:
        print_fields({"matched": result.matched} if dry_run else counts)
        for task_id, error in list(result.errors.items())[:ERRORS_SHOWN_MAX]:
            say(f"{task_id}: {error.detail}")
        if len(result.errors) > ERRORS_SHOWN_MAX:
            say(f"{len(result.errors) - ERRORS_SHOWN_MAX:,} more tasks were rejected. --json lists all of them")
    if result.more:
        say("more tasks may match. Run the command again, or add --yes with a token that has the `read` scope to cover all")
    if not dry_run and (result.more or result.done < result.matched):
        raise typer.Exit(1)


def _describe(preview: BulkResult) -> str:
    count = preview.matched if preview.ids is None else len(preview.ids)
    others = f" of the {preview.matched:,} that match" if count < preview.matched else ""
    return f"{'at least ' * preview.more}{count:,} task{'s' * (count != 1)}{others}"


def _confirm(action: str, tasks: str) -> None:
    if not sys.stdin.isatty():
        raise ValueError(f"this would {action} {tasks}. Add --yes to confirm, because there is no terminal to ask on")
    if not typer.confirm(f"{action.capitalize()} {tasks}?", err=True):
        raise typer.Exit(1)
