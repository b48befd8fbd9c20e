"""Tests the cost of a chat turn that is stopped or refused, and the replay of a stopped turn."""

import asyncio
import contextlib

import pytest
from pydantic_ai import Agent
from pydantic_ai.models.fallback import FallbackModel
from pydantic_ai.models.function import FunctionModel
from pydantic_ai.models.wrapper import WrapperModel

from taskquorum import current
from taskquorum.integrations.pydantic_ai import TaskquorumDurability, chat_turn
from taskquorum.testing import replay
from tests.integrations.fake_provider import Reply
from tests.support.replaying import HOUR, Site
from tests.support.waiting import until

MODEL = "openai-chat:gpt-4o"
CHEAPER_MODEL = "openai-chat:gpt-4o-mini"
DATA = {"message": {"id": "1", "role": "user", "parts": [{"type": "text", "text": "Hello"}]}}


@pytest.fixture
def site(cluster, provider):
    made = Site(cluster, is_strict=True)
    yield made
    made.close()


class Turn:
    def __init__(self, site, model):
        self.site = site
        self.agent = Agent(model, model_settings={"max_tokens": 1_000}, capabilities=[TaskquorumDurability(stream=True)])

    async def chat(self, ctx, data):
        return await chat_turn(ctx, data, self.agent)

    def start(self, **options):
        self.id = self.site.submit(self.chat, DATA, session=self.site.prefix, **options)

    def stop_when(self, condition):
        until(condition, "the moment for the stop")
        self.site.client.cancel(self.id)
        self.site.finish(self.id)

    def tokens(self):
        self.site.finish(self.id)
        return self.site.client.cost(self.id)["total"].get("tokens", 0)

    def check_replay(self):
        report = replay(self.site.client.history(self.id), self.chat)
        report.check()
        assert report.result["metadata"] == {"ended": "stopped"}


class Watched(WrapperModel):
    """A model that waits before each request, and notes how far the request has got."""

    delay_s = 0
    has_started = False
    has_ended = False

    @contextlib.asynccontextmanager
    async def request_stream(self, *arguments, **options):
        self.has_started = True
        await asyncio.sleep(self.delay_s)
        try:
            async with super().request_stream(*arguments, **options) as stream:
                yield stream
        finally:
            self.has_ended = True


def test_a_stop_during_the_wait_after_a_rate_limit_is_free(site, provider):
    provider.refuse(429, retry_after_ms=60_000)
    model = Watched(MODEL)
    turn = Turn(site, model)
    turn.start(max_cost="1 USD")
    turn.stop_when(lambda: model.has_ended)
    assert turn.tokens() == 0


@pytest.mark.parametrize(("wrapped", "tokens"), [(MODEL, [0]), ("test", range(50, 100))])
def test_a_stop_before_the_request_is_free_if_requests_are_observed(site, wrapped, tokens):
    model = Watched(wrapped)
    model.delay_s = HOUR
    turn = Turn(site, model)
    turn.start(**site.budget())
    turn.stop_when(lambda: model.has_started)
    assert turn.tokens() in tokens


@pytest.mark.parametrize("status", [400, 401, 503])
def test_refusals_of_all_fallback_models_are_free_and_not_repeated(site, provider, status):
    provider.refuse(status, times=9)
    turn = Turn(site, FallbackModel(CHEAPER_MODEL, MODEL))
    turn.start(max_cost="1 USD")
    assert turn.tokens() == 0
    assert [request.body["model"] for request in provider.requests] == ["gpt-4o-mini", "gpt-4o"]


def test_outside_a_chat_turn_an_unused_fallback_reserves_nothing(site, provider):
    budget = site.prefix + "money"
    site.client.put_budget(budget, {"money": 1_000_000})
    reserved = []

    def script(request):
        reserved.append(site.client.budget(budget)["units"]["money"]["reserved"])
        return Reply("Hello.")

    async def ask(ctx, has_fallback):
        model = FallbackModel(CHEAPER_MODEL, MODEL) if has_fallback else CHEAPER_MODEL
        await Agent(model, model_settings={"max_tokens": 1_000}, capabilities=[TaskquorumDurability()]).run("Hello")

    provider.script = script
    for has_fallback in (False, True):
        assert site.run(ask, has_fallback, budget=budget, cost_estimate={"money": 1}).succeeded
    assert reserved[0] > 1
    assert reserved[1] == reserved[0]


def test_the_budget_need_not_cover_an_unused_fallback(site):
    turn = Turn(site, FallbackModel(CHEAPER_MODEL, MODEL))
    turn.start(max_cost="0.002 USD")
    assert "metadata" not in site.finish(turn.id).result


@pytest.mark.parametrize("words", [1, 60_000])
def test_a_turn_that_was_stopped_in_a_stream_replays(site, words):
    streamed = []

    async def stream(messages, info):
        yield "Bees " * words
        streamed.append(True)
        await asyncio.sleep(HOUR)

    turn = Turn(site, FunctionModel(stream_function=stream))
    turn.start()
    turn.stop_when(lambda: streamed)
    turn.check_replay()


@pytest.mark.parametrize("requires_approval", [False, True])
@pytest.mark.slow
def test_a_turn_that_was_stopped_at_a_tool_replays(site, requires_approval):
    turn = Turn(site, MODEL)
    mails = []

    @turn.agent.tool_plain(requires_approval=requires_approval)
    async def mail() -> None:
        mails.append(await current().effect("mail", lambda: "sent"))
        await current().step("wait", asyncio.sleep, HOUR)

    turn.start()
    turn.stop_when(lambda: mails or site.client.get(turn.id).status == "input_required")
    turn.check_replay()
