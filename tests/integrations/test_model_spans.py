"""Checks that each model call has one span with the `gen_ai.*` attributes, and none when it is replayed."""

import pytest
from openai import AsyncOpenAI, OpenAI

from taskquorum import Agent, Context, Task
from taskquorum.integrations.openai import durable
from taskquorum.testing import LocalCluster
from tests.integrations.fake_provider import API_KEY, OPENAI_MODEL, FakeProvider
from tests.support.spans import collect_spans, trace_assignments

pytestmark = pytest.mark.cluster

REQUEST = {"model": OPENAI_MODEL, "messages": [{"role": "user", "content": "A secret prompt"}]}


async def in_async_code(ctx: Context, _: None) -> None:
    async with durable(AsyncOpenAI()) as client:
        await client.chat.completions.create(**REQUEST)
        async for _ in await client.chat.completions.create(**REQUEST, stream=True):
            pass
    await ctx.ask("Go on?")


def in_plain_code(ctx: Context, _: None) -> None:
    with durable(OpenAI()) as client:
        client.chat.completions.create(**REQUEST)
        list(client.chat.completions.create(**REQUEST, stream=True))
    ctx.ask("Go on?")


@pytest.mark.parametrize("function", [in_async_code, in_plain_code])
def test_spans_add_up_to_what_the_provider_charged(
    cluster: LocalCluster, provider: FakeProvider, monkeypatch: pytest.MonkeyPatch, function: object
) -> None:
    spans, agent = collect_spans(monkeypatch), Agent()
    trace_assignments(monkeypatch)
    agent.add("traced", function)
    cluster.start_agent(agent)
    try:
        task = cluster.client.submit(Task("traced"))
        cluster.wait_for(task.id, "input_required")
        cluster.client.give_input(task.id, True)
        assert cluster.client.wait(task.id, timeout_s=60).succeeded
    finally:
        cluster.stop_agent(agent)
    finished = spans.get_finished_spans()
    first_run, _ = (span for span in finished if span.name == "run")
    calls = [span for span in finished if "gen_ai.operation.name" in span.attributes]
    assert [span.parent.span_id for span in calls] == [first_run.context.span_id] * 2
    assert {(span.attributes["gen_ai.provider.name"], span.attributes["gen_ai.request.model"]) for span in calls} == {
        ("openai", OPENAI_MODEL)
    }
    tokens = sum(span.attributes[f"gen_ai.usage.{side}_tokens"] for span in calls for side in ("input", "output"))
    assert {"tokens": tokens, "money": sum(span.attributes["taskquorum.step.cost.money"] for span in calls)} == provider.charged
    assert not any(secret in span.to_json() for span in finished for secret in ("secret", "Bees", API_KEY))
