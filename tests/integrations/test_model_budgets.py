"""A model call stays within its reservation, and is charged what the provider bills."""

import asyncio
import json

import httpx2
import openai
import pytest
from langchain_openai import ChatOpenAI

from taskquorum import Agent, Task, TaskFailed, current
from taskquorum.integrations.langgraph import durable_model
from taskquorum.integrations.openai import durable
from taskquorum.testing import Crashed, TaskEnvironment
from tests.integrations import bills, wire_formats
from tests.integrations.fake_provider import TEXT, limit_of, longest_reply
from tests.integrations.one_call import ANTHROPIC_WAYS, OPENAI_WAYS, WAYS, ask
from tests.integrations.wire_formats import Reply, Tokens
from tests.support.fleet import agent_in_thread

pytestmark = [pytest.mark.filterwarnings("ignore:Model .* is deprecated"), pytest.mark.usefixtures("durable_runs")]
streams = pytest.mark.parametrize("stream", [False, True])


def run(work, money=50_000_000):
    """Runs `work` and a replay of it. Returns the result or the error's code, the money charged and the warnings."""

    async def job(ctx, data):
        result = await work(ctx)
        await ctx.sleep(60)
        return result

    task = TaskEnvironment(strict_replay=True, budget=money and {"money": money})
    try:
        result = task.run(job)
    except TaskFailed as error:
        result = error.code
    return result, task.cost.get("money", 0), [one["code"] for one in task.warnings]


def mocked(respond):
    def wrapped(request):
        given = respond(request)
        return httpx2.Response(200, json=given) if isinstance(given, dict) else given

    http = httpx2.AsyncClient(transport=httpx2.MockTransport(wrapped))
    return openai.AsyncOpenAI(base_url="http://127.0.0.1/v1", api_key="none-at-all", http_client=http)


def response(inputs=1_000, outputs=100, **more):
    return wire_formats.responses("resp_1", {"model": "gpt-4o"}, Reply("Hi"), Tokens(inputs, 0, outputs), 0) | more


async def create(client, **options):
    return (await client.responses.create(model="gpt-4o", input="Why?", **options)).output_text


@streams
@pytest.mark.parametrize("way", [way for way in WAYS if way != "anthropic"])
def test_a_response_that_the_budget_cuts_off_is_not_returned(provider, way, stream):
    provider.script = longest_reply
    assert run(lambda ctx: ask(way, stream=stream), 21_000) == ("budget_exhausted", provider.charged["money"], [])
    assert 19_000 < provider.charged["money"] <= 21_000


@pytest.mark.parametrize("way", OPENAI_WAYS)
def test_without_a_budget_no_limit_is_sent(provider, way):
    assert run(lambda ctx: ask(way), None)[0] == TEXT and limit_of(provider.requests[0].body) is None


@pytest.mark.slow
def test_generated_workloads_stay_within_their_limits(cluster, provider):
    report, problems = bills.campaign(cluster.url, provider, range(8), 0)
    assert not problems and report["completed"] and report["failed"]


@pytest.mark.parametrize(("money", "expected"), [(200_000, ("budget_exhausted", 0, [])), (500_000, ("Hi", 251_000, []))])
def test_an_earlier_response_is_counted_before_it_is_paid(money, expected):
    client = mocked(lambda request: {"input_tokens": 100_000} if "input_tokens" in request.url.path else response(100_000))
    assert run(lambda ctx: create(durable(client), previous_response_id="resp_0"), money) == expected


@pytest.mark.parametrize("way", ANTHROPIC_WAYS)
@pytest.mark.parametrize(
    ("usage", "money", "warnings"),
    [
        ({}, 7_500, []),
        ({"server_tool_use": {"web_search_requests": 10, "web_fetch_requests": 0}}, 107_500, []),
        ({"speed": "fast"}, 15_000, []),
        ({"iterations": [{"type": "compaction", "input_tokens": 10_000, "output_tokens": 1_000}]}, 82_500, []),
        ({"hologram_seconds": 3}, 7_500, ["usage_unknown"]),
    ],
)
def test_all_adapters_read_the_same_usage(provider, monkeypatch, way, usage, money, warnings):
    for one in usage.get("iterations", ()):
        one.update(cache_creation_input_tokens=0, cache_read_input_tokens=0)
    whole = {"usage": {"input_tokens": 1_000, "output_tokens": 100, **usage}}
    monkeypatch.setitem(wire_formats.RESPONSES, "messages", lambda *given: wire_formats.messages(*given) | whole)
    assert run(lambda ctx: ask(way, limit=8_000, claude="claude-opus-4-8")) == (TEXT, money, warnings)


def test_a_hosted_tool_is_charged_afterwards_and_stops_further_calls():
    images = {"input_tokens": 0, "output_tokens": 6_000, "output_tokens_details": {"image_tokens": 6_000}}
    client = durable(mocked(lambda _: response(tool_usage={"image_gen": images})))

    async def work(ctx):
        return [await create(client, tools=[{"type": "image_generation"}]) for _ in range(2)]

    assert run(work, 100_000) == ("budget_exhausted", 243_500, ["cost_not_bounded"])


def test_a_background_response_is_charged_once():
    queued = response(status="queued", usage=None)
    client = durable(mocked(lambda request: queued if request.method == "POST" else response(1_000, 10_000)))

    async def work(ctx):
        await create(client, background=True)
        return [(await client.responses.retrieve("resp_1")).status for _ in range(2)]

    assert run(work) == (["completed"] * 2, 102_500, ["cost_not_bounded"])


def test_a_request_outside_a_model_call_is_charged_once():
    durable(client := mocked(lambda _: response()))

    async def reporting(ctx):
        ctx.add_cost(money=len(await create(client)) * 1_750)

    assert run(lambda ctx: ctx.step("ask", create, client)) == ("Hi", 3_500, ["cost_not_bounded"])
    assert run(lambda ctx: ctx.step("ask", reporting, ctx, estimate={"money": 5_000})) == (None, 3_500, [])
    assert run(lambda ctx: create(client)) == ("Hi", 7_000, ["model_call_not_recorded"])


@pytest.mark.parametrize(
    ("reported", "charged", "warnings"), [(3_500, 7_000, []), (4_000, 8_000, ["cost_repeated"]), (0, 7_000, [])]
)
def test_a_cost_that_is_reported_after_its_step_counts_once(reported, charged, warnings):
    durable(client := mocked(lambda _: response()))

    async def work(ctx):
        for _ in range(2):
            await ctx.step("ask", create, client, estimate={"money": 5_000})
            ctx.add_cost(money=reported)
            await ctx.sleep(60)

    assert run(work) == (None, charged, warnings)


def test_a_report_counts_once_after_a_crash_and_in_an_outer_step():
    durable(client := mocked(lambda _: response()))

    async def outer():
        await current().step("ask", create, client, estimate={"money": 5_000})
        current().add_cost(money=3_500)

    async def work(ctx, data):
        await ctx.step("outer", outer)
        ctx.add_cost(money=1)

    task = TaskEnvironment()
    with pytest.raises(Crashed):
        task.run(work, crash_after="ask")
    task.run(work)
    assert task.cost["money"] == 3_501


@pytest.mark.parametrize("end", [[], [{"type": "response.failed", "response": response(status="failed")}]])
def test_a_stream_without_a_proper_end_is_a_failure(end):
    events = [*list(wire_formats.responses_events(response(), {}))[:-1], *end]
    text = "".join(f"data: {json.dumps(event)}\n\n" for event in events)
    client = durable(mocked(lambda _: httpx2.Response(200, text=text, headers={"content-type": "text/event-stream"})))

    async def work(ctx):
        try:
            return len([event async for event in await client.responses.create(model="gpt-4o", input="Why?", stream=True)])
        except openai.APIError:
            return "failed"

    assert run(work)[0] == "failed"


@pytest.mark.parametrize(
    ("status", "message", "should_retry", "sent"),
    [(429, "Request too large", "", 1), (429, "Later", "false", 1), (500, "Never", "false", 1), (400, "Again", "true", 2)],
)
def test_only_a_refusal_that_can_pass_is_retried(status, message, should_retry, sent):
    requests = []
    refusal = httpx2.Response(status, json={"error": {"message": message}}, headers={"x-should-retry": should_retry})
    client = durable(mocked(lambda request: requests.append(request) or refusal), retry=2)

    async def work(ctx):
        with pytest.raises(openai.APIStatusError):
            await create(client, max_output_tokens=100)

    assert run(work)[:2] == (None, 0) and len(requests) == sent


def test_a_reader_that_stops_at_the_last_chunk_gets_no_cut_response(provider):
    async def work(ctx):
        async for chunk in durable_model(ChatOpenAI(model="gpt-4o")).astream("Why?"):
            if chunk.response_metadata.get("finish_reason"):
                return "finished"

    provider.script = longest_reply
    assert run(work, 30_000)[0] == "budget_exhausted"


async def consumer(ctx, data):
    replied = asyncio.Event()
    waiting = asyncio.create_task(ctx.step("consume", replied.wait, estimate={"money": 40_000}))
    await ctx.sleep(0.1)
    await ask("chat")
    replied.set()
    await waiting


async def enclosed(ctx, data):
    async def outer():
        ctx.add_cost(money=0)
        await asyncio.sleep(0.3)
        await ask("chat")

    await (ctx.effect("outer", outer, estimate={"money": 35_000}) if data else ctx.gather(Task("enclosed", n) for n in (1, 2)))


async def spender(ctx, data):
    asking = asyncio.create_task(ask("chat"))
    await ctx.sleep(0.2)
    await ctx.spend(money=1_000)
    await asking


@pytest.mark.parametrize("job", [consumer, enclosed, spender])
@pytest.mark.slow_cases
def test_a_large_reservation_does_not_stop_a_program_that_fits(cluster, provider, job):
    provider.delay_s, agent = 0.5, Agent(cluster.url, slots=4, drain_grace_s=0)
    agent.add(job.__name__, job)
    with agent_in_thread(agent):
        task = cluster.client.submit(Task(job.__name__, max_cost=100_000), wait=True, timeout_s=40)
    assert task.succeeded, task.error
