"""The column of the OpenAI Agents SDK."""

import asyncio

import agents
from agents.run import ModelInputData
from openai import AsyncOpenAI

from taskquorum.integrations.openai_agents import chat_turn, make_runs_durable
from tests.typescript.chat_agents.common import (
    MODEL_NAMES,
    audit,
    cite,
    credit,
    escalate,
    has_fewer_tools,
    instructions,
    lookup,
    masked,
    provider,
    refund,
    serve,
)

agents.set_tracing_disabled(True)
make_runs_durable(retry=1)
delegate = agents.Agent(
    "delegate", instructions=lambda _context, _agent: instructions(), model="gpt-4o", model_settings={"max_tokens": 2_000}
)


async def ask_delegate(prompt):
    result = agents.Runner.run_streamed(delegate, prompt)
    async for _ in result.stream_events():
        pass
    return result.final_output


async def consult(order: int) -> str:
    return await ask_delegate("Is this fraud?")


async def summarise(history, prompt):
    return [{"role": "system", "content": await ask_delegate(f"Summarise {len(history + prompt)} messages.")}, *prompt]


@agents.input_guardrail
async def reject(*_):
    await asyncio.sleep(0.1)
    return agents.GuardrailFunctionOutput(None, tripwire_triggered=True)


def mask(call):
    return ModelInputData(masked(call.model_data.input), call.model_data.instructions)


async def act(history, prompt):
    await audit()
    return history + prompt


functions = (lookup, refund, credit, escalate, cite, consult)
tools = [agents.function_tool(one, needs_approval=one in (refund, credit)) for one in functions]
client = AsyncOpenAI()
MODELS = {name: agents.OpenAIChatCompletionsModel(MODEL_NAMES[name], client) for name in ("gemini", "deepseek", "mistral")}
PROCESSORS = {
    "act": {"session_input_callback": act},
    "summarise": {"session_input_callback": summarise},
    "mask": {"call_model_input_filter": mask},
    "reject": {"input_guardrails": [reject]},
}


def run_turn(ctx, data, processor, **options):
    config = {"tool_not_found_behavior": "return_error_to_model", **PROCESSORS.get(processor, {})}
    offered = tools[:-1] if has_fewer_tools() else tools
    assistant = delegate.clone(name="assistant", tools=offered, model=MODELS.get(provider(), delegate.model))
    return chat_turn(ctx, data, assistant, run_config=config, max_turns=30, **options)


serve(run_turn, ask_delegate)
