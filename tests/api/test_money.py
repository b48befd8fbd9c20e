"""Tests how amounts of money are read from request bodies and command lines, and how they are shown."""

import msgspec
import pytest

from taskquorum import InvalidError, Task
from taskquorum.cli.files import read_max_cost
from taskquorum.cli.output import amounts_text
from taskquorum.common.money import format_money, parse_money
from taskquorum_server.features.tasks.schema import DagSubmit, TaskSubmit
from taskquorum_server.http.bodies import decode


def decoded(kind: type, body: object):
    return decode(msgspec.json.Decoder(kind), msgspec.json.encode(body), "", lambda: "USD")


@pytest.mark.parametrize(
    ("text", "millionths"), [("0.50 USD", 500_000), ("0.000001 USD", 1), ("12.345 USD", 12_345_000), ("0.00 USD", 0)]
)
def test_an_amount_survives_parsing_and_formatting(text: str, millionths: int) -> None:
    assert (parse_money(text, "USD"), format_money(millionths, "USD")) == (millionths, text)


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ("0.50 USD", 500_000),
        ("2usd", 2_000_000),
        (7, 7),
        (0, 0),
        ({"money": ".1 USD", "tokens": 5}, {"money": 100_000, "tokens": 5}),
    ],
)
def test_max_cost_is_an_amount_millionths_or_a_limit_for_each_unit(given: object, expected: object) -> None:
    assert decoded(TaskSubmit, Task("t", max_cost=given).to_wire()).max_cost == expected


@pytest.mark.parametrize(
    ("given", "field", "detail"),
    [
        ("0.50 EUR", "/max_cost", "counts money in USD and does not convert"),
        ("0.50", "/max_cost", "an amount with a currency"),
        ("$0.50", "/max_cost", "an amount with a currency"),
        ("-1 USD", "/max_cost", "an amount with a currency"),
        (0.5, "/max_cost", "Write the amount as a string with its currency"),
        ({"money": "0.0000001 USD"}, "/max_cost/money", "at most 6 decimal places"),
        ({"tokens": "5 USD"}, "/max_cost", "integer"),
    ],
)
def test_an_invalid_amount_is_rejected_with_its_field(given: object, field: str, detail: str) -> None:
    with pytest.raises(InvalidError, match=detail) as refused:
        decoded(TaskSubmit, {"task_type": "t", "max_cost": given})
    assert refused.value.field.startswith(field)


@pytest.mark.parametrize("count", [3, 10_000])
def test_amounts_are_read_in_every_task_of_a_graph_but_not_in_its_data(count: int) -> None:
    data = {"cost": {"money": "1 EUR"}}
    task = {"task_type": "t", "task_data": data, "max_cost": "2 USD", "cost_estimate": {"money": "1 USD", "tokens": 3.0}}
    graph = decoded(DagSubmit, {"tasks": [task] * count, "max_cost": "9 USD"})
    last = graph.tasks[-1]
    assert (graph.max_cost, last.max_cost, last.cost_estimate) == (9_000_000, 2_000_000, {"money": 1_000_000, "tokens": 3})
    assert msgspec.json.decode(last.task_data) == data


def test_the_command_line_reads_and_shows_amounts() -> None:
    assert read_max_cost(["0.50 USD", "tokens=5"]) == {"money": "0.50 USD", "tokens": 5}
    assert read_max_cost(["500"]) == {"money": 500}
    assert amounts_text({"money": 1_250, "tokens": 5}, "EUR") == "money=0.00125 EUR tokens=5"
    with pytest.raises(ValueError, match="an amount with a currency"):
        read_max_cost(["0.50"])


def test_amounts_are_read_beside_large_data() -> None:
    task = decoded(TaskSubmit, {"task_type": "t", "task_data": [0] * 300_000, "cost_estimate": {"money": "1 USD"}})
    assert task.cost_estimate == {"money": 1_000_000}
