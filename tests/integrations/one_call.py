"""Makes the same model call through each client wrapper and framework adapter."""

import agents
import anthropic
import openai
import pydantic_ai
from langchain_openai import ChatOpenAI

from taskquorum.integrations import anthropic as for_anthropic
from taskquorum.integrations.langgraph import durable_model
from taskquorum.integrations.openai import durable
from taskquorum.integrations.pydantic_ai import TaskquorumDurability
from tests.integrations.fake_provider import ANTHROPIC_MODEL, OPENAI_MODEL

OPENAI_WAYS = ["chat", "responses", "agents", "langchain", "pydantic"]
ANTHROPIC_WAYS = ["anthropic", "pydantic-anthropic"]
WAYS = OPENAI_WAYS + ANTHROPIC_WAYS

agents.set_tracing_disabled(True)


async def ask(way, prompt="Why?", stream=False, limit=None, claude=ANTHROPIC_MODEL):
    """Returns the model's text."""
    messages, limited = [{"role": "user", "content": prompt}], {"max_tokens": limit} if limit else {}
    if way == "langchain":
        return str((await durable_model(ChatOpenAI(model=OPENAI_MODEL, streaming=stream, **limited)).ainvoke(prompt)).text)
    if way.startswith("pydantic"):
        model = f"openai:{OPENAI_MODEL}" if way == "pydantic" else f"anthropic:{claude}"
        async with pydantic_ai.Agent(model, model_settings=limited, capabilities=[TaskquorumDurability(stream=stream)]) as agent:
            return (await agent.run(prompt)).output
    if way == "anthropic":
        async with for_anthropic.durable(anthropic.AsyncAnthropic()) as client:
            reply = await client.messages.create(model=claude, messages=messages, max_tokens=limit or 8_000, stream=stream)
            parts = [event.delta async for event in reply if event.type == "content_block_delta"] if stream else reply.content
            return "".join(part.text for part in parts)
    async with openai.AsyncOpenAI() as client:
        if way == "agents":
            model = agents.OpenAIChatCompletionsModel(OPENAI_MODEL, client)
            agent = agents.Agent("one", model=model, model_settings=agents.ModelSettings(**limited))
            run = agents.Runner.run_streamed(agent, prompt) if stream else await agents.Runner.run(agent, prompt)
            assert not stream or [event async for event in run.stream_events()]
            return run.final_output
        if way == "responses":
            limit = limit or openai.omit
            reply = await durable(client).responses.create(
                model=OPENAI_MODEL, input=prompt, stream=stream, max_output_tokens=limit
            )
            return "".join([getattr(event, "delta", "") async for event in reply]) if stream else reply.output_text
        reply = await durable(client).chat.completions.create(model=OPENAI_MODEL, messages=messages, stream=stream, **limited)
        parts = [choice.delta async for event in reply for choice in event.choices] if stream else [reply.choices[0].message]
        return "".join(part.content or "" for part in parts)
