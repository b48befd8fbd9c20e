"""Tests what is particular to `chat_turn` in the Agents SDK, LangChain and loops. typescript/test/turns has the shared rules."""

import asyncio
import contextlib
import functools
import json

import agents
import pytest
from agents.extensions.handoff_filters import remove_all_tools
from anthropic import AsyncAnthropic
from langchain.agents import create_agent
from langchain.agents.middleware import (
    ModelFallbackMiddleware,
    ModelRetryMiddleware,
    PIIMiddleware,
    SummarizationMiddleware,
    ToolRetryMiddleware,
    wrap_model_call,
    wrap_tool_call,
)
from langchain.agents.structured_output import ToolStrategy
from langchain_core.language_models import GenericFakeChatModel
from langchain_core.messages import AIMessageChunk
from langchain_core.outputs import ChatGenerationChunk
from langchain_openai import ChatOpenAI
from langgraph.types import interrupt
from openai import AsyncOpenAI
from pydantic import BaseModel

from taskquorum import TaskFailed, current
from taskquorum.integrations import anthropic, langchain, openai, openai_agents
from taskquorum.integrations.chat.files import Files, url_of_content
from taskquorum.testing import MemorySession, TaskEnvironment
from tests.integrations.wire_formats import Reply
from tests.support.waiting import eventually

pytestmark = pytest.mark.usefixtures("durable_runs")


class Rating(BaseModel):
    stars: int


class Chat:
    """A conversation whose model gives the scripted replies, and then "Done."."""

    def __init__(self, provider):
        self.provider = provider
        self.session = MemorySession()
        self.answers = None

    def use(self, adapter, agent, **options):
        async def turn(ctx, data):
            return await adapter.chat_turn(ctx, data, agent, **options)

        self.turn = turn

    def say(self, prompt, *replies, **options):
        waiting = list(replies)

        def script(request):
            reply = waiting.pop(0) if waiting else Reply("Done.")
            return reply(request) if callable(reply) else reply

        self.provider.script = script
        part = {"type": "text", "text": prompt} if isinstance(prompt, str) else prompt
        self.environment = TaskEnvironment(session=self.session, strict_replay=True, answers=self.answers)
        reply = self.environment.run(self.turn, {"message": {"id": "1", "role": "user", "parts": [part]}}, **options)
        self.ended = reply.get("metadata", {}).get("ended")
        parts = [part for part in reply["parts"] if part["type"] != "step-start"]
        return [part.get("text") or part.get("data") or part.get("output") or part["state"] for part in parts]

    @property
    def sent(self):
        return json.dumps(self.provider.requests[-1].body, ensure_ascii=False)


@pytest.fixture
def chat(provider):
    return Chat(provider)


def calling(tool):
    return Reply("", [(tool, {})])


def look() -> str:
    """Looks."""
    return "seen"


def breaks() -> str:
    """Fails."""
    raise ValueError("private")


def use_loop(chat, api, wrap=True):
    adapter = anthropic if api == "anthropic" else openai

    async def reply(turn):
        client = AsyncAnthropic() if api == "anthropic" else AsyncOpenAI()
        client = adapter.durable(client) if wrap else client
        requests = {
            "anthropic": lambda: client.messages.create(model="gpt-4o", messages=turn.messages, max_tokens=99, stream=True),
            "responses": lambda: client.responses.create(model="gpt-4o", input=turn.messages, stream=True),
            "chat": lambda: client.chat.completions.create(model="gpt-4o", messages=turn.messages),
        }
        async with client:
            while await turn.respond(requests[api]()):
                calls = [call for call in turn.calls if call.tool != "forgotten"]
                await asyncio.gather(*(turn.run(call, globals()[call.tool], **call.input) for call in calls))

    chat.use(adapter, reply, outputs=["look", "breaks"], **({"api": api} if adapter is openai else {}))


@pytest.mark.parametrize("api", ["chat", "responses", "anthropic"])
def test_a_loop_gives_results_and_errors_to_the_model(chat, api):
    use_loop(chat, api)
    assert chat.say("Look", Reply("", [("breaks", {}), ("look", {})])) == ["output-error", "seen", "Done."]
    chat.say("Again")
    assert [chat.sent.count(text) for text in ("Look", "seen", "private", "Done.", "Again")] == [1] * 5


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_text_file_reaches_the_model_however_it_was_saved(chat, encoding):
    use_loop(chat, "chat")
    chat.say({"type": "file", "mediaType": "text/csv", "url": url_of_content("Größe;5 €".encode(encoding), "text/csv")})
    assert r"text/csv:\nGröße;5 €" in chat.sent


@pytest.mark.parametrize(
    ("text", "encoding", "charset"),
    [
        ("Иван", "cp1251", "windows-1251"),
        ("Größe", "latin-1", "latin-1"),
        ("Größe", "utf-8-sig", "utf-8-sig"),
        ("Größe", "utf-8", "us-ascii"),
        ("東京", "cp932", "cp932"),
    ],
)
def test_a_declared_charset_is_used(chat, text, encoding, charset):
    use_loop(chat, "chat")
    url = url_of_content(text.encode(encoding), "text/csv")
    chat.say({"type": "file", "mediaType": f"text/csv; charset={charset}", "url": url})
    assert rf"text/csv:\n{text}" in chat.sent


@pytest.mark.parametrize("encoding", ["cp1252", "utf-32"])
def test_a_stored_file_that_is_not_utf8_does_not_end_the_chat(chat, encoding):
    use_loop(chat, "chat")
    part = {"type": "file", "mediaType": "text/csv", "url": url_of_content("Müller".encode(encoding), "text/csv")}
    chat.session.items.append({"chat": 1, "messages": [{"id": "0", "role": "user", "parts": [part]}]})
    assert chat.say("Next") == chat.say(part) == ["Done."]
    assert chat.sent.count("save the file as UTF-8") == 2


def test_a_file_that_an_earlier_submit_chat_has_stored_is_read_as_before(chat):
    use_loop(chat, "chat")
    turn = chat.turn

    async def turn_with_stored_file(ctx, data):
        part = await Files(ctx).store({"type": "file", "mediaType": "text/csv", "data": "Müller;5 €".encode("cp1252")})
        return await turn(ctx, {"message": data["message"] | {"parts": [part]}})

    chat.turn = turn_with_stored_file
    assert chat.say("Replaced") == ["Done."]
    assert r"text/csv:\nMüller;5 €" in chat.sent


@pytest.mark.parametrize(("wrap", "advice"), [(True, "turn.reject"), (False, "durable()")])
def test_a_mistake_in_a_loop_is_named(chat, wrap, advice):
    use_loop(chat, "chat", wrap)
    chat.say("Look", calling("forgotten"))
    assert advice in str(chat.environment.warnings)


def use_agents(chat, **fields):
    chat.use(openai_agents, agents.Agent("front", model="gpt-4o", **fields), outputs=["look", "breaks"])


def test_a_handoff_continues_the_reply(chat):
    use_agents(chat, handoffs=[agents.Agent("billing", model="gpt-4o", tools=[agents.function_tool(breaks)])])
    assert chat.say("Hi", calling("transfer_to_billing"), calling("breaks")) == ["output-available", "output-error", "Done."]


def test_guardrails_keep_outputs_and_text_from_the_reply(chat):
    hides = agents.tool_output_guardrail(lambda _: agents.ToolGuardrailFunctionOutput.reject_content("hidden"))
    trips = agents.output_guardrail(lambda *_: agents.GuardrailFunctionOutput(None, tripwire_triggered=True))
    use_agents(chat, tools=[agents.function_tool(look, tool_output_guardrails=[hides])], output_guardrails=[trips])
    assert (chat.say("Hi", calling("look")), chat.ended) == (["hidden"], "failed")


def use_langchain(chat, *middleware, **options):
    chat.use(langchain, create_agent("openai:gpt-4o", middleware=[*middleware, langchain.DurableMiddleware()], **options))


@pytest.mark.parametrize(
    "use", [functools.partial(use_agents, output_type=Rating), functools.partial(use_langchain, response_format=Rating)]
)
def test_structured_output_is_a_value(chat, use):
    use(chat)
    assert chat.say("Rate", Reply('{"stars": 5}')) == [{"stars": 5}]


def test_turns_after_a_summary_are_stored(chat):
    summariser = langchain.durable_model(ChatOpenAI(model="gpt-4o"))
    use_langchain(chat, SummarizationMiddleware(summariser, trigger=("messages", 7), keep=("messages", 1)))
    for number in (1, 2, 3):
        chat.say(f"fact{number}")
    assert chat.say("fact4", Reply("SUMMARY")) == ["Done."]
    for number in (5, 6):
        chat.say(f"fact{number}")
    assert [chat.sent.count(text) for text in ("fact3", "SUMMARY", "fact4", "fact5", "fact6")] == [0, 1, 1, 1, 1]
    assert len(chat.provider.requests) == 7


@pytest.mark.parametrize(("strategy", "shown"), [("redact", ["Ask [REDACTED_EMAIL]"]), ("block", [])])
def test_the_reply_is_what_middleware_has_left(chat, strategy, shown):
    use_langchain(chat, PIIMiddleware("email", strategy=strategy, apply_to_output=True))
    assert chat.say("Hi", Reply("Ask ann@example.com")) == shown
    assert "ann@" not in str(chat.session.items)


def test_langchain_refuses_what_it_cannot_replay(chat):
    def asks() -> str:
        """Interrupts."""
        return interrupt("Sure?")

    chat.use(langchain, create_agent("openai:gpt-4o"))
    chat.say("Hi")
    assert "DurableMiddleware" in str(chat.environment.warnings) and not chat.provider.requests
    use_langchain(chat, tools=[asks])
    assert chat.say("Hi", calling("asks")) == ["output-error"]
    assert "ctx.ask" in str(chat.environment.warnings)
    chat.use(langchain, langchain.durable(create_agent("openai:gpt-4o")))
    with pytest.raises(TaskFailed, match="without durable"):
        chat.say("Hi")


def test_a_call_that_was_cut_off_does_not_run(chat):
    use_langchain(chat, tools=[look])
    assert (chat.say("Hi", Reply("", [("look", {})], is_cut=True)), chat.ended) == ([], "failed")


def test_an_error_that_middleware_has_swallowed_is_not_the_reply(chat):
    use_langchain(chat, ModelRetryMiddleware(max_retries=0, retry_on=(Exception,)))
    chat.provider.refuse(400)
    assert (chat.say("Hi"), chat.ended) == ([], "refused")


def test_a_blocked_result_does_not_block_later_turns(chat):
    use_langchain(chat, PIIMiddleware("secret", detector="seen", strategy="block", apply_to_tool_results=True), tools=[look])
    assert (chat.say("Hi", calling("look")), chat.ended) == (["output-available"], "failed")
    assert chat.say("Again") == ["Done."]


def redacting():
    return PIIMiddleware("secret", detector="seen", apply_to_tool_results=True)


@pytest.mark.parametrize(("other", "options"), [("breaks", {}), ("naps", {"cancel_after": "sleep"})])
@pytest.mark.parametrize("is_redacted", [False, True])
def test_a_finished_result_is_remembered_unless_middleware_has_yet_to_see_it(chat, other, options, is_redacted):
    async def has_looked():
        return "look" in [step["name"] for step in chat.environment.steps]

    async def naps() -> str:
        """Waits. The sleep causes the stop, which would interrupt `look` if that were still running."""
        await eventually(has_looked, True)
        await current().sleep(60)
        return "rested"

    use_langchain(chat, *([redacting()] if is_redacted else []), tools=[look, breaks, naps])
    assert chat.say("Hi", Reply("", [("look", {}), (other, {})]), **options) == ["output-available", "output-error"]
    for prompt in ("Again", "Once more"):
        chat.say(prompt)
        assert ("seen" in chat.sent, "withheld" in chat.sent) == (not is_redacted, is_redacted)


def test_a_tool_that_starts_after_a_parallel_one_has_failed_is_not_interrupted(chat):
    @wrap_tool_call
    async def delay(request, handler):
        if request.tool_call["name"] == "look":
            await asyncio.sleep(0.05)
        return await handler(request)

    use_langchain(chat, delay, tools=[look, breaks])
    assert chat.say("Hi", Reply("", [("look", {}), ("breaks", {})])) == ["output-available", "output-error"]


def test_a_result_that_a_guard_of_requests_has_blocked_does_not_block_later_turns(chat):
    @wrap_model_call
    async def guard(request, handler):
        if "seen" in str(request.messages):
            raise ValueError("blocked")
        return await handler(request)

    use_langchain(chat, guard, tools=[look])
    assert (chat.say("Hi", calling("look")), chat.ended) == (["output-available"], "failed")
    assert chat.say("Again") == ["Done."]


def test_the_agent_that_has_taken_over_continues_after_a_refused_history(chat):
    use_agents(chat, handoffs=[agents.Agent("billing", instructions="You bill.", model="gpt-4o")])
    chat.say("Hi")

    def hand_over(_):
        chat.provider.refuse("prompt is too long")
        chat.provider.script = lambda _: Reply("Billed.")
        return calling("transfer_to_billing")

    assert chat.say("My bill", hand_over) == ["output-available", "Billed."]
    assert "You bill." in chat.sent


def test_a_loop_that_has_asked_a_person_is_not_run_again(chat):
    async def reply(turn):
        await current().ask("May we?", name="consent")
        async with openai.durable(AsyncOpenAI()) as client:
            await turn.respond(client.chat.completions.create(model="gpt-4o", messages=turn.messages))

    chat.use(openai, reply)
    chat.answers = {"consent": True}
    chat.say("Hi")
    chat.provider.refuse("prompt is too long")
    assert (chat.say("Again"), chat.ended, len(chat.provider.requests)) == ([], "refused", 2)


def test_a_reduced_history_does_not_bring_redacted_text_back(chat):
    use_langchain(chat, PIIMiddleware("email"), redacting(), tools=[look])
    chat.say("I am ann@example.com", calling("look"))
    chat.provider.refuse("Unexpected role 'user' after role 'tool'")
    assert chat.say("Again") == ["Done."]
    assert "history_reduced" in str(chat.environment.warnings) and chat.sent.count("REDACTED") == 2
    assert "ann@" not in chat.sent and "seen" not in chat.sent


@pytest.mark.parametrize("kind", ["middleware", "with_fallbacks"])
def test_a_fallback_takes_over_from_an_overloaded_model_and_the_last_one_waits(chat, kind):
    first, spare = ChatOpenAI(model="gpt-4o"), ChatOpenAI(model="gpt-4o-mini")
    if kind == "middleware":
        agent = create_agent(first, middleware=[ModelFallbackMiddleware(spare), langchain.DurableMiddleware()])
    else:
        agent = create_agent(first.with_fallbacks([spare]), middleware=[langchain.DurableMiddleware()])
    chat.use(langchain, agent)
    chat.provider.refuse(503, retry_after_ms=60_000)
    chat.provider.refuse(503, times=3)
    assert chat.say("Hi") == ["Done."]
    assert [request.body["model"] for request in chat.provider.requests] == ["gpt-4o", *["gpt-4o-mini"] * 4]


async def test_a_stream_ends_although_its_client_has_dropped_the_cancellation():
    produced = []
    is_waiting = asyncio.Event()

    class Deaf(GenericFakeChatModel):
        async def _astream(self, *_, **__):
            is_waiting.set()
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.Event().wait()
            for number in range(100):
                produced.append(number)
                yield ChatGenerationChunk(message=AIMessageChunk("word "))

    async def stops(ctx, _):
        call = asyncio.ensure_future(langchain.durable_model(Deaf(messages=iter([]))).ainvoke("Hi", stream=True))
        await is_waiting.wait()
        call.cancel()
        await asyncio.wait([call])

    await TaskEnvironment().run_async(stops, None)
    assert produced == [0]


def test_a_turn_that_is_stopped_after_reading_a_task_session_keeps_its_message(chat):
    async def turn(ctx, text):
        try:
            return (await agents.Runner.run(agents.Agent("front"), text, session=openai_agents.TaskSession(last=40))).final_output
        except asyncio.CancelledError:
            return "Stopped."

    assert TaskEnvironment(session=chat.session).run(turn, "No nuts.", cancel_after="ctx.session.items") == "Stopped."
    TaskEnvironment(session=chat.session).run(turn, "Suggest a cake.")
    assert chat.sent.count("No nuts.") == 1


def test_a_call_never_gets_the_id_of_an_earlier_turn(chat):
    use_langchain(chat, response_format=ToolStrategy(Rating))
    rating = Reply("", [("Rating", {"stars": 5})])
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("tests.integrations.fake_provider.Request.turn", 0)
        for _ in range(3):
            chat.say("Rate", rating)
    messages = json.loads(chat.sent)["messages"]
    first, second = (call["id"] for message in messages for call in message.get("tool_calls", ()))
    assert second.startswith(f"{first}-")
    assert [message["tool_call_id"] for message in messages if message["role"] == "tool"] == [first, second]


def test_a_handoffs_filter_does_not_erase_a_call(chat):
    handoff = agents.handoff(agents.Agent("billing", model="gpt-4o"), input_filter=remove_all_tools)
    use_agents(chat, tools=[agents.function_tool(look)], handoffs=[handoff])
    assert chat.say("Hi", Reply("", [("look", {}), ("transfer_to_billing", {})])) == ["seen", "output-available", "Done."]
    assert "seen" not in chat.sent
    chat.say("Again")
    assert "seen" in chat.sent


@pytest.mark.parametrize("tool", ["breaks", "hangs"])
def test_a_tools_error_is_never_the_final_output(chat, tool):
    async def hangs() -> str:
        await asyncio.Event().wait()

    tools = [agents.function_tool(breaks), agents.function_tool(hangs, timeout=0.05)]
    use_agents(chat, tools=tools, tool_use_behavior="stop_on_first_tool")
    assert chat.say("Hi", calling(tool)) == ["output-error"]


def test_a_cut_reply_does_not_bypass_its_guardrail(chat):
    use_agents(chat, output_guardrails=[agents.output_guardrail(lambda *_: agents.GuardrailFunctionOutput(None, True))])
    assert chat.say("Hi", Reply("Rude", is_cut=True)) == []


def test_middleware_retries_a_tool_only_until_its_effect_has_happened(chat):
    done = []

    async def refund() -> str:
        """Fails before its payment, and then after it."""
        done.append("try")
        if len(done) > 1:
            await current().effect("pay", done.append, "payment", match=None)
        raise ConnectionError

    use_langchain(chat, ToolRetryMiddleware(max_retries=4, initial_delay=0), tools=[refund])
    assert chat.say("Refund", calling("refund")) == ["output-error", "Done."]
    assert done == ["try", "try", "payment"] and "Do not repeat" in chat.sent


def test_an_empty_response_is_not_remembered(chat):
    use_langchain(chat)
    chat.say("Hi", Reply(""))
    chat.say("Hello?")
    assert "assistant" not in chat.sent
