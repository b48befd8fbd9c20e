"""The `taskquorum budget` and `taskquorum quota` commands."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any, Final

import typer

from taskquorum.cli.documents import NameArgument, commands
from taskquorum.cli.files import read_amounts
from taskquorum.cli.output import (
    SERVER,
    JsonOption,
    ServerOption,
    amount_text,
    amounts_text,
    on_terminal,
    print_fields,
    print_json,
    print_rows,
)
from taskquorum.client.sync_client import Client
from taskquorum.common.money import MONEY

_NO_UNITS: Final = ("parent", "when_exhausted")
_OPTION_TYPES: Final = {"period": str, "timezone": str, "each": dict, "split": bool}
"""The budget options whose names can also be units. A name is an option if its value has the type given here.

For example, `period=month` sets the period, but `period=5` limits a unit called `period`.
"""


def _budget(body: Any) -> Any:
    """Moves the `UNIT=LIMIT` arguments into `limits`. Leaves a body unchanged if it has `limits` or is output of `budget get`."""
    if not isinstance(body, dict) or "limits" in body or isinstance(body.get("units"), dict):
        return body
    options = [name for name, one in body.items() if name in _NO_UNITS or isinstance(one, _OPTION_TYPES.get(name, ()))]
    limits = {unit: limit for unit, limit in body.items() if unit not in options}
    return {"limits": limits} | {name: body[name] for name in options}


def _readable(budget: Mapping[str, Any]) -> Mapping[str, Any]:
    """Replaces the millionths in a budget with amounts in its currency. Piped output keeps the integers for scripts."""
    if "currency" not in budget or not on_terminal():
        return budget
    shown = dict(budget)
    currency = shown.pop("currency")
    question = budget.get("question")
    if money := budget["units"].get(MONEY):
        shown["units"] = {**budget["units"], MONEY: {name: amount_text(MONEY, one, currency) for name, one in money.items()}}
    for name in ("previous_spent", "each"):
        if MONEY in (amounts := budget.get(name, {})):
            shown[name] = {**amounts, MONEY: amount_text(MONEY, amounts[MONEY], currency)}
    if question and question["unit"] == MONEY:
        shown["question"] = {**question, "missing": amount_text(MONEY, question["missing"], currency)}
    return shown


def _question(question: Mapping[str, Any]) -> str:
    return f"{question['id']}: needs {question['unit']}={question['missing']} more"


budgets = commands(
    "budgets",
    "Limit how many tokens, calls or other units tasks can spend.",
    "Fields: one UNIT=LIMIT for each unit (tokens, calls, money, or a name of your own), parent (a budget that is also "
    "charged), and when_exhausted (fail, the default, or ask to make tasks wait for `budget answer`). Write money as in "
    "money='5.00 USD'. A plain integer is a number of millionths. With period (day, week or month) and timezone, the "
    "budget renews. With each (a JSON object of limits), every name such as NAME/42 is a budget with those limits. "
    "With split=true, it records its spending for `budget spending`.",
    ("id", "parent", "units", "question"),
    _budget,
    cells={"question": _question},
    readable=_readable,
)
quotas = commands(
    "quotas",
    "Share a model provider's rate limits among all agents.",
    "Fields: requests_per_minute, tokens_per_minute and concurrency. The default of each is 0, which means no limit.",
    ("id", "requests_per_minute", "tokens_per_minute", "concurrency", "running", "closed_until", "this_minute"),
    cells={"this_minute": amounts_text},
)


@budgets.command()
def answer(
    name: NameArgument,
    amounts: Annotated[list[str] | None, typer.Argument(metavar="[UNIT=N…]", help="The amounts to add to the limits.")] = None,
    decline: Annotated[bool, typer.Option("--decline", help="Keep the limits, and fail the waiting tasks.")] = False,
    question: Annotated[
        int | None, typer.Option(min=1, help="Answer only the question with this id, as `list` shows it.")
    ] = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Raise the limits of an exhausted budget so that its tasks resume, or decline to."""
    if decline == bool(amounts):
        raise typer.BadParameter("pass either the amounts to add, such as tokens=5000, or --decline")
    raise_by = read_amounts(amounts or ())
    with Client(server) as client:
        shown = client.answer_budget(name, raise_by, question=question or 0)
    if json:
        print_json(shown)
    else:
        print_fields(_readable(shown))


@budgets.command()
def reset(name: NameArgument, server: ServerOption = SERVER, json: JsonOption = False) -> None:
    """Set the amounts that a budget has spent to zero."""
    with Client(server) as client:
        shown = client.reset_budget(name)
    if json:
        print_json(shown)
    else:
        print_fields(_readable(shown))


@budgets.command()
def spending(name: NameArgument, server: ServerOption = SERVER, json: JsonOption = False) -> None:
    """Show a budget's spending by task type and model. For a budget with only `each`, show the sum of its customers."""
    with Client(server) as client:
        budget = client.budget(name, split=True)
    if json:
        print_json(budget)
        return
    periods = budget["spending"] if budget["units"] else budget["customers"]
    currency = budget.get("currency", "")
    rows = []
    for period in ("current", "previous"):
        other: Any = {"task_type": "(other)", "model": None, "spent": periods[period]["other"]}
        for line in (*periods[period]["lines"], other):
            for unit, amount in line["spent"].items():
                if amount:
                    spent = amount_text(unit, amount, currency) if on_terminal() else amount
                    rows.append([period, line["task_type"], line["model"], unit, spent])
    print_rows(("period", "task_type", "model", "unit", "spent"), rows)
