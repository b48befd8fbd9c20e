"""Tests the parts of `chat_turn` that only Pydantic AI has. typescript/test/turns tests the rules that all adapters share."""

import asyncio

import pytest
from pydantic import BaseModel
from pydantic_ai import Agent, BinaryContent, ModelRetry
from pydantic_ai.capabilities import Hooks, ProcessHistory
from pydantic_ai.messages import ModelResponse, TextPart, ToolCallPart
from pydantic_ai.models.function import FunctionModel

from taskquorum import TaskFailed, current
from taskquorum.integrations.pydantic_ai import SessionHistory, TaskquorumDurability, chat_turn
from taskquorum.testing import MemorySession, TaskEnvironment, replay
from tests.support.replaying import Site
from tests.support.waiting import until


@pytest.fixture
def site(cluster):
    made = Site(cluster, is_strict=True)
    yield made
    made.close()


def data_of(text):
    return {"message": {"id": text, "role": "user", "parts": [{"type": "text", "text": text}]}}


class Chat:
    """An agent whose model gives the scripted responses, and then "Done.". A list stands for calls of those tools."""

    def __init__(self, *responses, capabilities=(), **options):
        self.responses = list(responses)
        self.session = MemorySession()
        self.agent = Agent(FunctionModel(self._respond), capabilities=[TaskquorumDurability(), *capabilities], **options)

    async def _respond(self, messages, info):
        self.sent = [part.content for message in messages for part in message.parts if hasattr(part, "content")]
        response = self.responses.pop(0) if self.responses else "Done."
        return ModelResponse([TextPart(response)] if isinstance(response, str) else [ToolCallPart(tool, {}) for tool in response])

    async def turn(self, ctx, data):
        return await chat_turn(ctx, data, self.agent)

    def say(self, text):
        return TaskEnvironment(session=self.session).run(self.turn, data_of(text))


def shown(reply):
    return [part.get("text") or part.get("data") or part["state"] for part in reply["parts"] if part["type"] != "step-start"]


def test_a_session_of_an_older_adapter_continues():
    old = Chat(*[["look"]] * 12, capabilities=[SessionHistory()])
    old.agent.tool_plain(name="look")(lambda: "seen")

    async def old_turn(ctx, text):
        return (await old.agent.run(text)).output

    TaskEnvironment(session=old.session).run(old_turn, "Look")
    chat = Chat()
    chat.agent.tool_plain(name="look")(lambda: "seen")
    chat.session.items = [*old.session.items, 17, {"note": "unrelated"}, {"role": "assistant", "content": "An operator here."}]
    chat.say("Hi")
    assert chat.sent == ["Look", *["seen"] * 12, "Done.", "An operator here.", "Hi"]


def imported(*messages):
    """Returns a record as a client appends it. Each message is a role and a text, which is also its id."""
    return {"chat": 1, "messages": [data_of(text)["message"] | {"role": role} for role, text in messages]}


def edit(chat, old, new):
    return TaskEnvironment(session=chat.session).run(chat.turn, data_of(new) | {"replaces": old})


@pytest.mark.parametrize("turn_count", [0, 25])
def test_an_edit_keeps_an_operators_later_messages(turn_count):
    chat = Chat("First.")
    chat.say("Hi")
    chat.session.items.append(imported(("assistant", "I am here.")))
    for number in range(turn_count):
        chat.say(str(number))
    chat.session.items.append({"role": "assistant", "content": "It has arrived."})
    edit(chat, "Hi", "Hello")
    assert chat.sent == ["Hello"]
    chat.say("Well?")
    assert chat.sent == ["Hello", "Done.", "I am here.", "It has arrived.", "Well?"]


def test_an_edit_removes_only_the_turns_of_an_import():
    chat = Chat()
    first, second, third, fourth = ([("user", text), ("assistant", text.upper())] for text in "abcd")
    chat.session.items = [imported(*first, *second, ("assistant", "Note"), *third), imported(*fourth), imported(("user", "Mail"))]
    edit(chat, "b", "Hello")
    chat.say("Well?")
    assert chat.sent == ["a", "A", "Hello", "Done.", "Note", "Mail", "Well?"]


def test_an_edit_that_cannot_keep_all_other_items_is_refused_before_its_request():
    chat = Chat()
    chat.say("Hi")
    chat.session.items += ["note"] * 999
    edit(chat, "Hi", "Hello")
    chat.session.items.append("note")
    with pytest.raises(TaskFailed, match="Send a new message instead"):
        edit(chat, "Hello", "Again")
    assert (chat.sent, len(chat.session.items)) == (["Hello"], 1_001)


def test_each_turn_has_the_current_system_prompt_even_after_trimming():
    chat = Chat(capabilities=[ProcessHistory(lambda messages: messages[-3:])])
    chat.agent.system_prompt(lambda: f"Rules {len(chat.session.items)}")
    for text in "abc":
        chat.say(text)
    assert chat.sent == ["Rules 2", "b", "Done.", "c"]
    assert "Rules" not in str(chat.session.items) and "restarts" not in str(chat.session.items)


def test_the_reply_has_only_the_text_that_a_validator_has_accepted():
    chat = Chat("Rude.", "Card 4111")

    @chat.agent.output_validator
    def check(text: str) -> str:
        if text == "Rude.":
            raise ModelRetry("Be polite.")
        return text.replace("4111", "****")

    assert shown(chat.say("Hi")) == ["Card ****"]


def test_rejected_text_is_neither_stored_nor_remembered():
    def reject(*args, **kwargs):
        raise ValueError("rude")

    validated = Chat("Rude.")
    validated.agent.output_validator(lambda text: reject())
    guarded = Chat("Rude.", capabilities=[Hooks(after_model_request=reject)])
    for chat in (validated, guarded):
        assert chat.say("Hi")["metadata"] == {"ended": "failed"}
        assert "Rude." not in str(chat.session.items)


def test_a_caught_timeout_keeps_the_prompt_and_the_payment():
    chat = Chat(["pay"], ["hang"])
    chat.agent.tool_plain(name="pay")(lambda: "Paid.")
    limit = asyncio.Timeout(None)

    @chat.agent.tool_plain
    async def hang() -> None:
        limit.reschedule(0)
        await asyncio.Event().wait()

    async def impatient(ctx, data):
        with pytest.raises(TimeoutError):
            async with limit:
                await chat.turn(ctx, data)

    TaskEnvironment(session=chat.session).run(impatient, data_of("Pay"))
    chat.say("Well?")
    assert chat.sent[:2] == ["Pay", "Paid."]


def test_a_turn_gives_the_same_reply_after_any_crash():
    chat = Chat()
    assert shown(TaskEnvironment(session=chat.session).run_with_crashes(chat.turn, data_of("Hi"))) == ["Done."]


def test_an_emoji_in_two_halves_is_kept():
    assert shown(Chat("\ud83d\ude00").say("Hi")) == ["😀"]


def test_structured_output_is_a_data_part():
    class Verdict(BaseModel):
        is_fraud: bool = False

    chat = Chat(["final_result"], output_type=Verdict)
    assert chat.say("Hi")["parts"] == [{"type": "data-output", "data": {"is_fraud": False}}]


def test_a_file_from_a_tool_is_remembered_as_a_blob(site):
    chat = Chat(["draw"])
    picture = bytes(range(256)) * 100
    chat.agent.tool_plain(name="draw")(lambda: BinaryContent(picture, media_type="image/png"))
    for text in "ab":
        site.run(chat.turn, data_of(text), session=site.prefix)
    assert chat.sent[1].data == picture
    assert site.client.session(site.prefix)["bytes"] < len(picture)


def test_a_failing_tool_does_not_interrupt_a_parallel_effect():
    chat = Chat(["pay", "crash"])

    @chat.agent.tool_plain
    async def pay() -> str:
        return await current().effect("pay", asyncio.sleep, 0.2, "Paid.")

    @chat.agent.tool_plain
    async def crash() -> str:
        await current().effect("mail", lambda: "sent")
        raise ValueError("private")

    reply = chat.say("Pay")
    assert (shown(reply), reply["metadata"]) == (["output-available", "output-error"], {"ended": "failed"})
    chat.say("Well?")
    assert chat.sent[1] == "Paid." and chat.sent[2].endswith("The action mail has happened.")


def test_a_stop_finishes_the_running_effect_but_starts_no_other(site):
    chat = Chat(["mail_all"])
    mails = []

    async def send(number):
        mails.append(number)
        while not current().cancelled:
            await asyncio.sleep(0.01)
        current().check()
        return await current().step("confirm", lambda: "sent")

    @chat.agent.tool_plain
    async def mail_all() -> list[str]:
        return [await current().effect("mail", send, number) for number in range(3)]

    turn_id = site.submit(chat.turn, data_of("Mail"), session=site.prefix)
    until(lambda: mails, "the first mail")
    site.client.cancel(turn_id)
    assert site.finish(turn_id).result["metadata"] == {"ended": "stopped"}
    later = site.run(chat.turn, data_of("Well?"), session=site.prefix)
    assert mails == [0] and chat.sent[1].endswith("The action mail has happened.")
    replay(site.client.history(later.id), chat.turn).check()


def test_mistakes_fail_the_task_and_store_nothing():
    plain = Chat()
    plain.agent = Agent("test")
    for chat, message in ((plain, "Add TaskquorumDurability"), (Chat(capabilities=[SessionHistory()]), "Remove SessionHistory")):
        with pytest.raises(TaskFailed, match=message):
            chat.say("Hi")
        assert chat.session.items == []
    with pytest.raises(TaskFailed, match="Submit the task with submit_chat"):
        TaskEnvironment(session=MemorySession()).run(Chat().turn, "Hi")
