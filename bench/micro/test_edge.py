"""Microbenchmarks of the Python code that turns submits and agents' results into commands, 1,000 tasks at a time."""

import msgspec
import pytest

from taskquorum.common.ids import new_task_id
from taskquorum_server.features.agents import report, report_body
from taskquorum_server.features.agents.schema import TaskFinished
from taskquorum_server.features.tasks import normalize

COUNT = 1_000


@pytest.mark.parametrize(
    "options", [{}, {"priority": 2, "requirements": {"capabilities": {"nlp": 0.5}}}], ids=["plain", "options"]
)
def test_submits_to_commands(benchmark, options: dict[str, object]) -> None:
    items = [msgspec.json.encode({"task_type": "t", "id": new_task_id(), **options}) for _ in range(COUNT)]
    taken = benchmark(normalize.batch, items)
    assert all(isinstance(item, normalize.Submit) for item in taken)


def test_results_to_commands(benchmark) -> None:
    results = [TaskFinished(new_task_id(), 1, "completed", msgspec.Raw(b"1")) for _ in range(COUNT)]
    sent = report_body.Report(1, [], results, [], [])
    # No node is needed here, because only reports of started attempts are looked up in its state.
    commands = benchmark(report.Commands, None, "agent-1", sent)
    assert len(commands.proposed) == COUNT
