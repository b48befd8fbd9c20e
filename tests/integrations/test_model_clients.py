"""The wrapped `openai` and `anthropic` clients, with the real libraries and the fake provider."""

import asyncio
import contextlib
import itertools
import json
import math
import runpy
import ssl
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from pathlib import Path
from typing import Any

import anthropic
import httpx2
import openai
import pydantic
import pytest
from genai_prices import Usage as ListedUsage
from genai_prices import calc_price
from genai_prices.data_snapshot import get_snapshot

from taskquorum import Agent, Task, TaskFailed, TaskState
from taskquorum.integrations import anthropic as for_anthropic
from taskquorum.integrations.models import ModelCalls, ModelRequest, ModelResult, Price, Usage
from taskquorum.integrations.models.prices import cost_of
from taskquorum.integrations.openai import durable
from taskquorum.testing import LocalCluster, TaskEnvironment, TaskHistory, replay
from tests.integrations.fake_provider import ANTHROPIC_MODEL, API_KEY, OPENAI_MODEL, TEXT, FakeProvider, Reply
from tests.integrations.programs import anthropic as anthropic_loop
from tests.integrations.programs import openai as openai_loop

pytestmark = pytest.mark.cluster

QUESTION: Any = [{"role": "user", "content": "Why do bees dance?"}]
CHAT: Any = {"model": OPENAI_MODEL, "messages": QUESTION}
INPUT: Any = {"model": OPENAI_MODEL, "input": QUESTION}
MESSAGE: Any = {"model": ANTHROPIC_MODEL, "messages": QUESTION, "max_tokens": 100}
NO_CERTIFICATES = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
"""Loading the default certificates for each client would take most of the time of these tests."""


class City(pydantic.BaseModel):
    name: str


def new_client(library: Any, *, is_async: bool = True, **options: Any) -> Any:
    http = (httpx2.AsyncClient if is_async else httpx2.Client)(verify=NO_CERTIFICATES)
    if library is openai:
        return durable((openai.AsyncOpenAI if is_async else openai.OpenAI)(http_client=http), **options)
    return for_anthropic.durable((anthropic.AsyncAnthropic if is_async else anthropic.Anthropic)(http_client=http), **options)


def ask(client: Any, **more: Any) -> Any:
    if hasattr(client, "chat"):
        return client.chat.completions.create(**CHAT | more)
    return client.messages.create(**MESSAGE | more)


def text_of(event: Any) -> str:
    if getattr(event, "choices", None):
        return event.choices[0].delta.content or ""
    delta = getattr(event, "delta", None)
    return delta if isinstance(delta, str) else getattr(delta, "text", "")


async def consume(returned: Any, final: str | None) -> Any:
    """Returns the response of a call, the text of a stream, or the final response of a stream helper."""
    if final:
        async with returned as stream:
            return await getattr(stream, final)()
    value = await returned
    return "".join([text_of(event) async for event in value]) if hasattr(value, "__aiter__") else value


def consume_sync(returned: Any, final: str | None) -> Any:
    if final:
        with returned as stream:
            return getattr(stream, final)()
    return "".join(map(text_of, returned)) if hasattr(returned, "__next__") else returned


WAYS: dict[str, tuple[Any, Callable[[Any], Any], str | None]] = {
    "chat": (openai, ask, None),
    "chat stream": (openai, lambda client: ask(client, stream=True), None),
    "chat helper": (openai, lambda client: client.chat.completions.stream(**CHAT, response_format=City), "get_final_completion"),
    "chat parse": (openai, lambda client: client.chat.completions.parse(**CHAT, response_format=City), None),
    "chat copy": (openai, lambda client: ask(client.with_options(timeout=30)), None),
    "chat body": (openai, lambda client: client.chat.completions.with_streaming_response.create(**CHAT), "parse"),
    "responses": (openai, lambda client: client.responses.create(**INPUT), None),
    "responses stream": (openai, lambda client: client.responses.create(**INPUT, stream=True), None),
    "responses helper": (openai, lambda client: client.responses.stream(**INPUT), "get_final_response"),
    "responses parse": (openai, lambda client: client.responses.parse(**INPUT, text_format=City), None),
    "embeddings": (openai, lambda client: client.embeddings.create(model="text-embedding-3-small", input="bees"), None),
    "messages": (anthropic, ask, None),
    "messages stream": (anthropic, lambda client: ask(client, stream=True), None),
    "messages helper": (anthropic, lambda client: client.messages.stream(**MESSAGE), "get_final_message"),
    "messages parse": (anthropic, lambda client: client.messages.parse(**MESSAGE, output_format=City), None),
    "messages beta": (anthropic, lambda client: client.beta.messages.create(**MESSAGE), None),
}


def described(value: Any) -> Any:
    if isinstance(value, str):
        return value
    return type(value), value.model_dump(exclude={"id", "usage"}, warnings=False), getattr(value, "_request_id", None)


@pytest.mark.parametrize("is_async", [True, False], ids=["async", "plain"])
@pytest.mark.parametrize("way", WAYS)
def test_a_call_returns_the_same_outside_a_task_inside_it_and_in_a_replay(
    provider: FakeProvider, way: str, is_async: bool
) -> None:
    (library, call, final), seen = WAYS[way], []

    async def call_async() -> None:
        async with new_client(library) as client:
            seen.append(described(await consume(call(client), final)))

    def call_plain() -> None:
        with new_client(library, is_async=False) as client:
            seen.append(described(consume_sync(call(client), final)))

    async def async_task(ctx: Any, _: None) -> None:
        await call_async()
        await ctx.sleep(60)

    def plain_task(ctx: Any, _: None) -> None:
        call_plain()
        ctx.sleep(60)

    asyncio.run(call_async()) if is_async else call_plain()
    task = TaskEnvironment(strict_replay=True)
    task.run(async_task if is_async else plain_task)

    recorded = TaskHistory({"id": "t", "task_type": "test", "status": "completed"}, {"items": task.journal, "cluster_us": 0})
    replay(recorded, async_task if is_async else plain_task).check()

    assert len(seen) >= 4 and all(one == seen[0] for one in seen)
    assert task.steps[0]["notes"]["input_tokens"] > 0
    _, inside = provider.requests
    assert task.cost == {"tokens": inside.tokens, "money": inside.money}


@pytest.mark.parametrize("loop", [openai_loop, anthropic_loop], ids=["openai", "anthropic"])
def test_a_tool_loop_with_an_approval_pays_once_for_each_turn(site: Site, provider: FakeProvider, loop: Any) -> None:
    site.client.put_quota(loop.QUOTA, concurrency=2)
    task = site.run(loop.run, "Plan a trip. [turns=6]")
    site.client.give_input(task.id, True)
    task = site.client.wait(task.id, timeout_s=60)

    assert task.result == TEXT and [one.turn for one in provider.requests] == list(range(6))
    assert task["steps"]["cost"] == provider.charged
    steps = site.client.steps(task.id)
    assert {"model", "usage", "duration_ms", "response"} <= steps[-1]["result"].keys()
    assert API_KEY not in json.dumps(steps)


class Site:
    """Runs task functions on the real node, under a money budget."""

    def __init__(self, cluster: LocalCluster, cleanup: contextlib.ExitStack) -> None:
        self.cluster, self.client, self.name, self._cleanup = cluster, cluster.client, uuid.uuid4().hex, cleanup
        self.client.put_quota(self.name, requests_per_minute=6_000)
        self.client.put_budget(self.name, {"money": 1_000_000})

    def run(self, function: Any, data: Any = None, **others: Any) -> TaskState:
        """Returns the task when it has finished or has asked a question."""
        agent = Agent(strict_replay=True)
        for name, one in {self.name: function, **others}.items():
            agent.add(name, one)
        self.cluster.start_agent(agent)
        self._cleanup.callback(self.cluster.stop_agent, agent)
        task = self.client.submit(Task(self.name, data, budget=self.name, cost_estimate={"money": 1}))
        return self.client.wait(task.id, until="input_required", timeout_s=60)

    @property
    def spent(self) -> int:
        return self.client.budget(self.name)["units"]["money"]["spent"]


@pytest.fixture
def site(cluster: LocalCluster) -> Iterator[Site]:
    with contextlib.ExitStack() as cleanup:
        yield Site(cluster, cleanup)


@pytest.mark.parametrize("has_quota", [True, False])
@pytest.mark.parametrize(("library", "stream"), [(openai, True), (anthropic, False)])
def test_rate_limits_overload_and_server_errors_are_waited_out_for_free(
    site: Site, provider: FakeProvider, library: Any, stream: bool, has_quota: bool
) -> None:
    provider.refuse(429, 3)
    provider.refuse(529, 3)
    provider.refuse(500)

    async def answer(ctx: Any, _: None) -> None:
        async with new_client(library, quota=site.name if has_quota else None) as client:
            await consume(ask(client, stream=stream), None)

    assert site.run(answer).succeeded
    assert len(provider.requests) == 8 and site.spent == provider.charged["money"]


@pytest.mark.parametrize("refusal", [400, 401, "no_credit"])
@pytest.mark.parametrize(("library", "stream"), [(openai, False), (anthropic, True)])
def test_a_refused_call_fails_at_once_for_free_and_can_be_retried(
    site: Site, provider: FakeProvider, library: Any, stream: bool, refusal: int | str
) -> None:
    provider.refuse(refusal)

    async def answer(ctx: Any, _: None) -> None:
        async with new_client(library, quota=site.name) as client:
            await consume(ask(client, stream=stream), None)

    task = site.run(answer)
    assert task.status == "failed" and ("too low" if refusal == "no_credit" else "is invalid") in task.error["message"]
    assert len(provider.requests) == 1 and site.spent == 0
    site.client.retry(task.id)
    assert site.client.wait(task.id, timeout_s=60).succeeded


def test_a_plain_step_recognises_refusals_too(site: Site, provider: FakeProvider) -> None:
    provider.refuse(529)
    provider.refuse("no_credit")

    async def answer(ctx: Any, _: None) -> None:
        async with openai.AsyncOpenAI(max_retries=0) as client:
            await ctx.step("ask", lambda: ask(client), quota=site.name, estimate={"money": "0.10 USD"}, retry=3)

    assert "credit balance is too low" in site.run(answer).error["message"]
    assert len(provider.requests) == 2 and site.spent == 0


def test_returns_accepts_a_response_that_only_the_client_would_accept() -> None:
    kind = openai.types.chat.ChatCompletion
    response = kind.construct(id="1", service_tier="on_demand", choices=[{"message": {"content": "hi"}, "finish_reason": "eos"}])

    async def answer(ctx: Any, _: None) -> list[str]:
        (reply,) = await ctx.step("ask", lambda: [response], returns=list[kind])
        return [reply.service_tier, reply.choices[0].message.content]

    assert TaskEnvironment().run(answer) == ["on_demand", "hi"]


def test_a_key_that_the_server_echoes_is_not_recorded(site: Site) -> None:
    echo = httpx2.MockTransport(lambda request: httpx2.Response(401, json={"error": {"message": f"Bad key {API_KEY}"}}))
    client = openai.AsyncOpenAI(base_url="http://127.0.0.1/v1", api_key=API_KEY, http_client=httpx2.AsyncClient(transport=echo))

    async def answer(ctx: Any, _: None) -> None:
        await ask(durable(client))

    task = site.run(answer)
    assert "Bad key ***" in task.error["message"]
    assert API_KEY not in f"{task.error} {site.client.steps(task.id)} {site.client.logs(task.id)}"


def test_an_unknown_model_needs_a_price_only_under_a_money_budget(provider: FakeProvider) -> None:
    async def answer(ctx: Any, has_price: bool) -> None:
        async with new_client(openai, prices={"home-made": Price(input=2, output=2)} if has_price else None) as client:
            await ask(client, model="home-made")

    with pytest.raises(TaskFailed, match=r"unknown_model_price.*'home-made'.*prices="):
        TaskEnvironment(budget={"money": 1_000_000}).run(answer, False)
    assert not provider.requests
    (priced := TaskEnvironment(budget={"money": 1_000_000})).run(answer, True)
    (unpriced := TaskEnvironment(budget={"tokens": 10_000})).run(answer, False)
    tokens = provider.requests[0].tokens
    assert (priced.cost, unpriced.cost) == ({"tokens": tokens, "money": 2 * tokens}, {"tokens": tokens})


def test_every_listed_model_costs_what_genai_prices_calculates() -> None:
    compared = 0
    for listed in get_snapshot().providers:
        for model, counts in itertools.product(listed.models, [(13, 7, 0, 0), (400_123, 999, 300_001, 17)]):
            usage = dict(zip(("input_tokens", "output_tokens", "cache_read_tokens", "cache_write_tokens"), counts, strict=True))
            with contextlib.suppress(LookupError):
                # A price can change with the time of day, so it is calculated both before and after.
                before = calc_price(ListedUsage(**usage), model.id, provider_id=listed.id)
                cost = cost_of(Usage(**usage), ModelRequest(model.id, None, listed.id), None, {}, "USD")
                after = calc_price(ListedUsage(**usage), model.id, provider_id=listed.id)
                assert cost in [math.ceil(one.total_price * 1_000_000) for one in (before, after)], (listed.id, model.id)
                compared += 1
    assert compared > 500


def test_own_prices_distinguish_cached_tokens() -> None:
    assert Price(input=3, output=15, cache_read=0.3, cache_write=3.75).cost(Usage(1_000, 10, 500, 100)) == 1_200 + 150 + 150 + 375


def test_identical_parallel_calls_keep_their_own_responses(provider: FakeProvider) -> None:
    seen = []

    async def in_tasks(ctx: Any, _: None) -> None:
        async with new_client(openai) as client:
            replies = [*await asyncio.gather(*(ask(client) for _ in range(3))), await asyncio.create_task(ask(client))]
        seen.append([reply.id for reply in replies])
        await ctx.sleep(60)

    def in_threads(ctx: Any, _: None) -> None:
        def sample(number: int) -> Any:
            with ctx.scope(number):
                return ask(client)

        with new_client(openai, is_async=False) as client, ThreadPoolExecutor(3) as pool:
            replies = [pool.submit(copy_context().run, sample, number) for number in range(3)]
            seen.append([reply.result().id for reply in replies])
        ctx.sleep(60)

    for function, calls in ((in_tasks, 4), (in_threads, 3)):
        seen.clear()
        TaskEnvironment(strict_replay=True).run(function)
        assert seen[0] == seen[-1] and len(seen) > 1 and len(set(seen[0])) == calls
    assert len(provider.requests) == 7


@pytest.mark.parametrize(("is_strict", "options"), [(False, {}), (True, {"match": None})])
def test_a_clock_in_the_prompt_does_not_restart_the_run(provider: FakeProvider, is_strict: bool, options: Any) -> None:
    def answer(ctx: Any, _: None) -> None:
        with new_client(openai, is_async=False, **options) as client:
            for stream in (True, False, True):
                consume_sync(ask(client, stream=stream, messages=[{"role": "user", "content": str(time.time_ns())}]), None)
                ctx.sleep(60)

    TaskEnvironment(strict_replay=is_strict).run(answer)
    assert len(provider.requests) == 3


@pytest.mark.parametrize("library", [openai, anthropic])
def test_watchers_get_the_text_once_and_a_stream_can_be_left_early(provider: FakeProvider, library: Any) -> None:
    async def answer(ctx: Any, _: None) -> None:
        async with new_client(library) as client:
            await consume(ask(client, stream=True), None)
            async with await ask(client.with_options(timeout=30), stream=True, extra_body={"second": True}) as stream:
                await anext(stream)
        await ctx.sleep(60)

    provider.script = lambda request: Reply(tool_calls=[("search", {"for": "bees"})]) if "second" in request.body else Reply(TEXT)
    (task := TaskEnvironment(strict_replay=True)).run(answer)
    assert "".join(task.output) == TEXT and len(provider.requests) == 2


@pytest.mark.parametrize("library", [openai, anthropic])
def test_closing_a_stream_does_not_wait_for_the_provider(provider: FakeProvider, library: Any) -> None:
    async def answer(ctx: Any, _: None) -> None:
        async with new_client(library) as client, await ask(client, stream=True) as stream:
            await anext(stream)
        await ctx.sleep(60)

    provider.delay_s = 3_600  # The second half of the response never arrives.
    (task := TaskEnvironment(strict_replay=True)).run(answer)
    assert task.attempts == 2 and len(provider.requests) == 1


@pytest.mark.parametrize("way", ["error", "blocking error", "timeout"])
def test_a_reader_that_fails_does_not_leave_half_a_response_for_the_next_attempt(provider: FakeProvider, way: str) -> None:
    async def answer(ctx: Any, _: None) -> str:
        text = ""
        async with new_client(openai) as client, asyncio.timeout(None) as limit, await ask(client, stream=True) as stream:
            async for chunk in stream:
                if ctx.attempt == 1 and way == "timeout":
                    limit.reschedule(0)
                    await asyncio.Event().wait()
                if ctx.attempt == 1:
                    raise TimeoutError
                text += text_of(chunk)
        return text

    def blocking(ctx: Any, _: None) -> str:
        with new_client(openai, is_async=False) as client, ask(client, stream=True) as stream:
            if ctx.attempt == 1:
                raise TimeoutError
            return "".join(map(text_of, stream))

    task, function, provider.delay_s = TaskEnvironment(strict_replay=True), blocking if "blocking" in way else answer, 0.1
    with pytest.raises(TimeoutError):
        task.run(function)
    assert task.run(function) == TEXT and (way == "timeout" or len(provider.requests) == 1)


def test_a_stream_that_breaks_raises_in_its_reader_instead_of_repeating_text(provider: FakeProvider) -> None:
    async def answer(ctx: Any, _: None) -> str:
        async with new_client(openai) as client:
            with pytest.raises(openai.APIConnectionError):
                await consume(ask(client, stream=True), None)
            return await consume(ask(client, stream=True), None)

    provider.cut_off()
    assert TaskEnvironment(strict_replay=True).run(answer) == TEXT and len(provider.requests) == 2


def test_a_wrapped_client_inside_an_adapter_is_neither_recorded_twice_nor_retried(site: Site, provider: FakeProvider) -> None:
    provider.refuse(500)

    async def answer(ctx: Any, _: None) -> None:
        async def send(live: Any) -> ModelResult:
            async with new_client(openai) as client:
                with pytest.raises(openai.InternalServerError):
                    await ask(client)
                return ModelResult((await ask(client)).id)

        await ModelCalls().run(ModelRequest(OPENAI_MODEL, QUESTION), send)

    assert [step["result"]["response"] for step in site.client.steps(site.run(answer).id)] == [provider.requests[1].id]


def test_a_blocking_client_in_an_async_task_names_the_fix(provider: FakeProvider) -> None:
    async def answer(ctx: Any, _: None) -> None:
        with new_client(openai, is_async=False) as client, pytest.raises(RuntimeError, match="Use the async client"):
            ask(client)

    TaskEnvironment().run(answer)


@pytest.mark.parametrize("spends", ["step", "spend"])
def test_a_framework_cannot_hide_an_exhausted_budget(site: Site, spends: str) -> None:
    async def framework(ctx: Any, _: None) -> str:
        async def tool() -> str:
            try:
                await (ctx.step("pay", str, estimate={"money": "2 USD"}) if spends == "step" else ctx.spend(money="2 USD"))
            except Exception:  # noqa: BLE001 — frameworks do this.
                return "An error occurred."
            return "paid"

        with ctx.enforce_budget():
            return await ctx.step("tool", tool)

    task = site.run(framework)
    assert task.error["code"] == "budget_exhausted"
    site.client.retry(task.id, budget={"money": 5_000_000})
    assert site.client.wait(task.id, timeout_s=60).result == "paid"


def test_parallel_tools_can_await_children(site: Site) -> None:
    runs = []

    async def double(ctx: Any, number: int) -> int:
        runs.append(number)
        return 2 * number

    async def framework(ctx: Any, _: None) -> list[int]:
        async def tool(number: int) -> int:
            return await ctx.call(Task("double", number, cost_estimate={"money": 1}))

        results = await asyncio.gather(ctx.step("tool", tool, 1), ctx.step("tool", tool, 2))
        return [*results, await ctx.step("tool", tool, 1)]

    assert site.run(framework, double=double).result == [2, 4, 2] and sorted(runs) == [1, 1, 2]


def test_the_example(cluster: LocalCluster, provider: FakeProvider) -> None:
    example = runpy.run_path(str(Path(__file__).parents[2] / "examples" / "tool_loop.py"))
    outcome = asyncio.run(asyncio.wait_for(example["main"](cluster.url), 100))
    assert outcome == {"approved": ["Book a hotel in Paris?"], "reply": TEXT, "error": None} and len(provider.requests) == 2
