"""Tests that the frameworks keep their history in a turn's session, against the fake provider."""

import asyncio
import contextlib
import json
from dataclasses import replace

import agents
import openai
import pydantic_ai
import pytest
from langchain.agents import create_agent
from langchain_core.messages import messages_from_dict, messages_to_dict
from langgraph.graph import START, MessagesState, StateGraph
from pydantic_ai.capabilities import Hooks, ProcessHistory
from pydantic_ai.messages import ModelMessagesTypeAdapter, ModelRequest, UserPromptPart

import taskquorum
from taskquorum import TaskFailed
from taskquorum.integrations.chat.memory import MAY_HAVE_HAPPENED
from taskquorum.integrations.langchain import DurableMiddleware, durable
from taskquorum.integrations.openai_agents import TaskSession
from taskquorum.integrations.pydantic_ai import SessionHistory, TaskquorumDurability
from taskquorum.integrations.pydantic_ai.session_history import is_prompt
from taskquorum.testing import MemorySession, TaskEnvironment
from tests.integrations.fake_provider import TEXT, Request
from tests.integrations.programs.langgraph import chat_model
from tests.integrations.test_openai_agents import durable_runs  # noqa: F401 — it is a fixture.
from tests.integrations.wire_formats import Reply

RULE = "Answer briefly."


def weather() -> str:
    """Returns the weather."""
    return "sunny"


def agents_sdk(last, streamed=False):
    assistant = agents.Agent(name="assistant", instructions=RULE, model="gpt-4o", tools=[agents.function_tool(weather)])

    async def run(ctx, text):
        if not streamed:
            return await agents.Runner.run(assistant, text, session=TaskSession(last))
        async for _ in agents.Runner.run_streamed(assistant, text, session=TaskSession(last)).stream_events():
            pass

    return run


def streamed_agents_sdk(last):
    return agents_sdk(last, streamed=True)


def pydantic(last):
    capabilities = [TaskquorumDurability(), SessionHistory(last)]
    assistant = pydantic_ai.Agent("openai-chat:gpt-4o", system_prompt=RULE, tools=[weather], capabilities=capabilities)
    return lambda ctx, text: assistant.run(text)


def langchain(last):
    assistant = create_agent(chat_model(), [weather], system_prompt=RULE, middleware=[DurableMiddleware()])

    async def run(ctx, text):
        items = await ctx.session.items(last, starts_at=lambda item: item["type"] == "human", with_changes=True)
        earlier = messages_from_dict(items)
        messages = (await assistant.ainvoke({"messages": [*earlier, text]}))["messages"]
        ctx.session.append(*messages_to_dict(messages[len(earlier) :]))

    return run


def messages_of(request: Request):
    return request.body.get("messages") or request.body["input"]


def tool_then_text(request: Request) -> Reply:
    if messages_of(request)[-1].get("role") == "user":
        return Reply(tool_calls=[("weather", {})])
    return Reply(TEXT)


@pytest.mark.parametrize("framework", [agents_sdk, streamed_agents_sdk, pydantic, langchain])
@pytest.mark.parametrize(("last", "remembered"), [(None, [0, 1, 2, 3]), (6, [2, 3]), (0, [3])])
@pytest.mark.slow_cases
def test_each_message_is_stored_once_and_a_window_starts_at_a_question(provider, monkeypatch, framework, last, remembered):
    monkeypatch.setattr(Request, "turn", property(lambda _: len(provider.requests)))  # This makes the calls' ids unique.
    run, session, provider.script = framework(last), MemorySession(), tool_then_text

    async def turn(ctx, numbers):
        for number in numbers:
            await run(ctx, f"question {number}")
        await ctx.sleep(60)

    for numbers in ([0], [1], [2, 3]):
        task = TaskEnvironment(strict_replay=True, session=session)
        task.run(turn, numbers)
        assert (task.attempts, task.warnings) == (2, [])
    assert (len(provider.requests), len(session.items)) == (8, 16)
    sent = json.dumps(provider.requests[-1].body)
    assert [number for number in range(4) for _ in range(sent.count(f"question {number}"))] == remembered
    assert sent.count("sunny") == len(remembered)
    assert sent.count(RULE) == 1 and RULE not in json.dumps(session.items)


@pytest.mark.parametrize("framework", [agents_sdk, streamed_agents_sdk, pydantic])
def test_a_window_shorter_than_the_previous_run_has_its_prompt_and_reply(provider, framework):
    provider.has_unique_call_ids = True
    provider.script = tool_then_text
    session = MemorySession()

    async def turn(ctx, texts):
        for text in texts:
            await framework(2)(ctx, text)
        await ctx.sleep(60)

    for texts in (["First"], ["Why?", "Next"]):
        task = TaskEnvironment(session=session, strict_replay=True)
        task.run(turn, texts)
        assert task.warnings == []
    assert (len(provider.requests), len(session.items)) == (6, 12)
    prompt, reply, newest = [message for message in messages_of(provider.requests[-2]) if message.get("content") != RULE]
    assert (prompt["content"], newest["content"]) == ("Why?", "Next")
    assert TEXT in str(reply)


@pytest.mark.parametrize("framework", [agents_sdk, pydantic])
@pytest.mark.parametrize(("last", "count"), [(1, 0), (2, 2), (3, 2), (4, 4), (5, 4), (6, 6)])
def test_a_long_turn_is_shortened_to_its_prompt_and_newest_responses(provider, framework, last, count):
    provider.has_unique_call_ids = True
    provider.script = lambda _: Reply(tool_calls=[("weather", {})]) if len(provider.requests) <= 2 else Reply(TEXT)
    session = MemorySession()

    async def turn(ctx, text):
        await framework(last)(ctx, text)
        await ctx.sleep(60)

    for text in ("Why?", "Next"):
        TaskEnvironment(session=session, strict_replay=True).run(turn, text)
    *history, _ = [message for message in messages_of(provider.requests[-1]) if message.get("content") != RULE]
    assert len(history) == count
    if history:
        assert history[0]["content"] == "Why?"
        assert TEXT in str(history[-1])


@pytest.mark.parametrize(("last", "newest_count"), [(3, 2), (5, 2), (8, 2), (9, 8), (11, 8)])
def test_a_shortened_turn_keeps_reasoning_calls_and_results_together(last, newest_count):
    prompt = {"role": "user", "content": "Why?"}
    reasoning = {"type": "reasoning"}
    text = {"type": "message", "role": "assistant"}

    def calls(*ids):
        return [{"type": kind, "call_id": call_id} for kind in ("function_call", "function_call_output") for call_id in ids]

    async def turn(ctx, _):
        return await TaskSession(last).get_items()

    session = MemorySession()
    session.items.extend([prompt, reasoning, *calls("a"), reasoning, text, *calls("b", "c"), reasoning, text])
    assert TaskEnvironment(session=session).run(turn) == [prompt, *session.items[-newest_count:]]


def test_a_pydantic_agent_needs_a_session_only_inside_a_task(provider):
    async def task(ctx, text):
        return (await pydantic(None)(ctx, text)).output

    assert asyncio.run(task(None, "Why?")) == TEXT
    with pytest.raises(TaskFailed, match="no_session"):
        TaskEnvironment().run(task, "Why?")


@pytest.mark.parametrize(("ending", "kept"), [("break", ["user-prompt"]), ("error", ["user-prompt", "tool-call", "tool-return"])])
def test_a_pydantic_run_that_ends_early_keeps_its_prompt_and_finished_tool_calls(provider, ending, kept):
    calls, session = iter([lambda: "sunny", lambda: 1 / 0]), MemorySession()
    assistant = pydantic_ai.Agent("openai-chat:gpt-4o", capabilities=[TaskquorumDurability(), SessionHistory()])

    @assistant.tool_plain
    def forecast() -> str:
        return next(calls)()

    async def turn(ctx, _):
        if ending == "error":
            with contextlib.suppress(ZeroDivisionError):
                await assistant.run("Why? [turns=3]")
            return
        async with assistant.run_stream("Why? [turns=1]") as stream:
            async for _ in stream.stream_text(debounce_by=None):
                break

    TaskEnvironment(session=session).run(turn)
    assert [part["part_kind"] for item in session.items for part in item["parts"]] == kept


@pytest.mark.parametrize(
    ("stored", "change", "expected"),
    [
        ("AbcDe", None, "De"),
        ("AbCdefghij", None, "Cdefghij"),
        ("aB", None, "aB"),
        ("abcd", None, ""),
        pytest.param("A" + "b" * 1003, None, "", id="too far back"),
        ("AbcdEf", ("drop_last", 2), "Abcd"),
        ("Abcdef", ("keep", 4), ""),
        ("Ab", ("append", *"Cdefg"), "Cdefg"),
        ("Ab", ("append", *"cdefg"), "Abcdefg"),
    ],
)
def test_a_window_finds_its_start_in_one_step(stored, change, expected):
    session = MemorySession()
    session.items.extend(stored)

    async def turn(ctx, _):
        if change:
            getattr(ctx.session, change[0])(*change[1:])
        return "".join(await ctx.session.items(3, starts_at=str.isupper, with_changes=True))

    task = TaskEnvironment(session=session)
    assert task.run(turn) == expected
    assert len(task.steps) == 1


@pytest.mark.parametrize("item", [None, 1, "text", [], {}, {"kind": "request"}, {"kind": "request", "parts": [1]}])
def test_other_items_are_not_prompts(item):
    assert not is_prompt(item)


class Chat:
    """A conversation with a Pydantic AI agent. Each turn catches errors, and is replayed once unless it is stopped."""

    def __init__(self, provider, before=(), after=(), last=40):
        provider.has_unique_call_ids = True
        self.provider = provider
        self.session = MemorySession()
        self.agent = pydantic_ai.Agent(
            "openai-chat:gpt-4o",
            system_prompt=RULE,
            tools=[weather],
            output_type=[str, pydantic_ai.DeferredToolRequests],
            capabilities=[*before, TaskquorumDurability(ask_approvals=False), SessionHistory(last), *after],
        )

    def turn(self, function):
        async def catching(ctx, _):
            ending = None
            try:
                await function()
            except asyncio.CancelledError:
                return "stopped"
            except (ValueError, RuntimeError) as error:
                ending = type(error).__name__
            await ctx.sleep(60)
            return ending

        self.task = TaskEnvironment(session=self.session, strict_replay=True)
        return self.task.run(catching)

    def say(self, text, **options):
        return self.turn(lambda: self.agent.run(text, **options))

    async def stop(self):
        self.task.cancel()
        await asyncio.wait_for(asyncio.Event().wait(), 10)

    def sent(self):
        return [message["content"] for message in messages_of(self.provider.requests[-1]) if message.get("content")]

    def remembered(self):
        """Returns the history that the model gets in the next turn."""
        assert self.say("Next") is None
        return self.sent()[1 : self.sent().index("Next")]


UNKNOWN = "The call was interrupted, so it may or may not have happened."


@pytest.mark.parametrize("ending", ["limit", "break"])
def test_results_that_were_never_sent_are_remembered(provider, ending):
    chat = Chat(provider)

    async def leave_before_second_request():
        async with chat.agent.iter("Why?") as run:
            async for node in run:
                if chat.agent.is_model_request_node(node) and run.all_messages():
                    break

    if ending == "limit":
        assert chat.say("Why?", usage_limits=pydantic_ai.UsageLimits(request_limit=1)) == "UsageLimitExceeded"
    else:
        assert chat.turn(leave_before_second_request) is None
    assert chat.remembered() == ["Why?", "sunny"]


@pytest.mark.parametrize("ending", ["stopped", "ValueError"])
def test_an_unfinished_call_is_remembered_beside_a_finished_one(provider, ending):
    has_weather = asyncio.Event()

    async def note_result(ctx, *, result, **_):
        has_weather.set()
        return result

    chat = Chat(provider, before=[Hooks(after_tool_execute=note_result)])

    @chat.agent.tool_plain
    async def refund() -> str:
        await has_weather.wait()
        if ending == "stopped":
            await chat.stop()
        raise ValueError("the connection was lost")

    assert chat.say("Why?") == ending
    assert sorted(chat.remembered()) == [UNKNOWN, "Why?", "sunny"]


@pytest.mark.parametrize("place", ["tool", "guard", "output function"])
def test_a_response_whose_calls_all_failed_is_not_remembered(provider, place):
    def refund() -> str:
        raise ValueError("no such order")

    def guard(*_, **__):
        raise ValueError("blocked")

    chat = Chat(provider, before=[Hooks(before_tool_execute=guard)] if place == "guard" else [])
    chat.agent.tool_plain(refund)
    is_output = place == "output function"
    provider.script = lambda _: Reply(tool_calls=[("final_result" if is_output else "refund", {})])
    assert chat.say("Why?", output_type=refund if is_output else str) == "ValueError"
    assert [part["part_kind"] for item in chat.session.items for part in item["parts"]] == ["user-prompt"]


def test_a_call_that_another_calls_error_interrupts_is_remembered(provider):
    has_started = asyncio.Event()
    chat = Chat(provider)

    @chat.agent.tool_plain
    async def refund() -> None:
        has_started.set()
        await asyncio.Event().wait()

    @chat.agent.tool_plain
    async def notify() -> None:
        await has_started.wait()
        raise ValueError("no address")

    provider.script = lambda _: Reply(tool_calls=[("refund", {}), ("notify", {})])
    assert chat.say("Why?") == "ValueError"
    assert [part["content"] for part in chat.session.items[-1]["parts"]] == [UNKNOWN, UNKNOWN]


def test_a_failed_call_gets_a_result_beside_one_that_asked_for_a_retry(provider):
    chat = Chat(provider)

    @chat.agent.tool_plain(sequential=True)
    async def refund(order: int) -> None:
        raise pydantic_ai.ModelRetry("Try another.") if order == 1 else ValueError("no such order")

    provider.script = lambda _: Reply(tool_calls=[("refund", {"order": 1}), ("refund", {"order": 2})])
    assert chat.say("Why?") == "ValueError"
    assert [part["content"] for item in chat.session.items[2:] for part in item["parts"]] == ["Try another.", UNKNOWN]


@pytest.mark.parametrize("place", ["read", "guardrail", "instructions"])
def test_a_prompt_that_is_stopped_before_the_first_request_is_not_remembered(provider, place):
    async def stop_during_read(ctx, *, handler):
        if place == "read" and ctx.prompt == "Why?":
            chat.task.cancel()
        return await handler()

    async def guard(ctx):
        if place == "guardrail" and ctx.prompt == "Why?":
            await taskquorum.current().step("moderate", chat.stop)

    chat = Chat(provider, before=[Hooks(run=stop_during_read, before_run=guard)])

    async def instructions():
        return await taskquorum.current().step("profile", chat.stop)

    assert chat.say("Why?", instructions=instructions) == "stopped"
    assert chat.remembered() == []


def test_a_stopped_prompt_is_remembered_if_no_capability_could_have_blocked_it(provider):
    chat = Chat(provider)

    async def instructions():
        return await taskquorum.current().step("profile", chat.stop)

    assert chat.say("Why?", instructions=instructions) == "stopped"
    assert chat.remembered() == ["Why?"]


def test_a_prompt_that_a_guardrail_blocks_is_not_remembered(provider):
    async def guard(ctx, request_context):
        if ctx.prompt == "Rude":
            raise ValueError("blocked")
        return request_context

    chat = Chat(provider, before=[Hooks(before_model_request=guard)])
    assert chat.say("Rude") == "ValueError"
    assert chat.remembered() == []


@pytest.mark.parametrize("is_streamed", [False, True])
def test_a_refused_prompt_is_not_remembered(provider, is_streamed):
    chat = Chat(provider)

    async def stream():
        async with chat.agent.run_stream("Too long") as result:
            await result.get_output()

    provider.refuse(400)
    assert (chat.turn(stream) if is_streamed else chat.say("Too long")) == "ModelRequestRejectedError"
    assert chat.remembered() == []


def test_a_prompt_that_the_model_cannot_take_is_not_remembered(provider):
    chat = Chat(provider)
    assert chat.say(["Look", pydantic_ai.BinaryContent(b"film", media_type="video/mp4")]) is not None
    assert chat.remembered() == []


def test_refusals_move_the_window_past_a_turn_that_may_be_too_long(provider):
    chat = Chat(provider, last=3)
    chat.say("Why?")
    provider.refuse(400)
    chat.say("And?")
    assert chat.remembered() == ["[A message was removed here, because the provider refused the request.]"]


def test_a_turn_can_remove_a_refused_message_from_a_task_session(provider):
    async def turn(ctx, text):
        try:
            await agents_sdk(40)(ctx, text)
        except openai.BadRequestError:
            return await TaskSession().pop_item()

    session = MemorySession()
    provider.refuse(400)
    assert TaskEnvironment(session=session).run(turn, "Too long")["content"] == "Too long"
    assert session.items == []


class Shop:
    """An agent of the Agents SDK whose first response calls `pay` and then `ship`. The latter waits for the payment."""

    def __init__(self, provider, is_streamed, *, agent_options=None, pay_options=None, ship_options=None):
        provider.has_unique_call_ids = True
        provider.script = lambda _: Reply("Wait.", [("pay", {}), ("ship", {})]) if len(provider.requests) == 1 else Reply(TEXT)
        self.provider = provider
        self.is_streamed = is_streamed
        self.session = MemorySession()
        self.has_paid = asyncio.Event()
        self.interrupt = lambda: self.task.cancel()
        shop = self

        class Payments(agents.AgentHooks):
            async def on_tool_end(self, *_):
                shop.has_paid.set()

        @agents.function_tool(**pay_options or {})
        async def pay() -> str:
            return "Paid."

        @agents.function_tool(**ship_options or {})
        async def ship() -> str:
            await self.has_paid.wait()
            self.interrupt()
            await asyncio.wait_for(asyncio.Event().wait(), 10)

        self.agent = agents.Agent("shop", model="gpt-4o", tools=[pay, ship], hooks=Payments(), **agent_options or {})

    async def turn(self, ctx, text):
        with contextlib.suppress(asyncio.CancelledError, TaskFailed):
            if not self.is_streamed:
                await agents.Runner.run(self.agent, text, session=TaskSession(40))
                return
            self.result = agents.Runner.run_streamed(self.agent, text, session=TaskSession(40))
            async for _ in self.result.stream_events():
                pass

    def say(self, text, answers=None, **options):
        self.task = TaskEnvironment(session=self.session, answers=answers or {})
        self.task.run(self.turn, text, **options)

    def remembered_results(self):
        """Returns each call that the model gets in the next turn, with its result."""
        self.say("Well?")
        items = messages_of(self.provider.requests[-1])
        assert [item["content"] for item in items if item.get("role") == "user"] == ["Buy", "Well?"]
        stored = [(item["type"], item["call_id"]) for item in self.session.items if "call_id" in item]
        assert len(stored) == len(set(stored))
        tools = {item["call_id"]: item["name"] for item in items if item.get("type") == "function_call"}
        return {tools[item["call_id"]]: item["output"] for item in items if item.get("type") == "function_call_output"}


def fail_to_ship():
    raise TaskFailed("no_address", "the customer has no address", retryable=False)


both_kinds = pytest.mark.parametrize("is_streamed", [False, True])


@both_kinds
@pytest.mark.parametrize("ending", ["stop", "error"])
def test_a_task_session_keeps_the_calls_of_a_run_that_ends_early(provider, is_streamed, ending):
    shop = Shop(provider, is_streamed)
    if ending == "error":
        shop.interrupt = fail_to_ship
    shop.say("Buy")
    assert shop.remembered_results() == {"pay": "Paid.", "ship": MAY_HAVE_HAPPENED}


@both_kinds
def test_a_replay_keeps_the_same_calls_of_a_failed_run(provider, is_streamed):
    shop = Shop(provider, is_streamed)
    shop.interrupt = fail_to_ship

    async def turn(ctx, _):
        for text in ("Buy", "Well?"):
            await shop.turn(ctx, text)
        await ctx.sleep(60)

    task = TaskEnvironment(session=shop.session)
    task.run(turn)
    assert [item["output"] for item in shop.session.items if "output" in item] == ["Paid.", MAY_HAVE_HAPPENED]
    assert (len(provider.requests), task.warnings) == (2, [])


@both_kinds
def test_a_task_session_keeps_a_call_that_has_finished_just_before_a_stop(provider, is_streamed):
    shop = Shop(provider, is_streamed)
    shop.interrupt = lambda: None
    shop.say("Buy", cancel_after="shop.tool.pay")
    assert shop.remembered_results()["pay"] == "Paid."


def test_a_task_session_keeps_the_calls_of_a_cancelled_stream(provider):
    shop = Shop(provider, is_streamed=True)
    shop.interrupt = lambda: shop.result.cancel()
    shop.say("Buy")
    assert shop.remembered_results() == {"pay": "Paid.", "ship": MAY_HAVE_HAPPENED}


def test_a_task_session_keeps_a_call_if_the_reader_cancels_and_leaves_its_loop(provider):
    shop = Shop(provider, is_streamed=True)
    shop.interrupt = lambda: None

    async def turn(ctx, text):
        result = agents.Runner.run_streamed(shop.agent, text, session=TaskSession(40))
        async for event in result.stream_events():
            if event.type == "raw_response_event" and event.data.type == "response.completed":
                await asyncio.wait_for(shop.has_paid.wait(), 10)
                result.cancel()
                break

    TaskEnvironment(session=shop.session).run(turn, "Buy")
    assert shop.remembered_results()["pay"] == "Paid."


@both_kinds
@pytest.mark.parametrize("has_output_guardrail", [False, True])
@pytest.mark.parametrize("is_approved", [False, True])
def test_a_task_session_keeps_a_call_beside_an_approval(provider, is_streamed, has_output_guardrail, is_approved):
    guardrail = agents.output_guardrail(lambda *_: agents.GuardrailFunctionOutput(None, tripwire_triggered=False))
    options = {"output_guardrails": [guardrail], "tool_use_behavior": "stop_on_first_tool"} if has_output_guardrail else {}
    shop = Shop(provider, is_streamed, agent_options=options, ship_options={"needs_approval": True})
    if is_approved:
        shop.say("Buy", answers={"approve ship": True})
        assert shop.remembered_results() == {"pay": "Paid.", "ship": MAY_HAVE_HAPPENED}
    else:
        shop.say("Buy", cancel_after="approve ship")
        assert shop.remembered_results() == {"pay": "Paid."}


@both_kinds
def test_a_task_session_does_not_keep_a_result_that_a_tools_guardrail_rejects(provider, is_streamed):
    guardrail = agents.tool_output_guardrail(lambda _: agents.ToolGuardrailFunctionOutput.reject_content("Hidden."))
    shop = Shop(provider, is_streamed, pay_options={"tool_output_guardrails": [guardrail]})
    shop.say("Buy")
    assert shop.remembered_results()["pay"] == "The call has completed, but its result is not available."


@both_kinds
def test_a_task_session_does_not_keep_a_final_result_that_a_guardrail_rejects(provider, is_streamed):
    guardrail = agents.output_guardrail(lambda _, __, output: agents.GuardrailFunctionOutput(None, output == "Paid."))
    shop = Shop(
        provider, is_streamed, agent_options={"output_guardrails": [guardrail], "tool_use_behavior": "stop_on_first_tool"}
    )
    provider.script = lambda _: Reply("", [("pay", {})]) if len(provider.requests) == 1 else Reply(TEXT)

    async def turn(ctx, text):
        with pytest.raises(agents.OutputGuardrailTripwireTriggered):
            await shop.turn(ctx, text)

    TaskEnvironment(session=shop.session).run(turn, "Buy")
    assert shop.remembered_results()["pay"] != "Paid."


def mask(messages):
    def masked(part):
        return replace(part, content="****") if getattr(part, "content", None) == "1234" else part

    return [replace(message, parts=[masked(part) for part in message.parts]) for message in messages]


def summarise(messages):
    return [ModelRequest([UserPromptPart("Summary")]), messages[-1]] if len(messages) > 5 else messages


@pytest.mark.parametrize(("processor", "history"), [(mask, [RULE, "****", "sunny", TEXT]), (summarise, ["Summary"])])
def test_each_request_has_one_copy_of_the_processed_history(provider, processor, history):
    provider.script = tool_then_text
    chat = Chat(provider, after=[ProcessHistory(processor)])
    chat.say("1234")
    chat.say("Again")
    assert chat.sent() == [*history, "Again", "sunny"]
    assert len(chat.session.items) == 8
    assert chat.task.warnings == []


@pytest.mark.parametrize(("is_legacy", "copies"), [(False, 1), (True, 2)])
@pytest.mark.slow
def test_a_run_that_an_older_sdk_began_still_adds_the_history_to_each_request(provider, is_legacy, copies):
    provider.script = tool_then_text
    chat = Chat(provider, after=[ProcessHistory(mask)])
    chat.say("Why?")

    async def run():
        if is_legacy and chat.task.attempts == 1:
            await taskquorum.current().session.items(40, with_changes=True)  # The older SDK made this read.
        else:
            await chat.agent.run("Again")

    async def turn(ctx, _):
        await asyncio.gather(run(), ctx.sleep(60))

    chat.task = TaskEnvironment(session=chat.session, strict_replay=not is_legacy)
    chat.task.run(turn)
    assert chat.sent().count("Why?") == copies


@pytest.mark.parametrize("place", ["before", "after"])
@pytest.mark.parametrize("kinds", [["request"], ["request", "response"]])
def test_a_rebuilt_prompt_is_stored_masked_after_an_error(provider, place, kinds):
    def rebuild(messages):
        return [type(message)(message.parts) if message.kind in kinds else message for message in mask(messages)]

    provider.script = tool_then_text
    chat = Chat(provider, **{place: [ProcessHistory(rebuild)]})
    chat.say("Why?")
    stored_count = len(chat.session.items)

    @chat.agent.output_validator
    def reject(output):
        raise ValueError("blocked")

    assert chat.say("1234") == "ValueError"
    assert [part.get("content") for item in chat.session.items[stored_count:] for part in item["parts"]] == [
        "****",
        None,
        "sunny",
    ]


@pytest.mark.parametrize("kinds", [["request"], ["request", "response"]])
def test_a_rebuilt_prompt_is_stored_after_a_run_with_a_tool(provider, kinds):
    def rebuild(messages):
        return [type(message)(message.parts) if message.kind in kinds else message for message in messages]

    provider.script = tool_then_text
    chat = Chat(provider, after=[ProcessHistory(rebuild)])
    chat.say("Why?")
    chat.say("Again")
    stored = [part.get("content") for item in chat.session.items for part in item["parts"]]
    assert stored == ["Why?", None, "sunny", TEXT, "Again", None, "sunny", TEXT]


def test_a_note_that_a_processor_puts_first_is_not_stored(provider):
    provider.script = tool_then_text
    chat = Chat(provider, before=[ProcessHistory(lambda messages: [ModelRequest([UserPromptPart("Note")]), *messages])])
    chat.say("Why?")
    chat.say("Again")
    stored = [part.get("content") for item in chat.session.items for part in item["parts"]]
    assert stored == ["Why?", None, "sunny", TEXT, "Again", None, "sunny", TEXT]
    assert chat.sent().count("Why?") == 1


def test_calls_that_a_limit_has_prevented_are_not_remembered(provider):
    chat = Chat(provider)
    assert chat.say("Why?", usage_limits=pydantic_ai.UsageLimits(tool_calls_limit=0)) == "UsageLimitExceeded"
    assert chat.remembered() == ["Why?"]


@pytest.mark.parametrize("place", ["before", "after"])
def test_a_processor_masks_the_stored_messages_wherever_it_is_listed(provider, place):
    provider.script = tool_then_text
    unmasked = Chat(provider)
    unmasked.say("1234")
    chat = Chat(provider, **{place: [ProcessHistory(mask)]})
    chat.session.items = unmasked.session.items
    chat.say("Again")
    assert chat.sent() == [RULE, "****", "sunny", TEXT, "Again", "sunny"]
    assert len(chat.session.items) == 8
    assert chat.task.warnings == []


def test_a_result_has_only_the_messages_of_its_run(provider):
    chat = Chat(provider)
    chat.say("Why?")

    async def run():
        assert len((await chat.agent.run("Again")).all_messages()) == 2

    assert chat.turn(run) is None


@pytest.mark.parametrize("case", ["plain", "streamed", "with history", "refused", "stopped"])
def test_the_next_turn_resumes_a_deferred_call(provider, case):
    chat = Chat(provider, last=None)

    @chat.agent.tool_plain(requires_approval=True)
    async def refund() -> str:
        if case == "stopped":
            await chat.stop()
        return "paid"

    chat.say("Refund")
    stored = ModelMessagesTypeAdapter.validate_python(chat.session.items)
    results = pydantic_ai.DeferredToolResults(approvals={stored[1].tool_calls[1].tool_call_id: True})

    unknown_call = pydantic_ai.DeferredToolResults(approvals={"unknown": True})
    assert chat.say(None, deferred_tool_results=unknown_call) == "UserError"

    async def resume():
        if case == "streamed":
            async with chat.agent.run_stream(deferred_tool_results=results) as result:
                await result.get_output()
        else:
            await chat.agent.run(deferred_tool_results=results, message_history=stored if case == "with history" else None)

    if case == "refused":
        provider.refuse(400)
    assert chat.turn(resume) == {"refused": "ModelRequestRejectedError", "stopped": "stopped"}.get(case)
    if case != "stopped":
        system = [] if case == "with history" else [RULE]
        assert chat.sent() == [*system, "Refund", "sunny", "paid"]
    ending = {"refused": ["paid"], "stopped": [UNKNOWN]}.get(case, ["paid", TEXT])
    assert chat.remembered() == ["Refund", "sunny", *ending]


def test_a_node_of_a_graph_cannot_change_the_session():
    graph = StateGraph(MessagesState).add_node("note", lambda state: taskquorum.current().session.append(1))
    compiled = durable(graph.add_edge(START, "note").compile())
    with pytest.raises(TaskFailed, match="session_in_step"):
        TaskEnvironment(session=MemorySession()).run(lambda ctx, _: compiled.invoke({"messages": []}))
