"""Tests the limit on output tokens that a budget adds to model calls.

The tests cover how concurrent calls share the budget, and what happens when a provider rejects the limit.
"""

import asyncio
import functools
import threading
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import httpx
import openai
import pytest

from taskquorum import Agent, Client, Task, TaskFailed
from taskquorum.integrations.models import record_model_calls, refusals, requests
from taskquorum.integrations.models.apis.google import GENERATE_CONTENT
from taskquorum.integrations.models.refusals import Objection
from taskquorum.integrations.openai import durable
from taskquorum.testing import TaskEnvironment
from tests.integrations.fake_provider import TEXT, limit_of, longest_reply
from tests.integrations.isolated_calls import call_ten_times
from tests.integrations.test_transparency import LIBRARIES, ask
from tests.integrations.wire_formats import Reply
from tests.support.fleet import agent_in_thread
from tests.support.waiting import until

pytestmark = pytest.mark.filterwarnings("ignore:.*(experimental|Pydantic serializer)")
streams = pytest.mark.parametrize("stream", [False, True])


@pytest.fixture(autouse=True)
def recording():
    record_model_calls()
    yield
    requests.recorders.clear()


def in_memory(work, money):
    async def job(ctx, data):
        return await work()

    task = TaskEnvironment(strict_replay=True, budget={"money": money})
    try:
        return task.run(job), task
    except TaskFailed as error:
        return error.code, task


@pytest.fixture(params=["memory", "node"])
def run(request, on_node):
    return (lambda work, money: in_memory(work, money)[0]) if request.param == "memory" else functools.partial(_result, on_node)


def _result(on_node, work, money):
    async def job(ctx, data):
        return await work()

    task = on_node(job, max_cost=money)
    return task.result if task.succeeded else task.error["code"]


@pytest.fixture
def on_node(cluster, request):
    def submit(function, *others, **options):
        agent = Agent(cluster.url, slots=16, strict_replay=True)
        for one in (function, *others):
            agent.add(f"{one.__name__}-{id(request)}" if one is function else one.__name__, one)
        with agent_in_thread(agent), Client(cluster.url) as client:
            return client.wait(client.submit(Task(f"{function.__name__}-{id(request)}", **options)).id, timeout_s=60)

    return submit


async def gpt5(prompt="Why?", stream=False, **options):
    async with openai.AsyncOpenAI() as client:
        messages = [{"role": "user", "content": prompt}]
        reply = await durable(client).chat.completions.create(model="gpt-5", messages=messages, stream=stream, **options)
        parts = [event.choices[0].delta async for event in reply] if stream else [reply.choices[0].message]
        return "".join(part.content or "" for part in parts)


def limits(provider):
    return [limit_of(one.body) for one in provider.requests]


def in_groups_of(provider, size):
    together = threading.Barrier(size)
    provider.script = lambda request: (together.wait(20), Reply("ok"))[1]


def needing(request):
    """A script that generates as many tokens as the prompt says."""
    wanted = int(request.body["messages"][0]["content"])
    tokens = min(wanted, limit_of(request.body) or wanted)
    return Reply("cut" if tokens < wanted else "whole", tokens=tokens, is_cut=tokens < wanted)


def test_parallel_calls_share_the_budget(provider, run):
    in_groups_of(provider, 10)
    assert run(lambda: asyncio.gather(*(gpt5(str(number)) for number in range(10))), 1_000_000) == ["ok"] * 10
    assert all(9_900 < limit < 10_000 for limit in limits(provider))


def test_parallel_calls_of_an_isolated_task_share_the_budget(provider, cluster):
    in_groups_of(provider, 10)
    agent = Agent(cluster.url)
    agent.add("isolated_calls", call_ten_times, isolation="process")
    with agent_in_thread(agent), Client(cluster.url) as client:
        task = client.submit(Task("isolated_calls", max_cost=1_000_000), wait=True, timeout_s=90)
        machine_version = client.cluster_status()["machine_version"]
    assert task.result == {"replies": ["ok"] * 10, "machine_version": machine_version}
    assert all(9_900 < limit < 10_000 for limit in limits(provider))


def test_a_share_covers_a_long_response(provider, run):
    in_groups_of(provider, 2)
    assert run(lambda: asyncio.gather(*(gpt5(str(number)) for number in range(6))), 200_000) == ["ok"] * 6
    assert min(limits(provider)) >= 8_000


def test_a_call_with_its_own_limit_keeps_it(provider, run):
    in_groups_of(provider, 2)
    assert run(lambda: asyncio.gather(gpt5("a"), gpt5("b", max_tokens=70_000)), 1_000_000) == ["ok"] * 2
    assert [limit // 1_000 for limit in sorted(limits(provider))] == [29, 70]


@streams
def test_a_call_that_its_share_cuts_off_runs_again(provider, on_node, stream):
    async def job(ctx, data):
        return await asyncio.gather(*(gpt5(str(tokens), stream) for tokens in (30_000, 1, 2, 3, 4)))

    provider.script, provider.delay_s = needing, 0.5
    task = on_node(job, max_cost=1_000_000, retry={"max_attempts": 1})
    assert (task.result, task["attempts"], len(provider.requests)) == (["whole"] * 5, 1 + stream, 6)


def test_shares_stay_within_the_limit(provider, run):
    provider.script = needing
    assert run(lambda: asyncio.gather(*(gpt5(str(40_000 + n)) for n in range(4))), 1_000_000) == "budget_exhausted"
    assert provider.charged["money"] <= 1_000_000


def test_threads_share_the_budget(provider, on_node):
    def job(ctx, data):
        def one(number):
            return client.responses.create(model="gpt-5", input=str(number)).output_text

        with ThreadPoolExecutor(4) as pool:
            return list(pool.map(one, range(4)))

    # Prove that calls run concurrently by blocking the second until the third arrives. The first call returns at once, because it
    # may be made before the other threads have started.
    def script(request):
        if request.id.endswith("3"):
            overlap.set()
        return Reply(str(request.id.endswith("1") or overlap.wait(20)))

    client, overlap, provider.script = durable(openai.OpenAI()), threading.Event(), script
    assert on_node(job, max_cost=1_000_000).result == ["True"] * 4


def test_waiting_children_share_the_budget(provider, cluster, on_node):
    async def child(ctx, data):
        return await gpt5(str(data))

    async def parent(ctx, data):
        return await ctx.gather(Task("child", number) for number in range(5))

    def script(request):
        if request.id.endswith("1"):
            with Client(cluster.url) as client:
                until(
                    lambda: (
                        [one["status"] for one in client.list(task_type="child").items if one["attempts"]].count("ready") == 4
                    ),
                    "the others wait",
                )
        else:
            together.wait(20)
        return Reply("ok")

    together, provider.script = threading.Barrier(4), script
    assert on_node(parent, child, max_cost=1_000_000).result == ["ok"] * 5


@streams
def test_a_servers_own_cut_is_returned(provider, stream):
    provider.script = lambda request: Reply("first part", tokens=4_000, is_cut=True)
    assert in_memory(lambda: gpt5(stream=stream), 500_000)[0] == "first part" and limits(provider)[0] > 40_000


@streams
@pytest.mark.parametrize("way", LIBRARIES)
@pytest.mark.slow_cases
def test_every_api_gets_a_limit(provider, way, stream):
    provider.script = longest_reply
    result, task = in_memory(lambda: ask(way, provider.url, stream=stream), 21_000)
    assert (result, task.cost) == ("budget_exhausted", provider.charged) and 19_000 < task.cost["money"] <= 21_000


def test_a_refused_limit_is_sent_under_its_other_name(provider):
    provider.refused_fields = {"max_completion_tokens"}
    assert in_memory(gpt5, 50_000)[0] == TEXT and 4_000 < provider.requests[1].body["max_tokens"] < 5_000


def test_a_request_is_not_sent_without_the_limit_that_it_needs(provider):
    provider.refused_fields = {"max_completion_tokens", "max_tokens"}
    assert in_memory(gpt5, 50_000)[0] == "budget_exhausted" and len(limits(provider)) == 2 and all(limits(provider))


def test_a_limit_that_was_reached_without_a_response_is_charged(provider):
    provider.refuse("Could not finish the message because max_tokens or model output limit was reached.")
    result, task = in_memory(gpt5, 50_000)
    assert (result, len(provider.requests)) == ("budget_exhausted", 1) and 49_000 < task.cost["money"] <= 50_000


def test_a_limit_above_the_models_maximum_is_dropped(provider):
    provider.refuse("max_tokens is too large: 49000. This model supports at most 4096 completion tokens.")
    assert in_memory(gpt5, 500_000)[0] == TEXT and limits(provider)[1] is None


def test_a_rate_limit_lowers_the_limit(provider):
    provider.rate_tokens = 30_000
    assert in_memory(gpt5, 1_000_000)[0] == TEXT and [limit // 1_000 for limit in limits(provider)] == [99, 24]


@pytest.mark.parametrize(
    ("text", "objection"),
    [
        ("max_tokens: 20000 > 8192, which is the maximum allowed number of output tokens", Objection.ABOVE_MAXIMUM),
        ("Invalid max_tokens value, the valid range of max_tokens is [1, 8192]", Objection.ABOVE_MAXIMUM),
        ("This model's maximum context length is 32768 tokens. You requested 35000.", Objection.ABOVE_MAXIMUM),
        ("max_completion_tokens is enabled only for API versions between 2024-12-01-preview and now", Objection.FIELD),
        ("max_tokens must be at most 64000", Objection.FIELD),
        ("Requests with max_tokens > 4096 must have stream=true", Objection.FIELD),
        ("temperature must be at most 2", None),
    ],
)
def test_only_a_smaller_maximum_makes_a_limit_unnecessary(text, objection):
    assert refusals.to_limit(400, text, 20_000) is objection


@pytest.mark.parametrize("config", ["generationConfig", "generation_config"])
@pytest.mark.parametrize("field", [{"maxOutputTokens": 50}, {"max_output_tokens": 50}, {"maxOutputTokens": "50"}])
def test_geminis_limit_is_read_under_every_spelling(config, field):
    assert GENERATE_CONTENT.output_limit({config: field}) == 50
    assert GENERATE_CONTENT.limit_paths({config: field}) == [(config, *field)]


@pytest.mark.parametrize("way", ["gemini", "interactions"])
@streams
def test_geminis_searches_are_charged(provider, way, stream):
    provider.script = lambda request: Reply(TEXT, searches=["bees", "dances"])
    result, task = in_memory(lambda: ask(way, provider.url, stream=stream), 1_000_000)
    assert (result, task.cost["money"]) == (TEXT, provider.charged["money"] + 70_000)


@pytest.mark.parametrize("inside", ["task", "step", "gather"])
def test_an_unhandled_rate_limit_uses_no_attempt(provider, on_node, inside):
    call = functools.partial(ask, "litellm-openai", provider.url)

    async def twice():
        return [await call("first"), await call("second")]

    async def job(ctx, data):
        if inside == "gather":
            return (await asyncio.gather(twice(), twice()))[0]
        return await (ctx.step("ask", twice) if inside == "step" else twice())

    provider.refuse(429, times=3)
    provider.refuse(503, times=2)
    task = on_node(job, retry={"max_attempts": 1})
    assert task.result == [TEXT] * 2
    assert [one.status for one in provider.requests].count(200) == (4 if inside == "gather" else 2)


def test_a_lasting_rate_limit_fails_the_task_in_the_end(provider, on_node):
    async def job(ctx, data):
        return await ask("chat", provider.url)

    provider.refuse(429, times=500, retry_after_ms=1)
    assert on_node(job, retry={"max_attempts": 1}).error["code"] == "RateLimitError"
    assert len(provider.requests) == 21 * 21  # Each of the 21 attempts waits out 20 short limits.


def test_a_rate_limit_that_the_program_handles_closes_the_quota(provider, cluster, on_node):
    async def job(ctx, data):
        with pytest.raises(openai.RateLimitError):
            await ask("chat", provider.url)

    record_model_calls(quota="closing")
    provider.refuse(429, retry_after_ms=60_000)
    with Client(cluster.url) as client:
        client.put_quota("closing", concurrency=2)
        assert on_node(job).succeeded and client.quota("closing")["closed_until"]


@pytest.mark.parametrize(("estimate", "warnings"), [(None, ["model_call_not_recorded"]), ({"money": 1}, [])])
@pytest.mark.parametrize("library", ["httpx", "urllib"])
def test_a_request_that_cannot_be_recorded_causes_a_warning(provider, library, estimate, warnings):
    def send():
        if library == "urllib":
            urllib.request.urlopen(f"{provider.openai_url}/responses", b'{"model": "gpt-4o", "input": "Why?"}').close()
        else:
            with httpx.Client(transport=httpx.MockTransport(lambda request: httpx.Response(200))) as client:
                client.post(f"{provider.openai_url}/images/generations", json={"model": "gpt-image-1"})

    task = TaskEnvironment(budget={"money": 100})
    task.run(lambda ctx, data: ctx.step("send", send, estimate=estimate) if estimate else send())
    assert [one["code"] for one in task.warnings] == warnings


def test_a_task_of_an_earlier_release_keeps_its_steps(provider, monkeypatch):
    async def job(ctx, data):
        texts = [await ask("interactions", provider.url), await ask("chat", provider.url)]
        monkeypatch.setattr(requests, "records_newer_apis", current)
        await ctx.sleep(60)
        await ctx.sleep(60)
        return texts

    def as_before(ctx):
        journal = ctx._state.ensure_replay().journal
        journal.history.notes["newer_apis"] = None
        return False

    current = requests.records_newer_apis
    monkeypatch.setattr(requests, "records_newer_apis", as_before)
    assert TaskEnvironment(check_replay=False).run(job) == [TEXT] * 2
    assert [one.api for one in provider.requests] == ["interactions", "chat", "interactions", "interactions"]


def test_only_a_rate_limit_that_may_count_tokens_lowers_the_limit():
    assert refusals.to_limit(429, "Rate limit reached on requests per min (RPM)", 20_000) is None
    assert refusals.to_limit(402, "This requires more credits, or fewer max_tokens.", 20_000) is Objection.RATE


def test_a_limit_that_a_rate_has_lowered_grows_after_a_cut(provider):
    provider.script = needing
    provider.refuse(429, times=3)
    assert in_memory(lambda: gpt5("3000"), 1_000_000)[0] == "whole" and limits(provider)[3] == 2_048


@pytest.mark.parametrize(("tokens", "expected"), [(3_000, "whole"), (9_000, "budget_exhausted")])
def test_a_stream_without_usage_is_charged_its_limit_or_warns(provider, tokens, expected):
    provider.script, provider.refused_fields = needing, {"stream_options"}
    result, task = in_memory(lambda: gpt5(str(tokens), stream=True), 50_000)
    assert (result, [one["code"] for one in task.warnings]) == (expected, ["cost_not_bounded"])
    assert expected == "whole" or task.cost["money"] > 49_000


def test_a_call_that_cannot_fit_beside_its_enclosing_step_fails(provider, on_node):
    async def job(ctx, data):
        return await ctx.step("outer", gpt5, estimate={"money": 90_000})

    assert "enclosing step" in on_node(job, max_cost=100_000).error["message"] and not provider.requests


def test_a_step_in_finally_does_not_keep_a_task_from_waiting_out_a_rate_limit(provider, on_node):
    async def job(ctx, data):
        try:
            return await ask("chat", provider.url)
        finally:
            await ctx.step("clean up", int)

    provider.refuse(429, times=2)
    assert on_node(job, retry={"max_attempts": 1}).result == TEXT
