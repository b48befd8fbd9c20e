"""Tests graph validation. All errors are reported together with their fields, and a valid graph is turned into edges."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from taskquorum.errors import InvalidError
from taskquorum_server.features.tasks import graphs
from taskquorum_server.features.tasks.graphs import GENERATED, Graph, Limits
from taskquorum_server.features.tasks.schema import TaskSubmit

PARENT = "0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f506"
OTHER = "0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f507"


def admit(*tasks: dict[str, Any], **options: Any) -> Graph:
    return graphs.admit(msgspec.convert([{"task_type": "t"} | task for task in tasks], list[TaskSubmit]), PARENT, "", **options)


def faults(*tasks: dict[str, Any], **options: Any) -> list[tuple[str, str]]:
    with pytest.raises(InvalidError) as refused:
        admit(*tasks, **options)
    found = refused.value.extra["faults"]
    assert (refused.value.code, refused.value.field) == (found[0]["code"], found[0]["field"])
    assert all(fault["detail"] for fault in found)
    return [(fault["code"], fault["field"]) for fault in found]


def test_consumers_wait_for_producers() -> None:
    """An edge that is declared twice is stored once, and an input listed as available needs no producer."""
    graph = admit(
        {"name": "report", "consumes": ["words", "index"], "dependencies": ["count"]},
        {"name": "index", "consumes": ["text"], "produces": ["index"]},
        {"name": "count", "consumes": ["text"], "produces": ["words"], "dependencies": [OTHER]},
        available=["text"],
    )
    assert graph.internal == [[2, 1], [], []]
    assert graph.dependencies(2) == [OTHER]
    assert (graph.order[-1], graph.width, graph.depth) == (0, 2, 2)


def test_all_errors_in_a_graph_are_reported_together() -> None:
    found = faults(
        {"name": "a", "produces": ["x"], "dependencies": ["nobody"]},
        {"name": "a", "produces": ["x"]},
        {"name": "b", "consumes": ["missing"], "tenant": "another"},
        {"name": "c", "dependencies": ["c", PARENT]},
        {"name": "d", "dependencies": ["e"]},
        {"name": "e", "dependencies": ["d"]},
    )
    assert sorted(found) == [
        ("cycle", "/tasks/3/dependencies"),
        ("cycle", "/tasks/3/dependencies/1"),
        ("cycle", "/tasks/4/dependencies"),
        ("duplicate_name", "/tasks/1/name"),
        ("invalid", "/tasks/2/tenant"),
        ("two_producers", "/tasks/1/produces/0"),
        ("unknown_dependency", "/tasks/0/dependencies/0"),
        ("unreachable_input", "/tasks/2/consumes/0"),
    ]


def test_a_cycle_through_produces_and_consumes_is_rejected() -> None:
    assert faults({"consumes": ["b"], "produces": ["a"]}, {"consumes": ["a"], "produces": ["b"]}) == [
        ("cycle", "/tasks/0/dependencies")
    ]


def test_producing_an_input_that_is_already_available_is_rejected() -> None:
    assert faults({"produces": ["x"]}, available=["x"]) == [("two_producers", "/tasks/0/produces/0")]


def test_a_task_with_an_external_dependency_needs_no_producer_in_the_graph() -> None:
    assert admit({"consumes": ["x"], "dependencies": [OTHER]}).external == [[OTHER]]


def test_size_and_cost_have_bounds() -> None:
    """The graph has three parallel tasks followed by a fourth, and each task costs 5 tokens."""
    fan = [{"name": name, "cost_estimate": {"tokens": 5}} for name in "abc"]
    tasks = [*fan, {"dependencies": ["a", "b", "c"], "cost_estimate": {"tokens": 5, "calls": 1}}]
    assert admit(*tasks, limits=Limits(4, 3, 2, {"tokens": 20})).cost == {"tokens": 20, "calls": 1}
    found = faults(*tasks, limits=Limits(3, 2, 1, {"tokens": 19}))
    assert [code for code, _ in found] == ["graph_too_large"] * 3 + ["cost_too_high"]
    assert faults(*({} for _ in range(GENERATED.tasks + 1)), limits=GENERATED) == [("graph_too_large", "/tasks")] * 2
    assert faults({"cost_estimate": {"tokens": graphs.COST_MAX}}, {"cost_estimate": {"tokens": 1}}) == [
        ("cost_too_high", "/tasks")
    ]
