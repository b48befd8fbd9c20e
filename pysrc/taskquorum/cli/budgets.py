"""Commands on budgets and quotas: `budget put research tokens=100000`, `quota put openai concurrency=8`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any, Final

import typer

from taskquorum.cli.documents import NameArgument, commands
from taskquorum.cli.files import read_amounts
from taskquorum.cli.output import SERVER, JsonOption, ServerOption, amounts_text, print_fields, print_json
from taskquorum.client.sync_client import Client

_NO_UNITS: Final = ("parent", "when_exhausted")


def _budget(body: Any) -> Any:
    """Members are limits by unit, but for `parent` and `when_exhausted`; a document from a file is as the API has it."""
    if not isinstance(body, dict) or "limits" in body:
        return body
    limits = {unit: limit for unit, limit in body.items() if unit not in _NO_UNITS}
    return {"limits": limits} | {name: body[name] for name in _NO_UNITS if name in body}


def _question(question: Mapping[str, Any]) -> str:
    return f"{question['id']}: needs {question['unit']}={question['missing']} more"


budgets = commands(
    "budgets",
    "What tasks may spend, by unit: `budget put NAME tokens=100000 when_exhausted=ask`.",
    ("id", "parent", "units", "question"),
    _budget,
    cells={"question": _question},
)
quotas = commands(
    "quotas",
    "What providers allow to all agents together.",
    ("id", "requests_per_minute", "tokens_per_minute", "concurrency", "running", "closed_until", "this_minute"),
    cells={"this_minute": amounts_text},
)


@budgets.command()
def answer(
    name: NameArgument,
    amounts: Annotated[list[str] | None, typer.Argument(metavar="[UNIT=N…]", help="Added to the limits.")] = None,
    decline: Annotated[bool, typer.Option("--decline", help="Add nothing: the tasks that wait fail.")] = False,
    question: Annotated[int | None, typer.Option(min=1, help="Only this question, by the id that `list` shows.")] = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Answer an exhausted budget's question: raise its limits, which wakes its tasks, or decline."""
    if decline == bool(amounts):
        raise typer.BadParameter("give either what to add, as tokens=5000, or --decline")
    raise_by = read_amounts(amounts or ())
    with Client(server) as client:
        shown = client.answer_budget(name, raise_by, question=question or 0)
    if json:
        print_json(shown)
    else:
        print_fields(shown)
