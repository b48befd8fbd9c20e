"""Prints the fields of one task for `taskquorum get`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from taskquorum.cli.output import amounts_text, on_terminal, print_fields, print_text, stored_text, text
from taskquorum.cli.step_text import question_text

LONG: Final = 200
"""`get` moves values that are longer than this to the end of its output."""
SHOWN_MAX: Final = 2_000
"""On a terminal, `get` truncates values that are longer than this."""
_LISTED: Final = ("children", "warnings", "questions")
"""The fields of a task that `get` shows with a line for each item."""
_STORED: Final = ("task_data", "result", "checkpoint")
"""The fields of a task that hold a user's own value."""
AMOUNTS: Final = ("cost", "cost_estimate", "max_cost")
"""The fields of a task that map units to amounts."""
_SUMMARY: Final = ("id", "name", "task_type", "status", "error")
_OUTCOME: Final = ("result", "progress_message", "total_cost", "max_cost", "steps")
"""On a terminal, `get` starts with the summary, the warnings and questions, and then these fields."""


def print_task(task: Mapping[str, Any], cost: Mapping[str, Any]) -> None:
    """Prints a task without its children. `cost` is the total of the task and its children, and may be empty."""
    fields = _readable({name: value for name, value in task.items() if name not in _LISTED}, cost)
    if not on_terminal():
        print_fields({name: fields.pop(name, None) for name in ("id", "status", "error")} | _questions(task))
        print_fields({"result": fields.pop("result", None)})
        print_fields(fields)
        for warning in _warnings(task):
            print_fields({"warning": warning})
        return
    if error := task.get("error"):
        fields["error_details"] = fields["error"]
        fields["error"] = f"{error['code']}: {error['message']}"
    summary, outcome = ({name: fields.pop(name, None) for name in names} for names in (_SUMMARY, _OUTCOME))
    print_fields({**summary, "warning": "\n".join(_warnings(task)), **_questions(task), **outcome})
    print_text("\n")
    print_fields(fields)


def print_warnings_and_questions(task: Mapping[str, Any]) -> None:
    """Prints a line for each of a task's warnings and open questions."""
    for warning in _warnings(task):
        print_fields({"warning": warning})
    print_fields(_questions(task))


def _warnings(task: Mapping[str, Any]) -> list[str]:
    return [f"{warning['code']}: {warning['message']}" for warning in task.get("warnings", ())]


def _questions(task: Mapping[str, Any]) -> dict[str, str]:
    return {f"question {question['id']}": question_text(question) for question in task.get("questions", ())}


def total_cost(cost: Mapping[str, Any]) -> str:
    """Formats the cost of a task and its children, which is a lower bound if some of them have been deleted."""
    total = amounts_text(cost.get("total"), cost.get("currency"))
    total = f"at least {total}" if total and not cost["complete"] else total
    if not cost.get("reused"):
        return total
    saved = amounts_text(cost["saved"], cost["currency"])
    return f"{total or 'nothing'} ({cost['reused']:,} reused{f', {saved} saved' if saved else ''})"


def _readable(task: Mapping[str, Any], cost: Mapping[str, Any]) -> dict[str, Any]:
    """Orders a task's fields with the status and error first and long values last. On a terminal, long values are truncated."""
    first = {name: task[name] for name in ("id", "status", "error") if name in task}
    currency = cost.get("currency")
    amounts = {name: amounts_text(task[name], currency) for name in AMOUNTS if task.get(name) and on_terminal()}
    stored = {name: stored_text(task[name]) for name in _STORED if task.get(name)}
    task = {**task, **amounts, **stored, "steps": steps_summary(task, currency), "total_cost": total_cost(cost)}
    shown = {name: text(value) for name, value in {**first, **task}.items() if value not in (None, "", [], {})}
    ordered = sorted(shown, key=lambda name: name not in first and len(shown[name]) > LONG)
    if on_terminal():
        for name, value in shown.items():
            if len(value) > SHOWN_MAX:
                shown[name] = f"{value[:SHOWN_MAX]}… ({len(value):,} characters: --json shows all)"
    return {name: shown[name] for name in ordered}


def steps_summary(task: Mapping[str, Any], currency: str | None) -> str | None:
    """Summarizes a task's steps in one line. Returns None if the task has no steps."""
    steps = task.get("steps")
    if not steps:
        return None
    parts = {
        "cost": amounts_text(steps["cost"], currency),
        "cost of calls that were not recorded": amounts_text(steps["cost_unrecorded"], currency),
        "children running": steps["children_running"],
        "sleeps until": steps["sleeps_until"],
    }
    recorded = f"{steps['count']} recorded ({steps['bytes']:,} bytes)"
    return "; ".join([recorded, *(f"{name} {value}" for name, value in parts.items() if value)])
