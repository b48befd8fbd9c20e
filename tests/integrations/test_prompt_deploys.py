"""A deploy may edit the settings of a recorded model call, but not its conversation."""

import agents
import openai
import pydantic_ai
import pytest
from langchain_openai import ChatOpenAI

from taskquorum import TaskFailed
from taskquorum.integrations.langgraph import durable_model
from taskquorum.integrations.openai import durable
from taskquorum.integrations.pydantic_ai import TaskquorumDurability
from taskquorum.testing import InputRequired, TaskEnvironment
from tests.integrations.wire_formats import Reply

pytestmark = pytest.mark.usefixtures("durable_runs")


async def ask(way, system, model="gpt-4o", question="Why?"):
    messages = [{"role": "system", "content": system}, {"role": "user", "content": question}]
    tools = [{"type": "function", "function": {"name": "look", "description": system}}]
    if way == "agents":
        return (await agents.Runner.run(agents.Agent("one", instructions=system, model=model), question)).final_output
    if way == "pydantic":
        agent = pydantic_ai.Agent(f"openai:{model}", name="one", instructions=system, capabilities=[TaskquorumDurability()])
        return (await agent.run(question)).output
    if way == "langchain":
        return str((await durable_model(ChatOpenAI(model=model)).bind_tools(tools).ainvoke(messages)).text)
    async with durable(openai.AsyncOpenAI()) as client:
        response = await client.chat.completions.create(model=model, messages=messages, tools=tools, seed=len(system))
        return response.choices[0].message.content


def deployed(provider, old, new, versions=("1", "2")):
    def release(calls, version):
        async def job(ctx, data):
            ctx._state.version = version
            replies = [await ask(*call) for call in calls]
            await ctx.ask("Send?")
            return replies

        return job

    provider.script, task = lambda request: Reply(request.id[-1]), TaskEnvironment(strict_replay=True)
    with pytest.raises(InputRequired):
        task.run(release(old, versions[0]))
    task.answer(True)
    return task.run(release(new, versions[1])), [one["code"] for one in task.warnings]


@pytest.mark.parametrize("way", ["chat", "langchain", "agents", "pydantic"])
def test_an_edited_prompt_and_model_keep_the_response(provider, way):
    assert deployed(provider, [(way, "Be brief.")], [(way, "Be friendly.", "gpt-4o-mini")]) == (["1"], [])


def test_a_changed_message_does_not(provider):
    with pytest.raises(TaskFailed, match="step_changed"):
        deployed(provider, [("chat", "Be brief.")], [("chat", "Be brief.", "gpt-4o", "How?")])


def test_an_inserted_call_does_not_take_the_response_to_another_prompt(provider):
    assert deployed(provider, [("chat", "Praise.")], [("chat", "Criticise."), ("chat", "Praise.")])[0] == ["2", "1"]


@pytest.mark.parametrize("version", ["", "1"])
def test_another_prompt_without_a_new_version_warns(provider, version):
    assert deployed(provider, [("chat", "Text A")], [("chat", "Text B")], [version] * 2) == (["1"], ["input_changed"])


def test_edited_prompts_that_could_be_confused_warn(provider):
    old, new = [("chat", "Praise."), ("chat", "Criticise.")], [("chat", "Criticise!"), ("chat", "Praise!")]
    assert deployed(provider, old, new) == (["1", "2"], ["input_changed"])
