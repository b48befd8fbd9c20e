"""Runs generated task functions and checks that the agent survives, each attempt ends once, and all reports arrive.

Hypothesis generates scripts (see `scripted.py`) and runs them concurrently as async, plain and process-isolated functions.
`python -m tests.soak_agents --minutes 60` runs a long version of this test against a real cluster.
"""

from __future__ import annotations

import asyncio
import os
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from taskquorum import Agent

from . import scripted
from .fake import fake_servers
from .fake_cluster import ENDED, FakeCluster

EXAMPLES = int(os.environ.get("ANY_FUNCTION_EXAMPLES", "12"))
"""Number of Hypothesis examples. Each example runs up to a dozen functions at once."""

TEXT = st.text(st.characters(exclude_categories=()), max_size=20)
"""Strings that may contain NUL characters and lone surrogates."""
NUMBER = st.integers(-(2**63), 2**64 - 1) | st.floats(allow_nan=False, allow_infinity=False)
JSON = st.recursive(st.none() | st.booleans() | NUMBER | TEXT, lambda inner: st.lists(inner, max_size=3), max_leaves=5)
VALUE = JSON | st.sampled_from(sorted(scripted.VALUES)).map(lambda name: {"odd": name})
STEP = st.one_of(
    st.tuples(st.just("log"), TEXT),
    st.tuples(st.just("progress"), st.floats(0, 1)),
    st.tuples(st.just("save"), VALUE),
    st.tuples(st.just("sleep"), st.floats(0, 0.02)),
)
END = st.one_of(
    st.tuples(st.just("return"), VALUE),
    st.tuples(st.just("raise"), st.sampled_from(sorted(scripted.ERRORS))),
    st.tuples(st.just("exit in a task"), st.none()),
)
CRASH = st.tuples(st.just("crash"), st.sampled_from(sorted(scripted.CRASHES)))


def scripts(end: Any) -> Any:
    return st.tuples(st.lists(STEP, max_size=5), end).map(lambda parts: [list(step) for step in [*parts[0], parts[1]]])


FUNCTION = st.tuples(st.sampled_from(["awaited", "plain"]), scripts(END))
ISOLATED = st.tuples(st.just("isolated"), scripts(END | CRASH))


@pytest.fixture(autouse=True)
def importable(monkeypatch: pytest.MonkeyPatch) -> None:
    """Adds the repository root to `sys.path`, so that child processes can import the task functions."""
    monkeypatch.syspath_prepend(str(Path(__file__).parents[scripted.__name__.count(".")]))


def test_the_agent_survives_any_task_function() -> None:
    with asyncio.Runner() as runner:
        stop, ready = asyncio.Event(), asyncio.Event()
        clusters: list[FakeCluster] = []

        async def live() -> None:
            async with fake_servers() as (cluster, servers):
                agent = Agent(servers[0].url, slots=16)
                agent.add("awaited", scripted.awaited)
                agent.add("plain", scripted.plain)
                agent.add("isolated", scripted.plain, isolation="process")
                clusters.append(cluster)
                ready.set()
                await agent.serve(stop)

        async def begin() -> asyncio.Task[None]:
            living = asyncio.create_task(live())
            await ready.wait()
            return living

        living = runner.run(begin())
        [cluster] = clusters

        async def run(functions: list[tuple[str, scripted.Script]]) -> None:
            # Add the tasks directly, because the scripts contain strings that a real server would reject.
            tasks = [await cluster.add({"task_type": kind, "task_data": script}) for kind, script in functions]
            await cluster.until(lambda: living.done() or all(task["status"] in ENDED for task in tasks), 60)
            assert not living.done(), "the agent has exited"
            for task, (_, script) in zip(tasks, functions, strict=True):
                check(cluster, task, scripted.expected(script))

        @settings(
            max_examples=EXAMPLES,
            deadline=None,
            derandomize="ANY_FUNCTION_EXAMPLES" not in os.environ,
            suppress_health_check=list(HealthCheck),
        )
        @given(st.lists(FUNCTION, min_size=4, max_size=12), st.lists(ISOLATED, max_size=1))
        def example(functions: list[tuple[str, scripted.Script]], isolated: list[tuple[str, scripted.Script]]) -> None:
            runner.run(run(functions + isolated))

        example()
        stop.set()
        runner.run(asyncio.wait_for(living, 10))


def check(cluster: FakeCluster, task: dict[str, Any], end: scripted.Expected) -> None:
    assert cluster.ends[task["id"]] == 1, "each attempt must report exactly one result"
    assert (task["status"] == "completed") == end.completed, (task, end)
    if end.completed:
        assert task["result"] == end.result
    else:
        assert task["error"]["code"] and task["error"]["message"]
    told = [report for report in cluster.progress if report["task_id"] == task["id"]]
    assert [report["sequence"] for report in told] == list(range(1, len(told) + 1))
    if not end.crashed:
        lines = [line["text"] for report in told for line in report.get("log", [])]
        assert [line for line in lines if "Traceback (most recent call last)" not in line] == end.lines
        assert task.get("checkpoint") == end.checkpoint
