"""The column of Pydantic AI."""

import functools
import os
from dataclasses import replace

from openai import AsyncOpenAI
from pydantic_ai import Agent
from pydantic_ai.capabilities import ProcessHistory
from pydantic_ai.messages import ModelRequest, SystemPromptPart, UserPromptPart
from pydantic_ai.models.anthropic import AnthropicModel
from pydantic_ai.models.openai import OpenAIChatModel, OpenAIResponsesModel
from pydantic_ai.providers.anthropic import AnthropicProvider
from pydantic_ai.providers.deepseek import DeepSeekProvider

from taskquorum.integrations.pydantic_ai import TaskquorumDurability, chat_turn
from tests.typescript.chat_agents.common import (
    MODEL_NAMES,
    audit,
    cite,
    credit,
    escalate,
    has_fewer_tools,
    instructions,
    lookup,
    provider,
    refund,
    serve,
)


def model_of(name):
    match name:
        case "anthropic":
            return AnthropicModel(
                MODEL_NAMES[name], provider=AnthropicProvider(base_url=os.environ["OPENAI_BASE_URL"], api_key="none")
            )
        case "deepseek":
            return OpenAIChatModel(MODEL_NAMES[name], provider=DeepSeekProvider(openai_client=AsyncOpenAI()))
        case "openai":
            return OpenAIResponsesModel(MODEL_NAMES[name])
    return "openai-chat:gpt-4o"


def new_agent(name, model):
    agent = Agent(
        model,
        name=name,
        model_settings={"max_tokens": 2_000},
        capabilities=[TaskquorumDurability(stream=True, retry=1)],
    )
    agent.system_prompt(lambda _: instructions())
    return agent


delegate = new_agent("delegate", model_of(None))


async def ask_delegate(prompt):
    return (await delegate.run(prompt)).output


async def consult(order: int) -> str:
    return await ask_delegate("Is this fraud?")


@functools.cache
def assistant_for(name, without_consult):
    assistant = new_agent("assistant", model_of(name))
    tools = (lookup, refund, credit, escalate, cite, consult)
    for tool in tools[:-1] if without_consult else tools:
        assistant.tool_plain(requires_approval=tool in (refund, credit))(tool)
    return assistant


async def act(messages):
    await audit()
    return messages


async def summarise(messages):
    summary = await delegate.run(f"Summarise {len(messages)} messages.")
    return [ModelRequest([SystemPromptPart(summary.output)]), messages[-1]]


def mask(messages):
    def masked(part):
        return replace(part, content=part.content.replace("4111", "****")) if isinstance(part, UserPromptPart) else part

    return [replace(message, parts=[masked(part) for part in message.parts]) for message in messages]


def reject(messages):
    raise ValueError("The guardrail has tripped.")


def run_turn(ctx, data, processor, **options):
    process = {"act": act, "summarise": summarise, "mask": mask, "reject": reject}.get(processor)
    assistant = assistant_for(provider(), has_fewer_tools())
    return chat_turn(ctx, data, assistant, capabilities=[ProcessHistory(process)] if process else [], **options)


serve(run_turn, ask_delegate)
