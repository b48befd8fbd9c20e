"""The column of Pydantic AI."""

from dataclasses import replace

from pydantic_ai import Agent
from pydantic_ai.capabilities import ProcessHistory
from pydantic_ai.messages import ModelRequest, SystemPromptPart, UserPromptPart

from taskquorum.integrations.pydantic_ai import TaskquorumDurability, chat_turn
from tests.typescript.chat_agents.common import credit, escalate, instructions, lookup, refund, serve


def new_agent(name):
    agent = Agent(
        "openai-chat:gpt-4o",
        name=name,
        model_settings={"max_tokens": 2_000},
        capabilities=[TaskquorumDurability(stream=True, retry=1)],
    )
    agent.system_prompt(lambda _: instructions())
    return agent


assistant = new_agent("assistant")
delegate = new_agent("delegate")
for tool in (lookup, refund, credit, escalate):
    assistant.tool_plain(requires_approval=tool in (refund, credit))(tool)


@assistant.tool_plain
async def consult(order: int) -> str:
    return (await delegate.run("Is this fraud?")).output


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
    process = {"summarise": summarise, "mask": mask, "reject": reject}.get(processor)
    return chat_turn(ctx, data, assistant, capabilities=[ProcessHistory(process)] if process else [], **options)


serve(run_turn)
