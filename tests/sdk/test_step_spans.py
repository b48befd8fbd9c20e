"""Checks the OpenTelemetry spans of steps with the in-memory exporter."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from taskquorum import Agent, Context, Retry, Task
from taskquorum.testing import LocalCluster
from tests.support.cluster import LONG_LEASE_S
from tests.support.spans import collect_spans, trace_assignments

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(lease_s=LONG_LEASE_S) as local:
        yield local


@pytest.fixture
def spans(monkeypatch: pytest.MonkeyPatch) -> InMemorySpanExporter:
    return collect_spans(monkeypatch)


@pytest.fixture
def traced(monkeypatch: pytest.MonkeyPatch) -> None:
    trace_assignments(monkeypatch)


def run(cluster: LocalCluster, function: Any) -> None:
    """Runs a task that asks one question, so that its second attempt replays the steps of the first."""
    agent = Agent(strict_replay=True)
    agent.add(function.__name__, function)
    cluster.start_agent(agent)
    try:
        task = cluster.client.submit(Task(function.__name__))
        cluster.wait_for(task.id, "input_required")
        cluster.client.give_input(task.id, True)
        assert cluster.client.wait(task.id, timeout_s=60).succeeded
    finally:
        cluster.stop_agent(agent)


def tree(spans: InMemorySpanExporter) -> list[tuple[str, str]]:
    """Returns the name of each span beneath an attempt together with its parent's name, sorted."""
    finished = spans.get_finished_spans()
    names = {span.context.span_id: span.name for span in finished}
    return sorted((span.name, names[span.parent.span_id]) for span in finished if span.name not in ("run", "complete"))


def own_span(name: str) -> None:
    trace.get_tracer("user").start_span(name).end()


async def in_async_code(ctx: Context, _: None) -> None:
    async def outer() -> None:
        await ctx.step("inner", own_span, "in thread")

    await asyncio.gather(ctx.step("outer", outer), ctx.effect("pay", own_span, "in effect"))
    async with ctx.open_step("block") as step:
        if not step.is_recorded:
            own_span("in block")
    await ctx.ask("Go on?")
    own_span("outside")


def in_plain_code(ctx: Context, _: None) -> None:
    ctx.step("outer", lambda: ctx.step("inner", own_span, "in thread"))
    ctx.effect("pay", own_span, "in effect")
    with ctx.open_step("block") as step:
        if not step.is_recorded:
            own_span("in block")
    ctx.ask("Go on?")
    own_span("outside")


@pytest.mark.usefixtures("traced")
@pytest.mark.parametrize("function", [in_async_code, in_plain_code])
def test_each_step_has_one_span_beneath_its_attempt(cluster: LocalCluster, spans: InMemorySpanExporter, function: Any) -> None:
    run(cluster, function)
    assert [span.name for span in spans.get_finished_spans()].count("run") == 2
    assert tree(spans) == [
        ("effect pay", "run"),
        ("in block", "step block"),
        ("in effect", "effect pay"),
        ("in thread", "step inner"),
        ("outside", "run"),
        ("step block", "run"),
        ("step inner", "step outer"),
        ("step outer", "run"),
    ]


@pytest.mark.usefixtures("traced")
def test_each_try_has_its_cost_and_error_type_but_no_data(cluster: LocalCluster, spans: InMemorySpanExporter) -> None:
    tries = []

    async def retrying(ctx: Context, _: None) -> None:
        def call(prompt: str) -> str:
            tries.append(prompt)
            ctx.add_cost(tokens=len(tries))
            if len(tries) == 1:
                raise OSError(prompt)
            return prompt

        await ctx.step("call", call, "secret", key="secret", retry=Retry(attempts=2, backoff_s=0), match=None)
        await ctx.ask("Go on?")

    run(cluster, retrying)
    first, second = (span for span in spans.get_finished_spans() if span.name == "step call")
    assert (first.status.is_ok, first.attributes["error.type"], first.attributes["taskquorum.step.cost.tokens"]) == (
        False,
        "OSError",
        1,
    )
    assert (second.status.is_ok, second.attributes["taskquorum.step.cost.tokens"]) == (True, 2)
    assert not any("secret" in span.to_json() for span in spans.get_finished_spans())


def test_a_task_without_a_trace_has_no_step_spans(cluster: LocalCluster, spans: InMemorySpanExporter) -> None:
    run(cluster, in_async_code)
    assert sorted(span.name for span in spans.get_finished_spans()) == ["in block", "in effect", "in thread", "outside"]
