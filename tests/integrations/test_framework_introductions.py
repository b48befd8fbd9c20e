"""Counts the lines that the guides change in the introductory examples of Pydantic AI and the OpenAI Agents SDK."""

import asyncio
import difflib
import importlib
import re
from pathlib import Path

import pytest

from tests.integrations.fake_provider import TEXT

GUIDES = Path(__file__).parents[2] / "docs" / "integrations"
INTRODUCTIONS = {
    # The example in the docstring of `create_agent`, with the name of an OpenAI model.
    "langchain": """
from langchain.agents import create_agent
def check_weather(location: str) -> str:
    '''Return the weather forecast for the specified location.'''
    return f"It's always sunny in {location}"
graph = create_agent(
    model="openai:gpt-4o",
    tools=[check_weather],
    system_prompt="You are a helpful assistant",
)
inputs = {"messages": [{"role": "user", "content": "what is the weather in sf"}]}
for chunk in graph.stream(inputs, stream_mode="updates"):
    print(chunk)
""",
    "langgraph": """
from langgraph.graph import StateGraph, MessagesState, START, END
def mock_llm(state: MessagesState):
    return {"messages": [{"role": "ai", "content": "hello world"}]}
graph = StateGraph(MessagesState)
graph.add_node(mock_llm)
graph.add_edge(START, "mock_llm")
graph.add_edge("mock_llm", END)
graph = graph.compile()
graph.invoke({"messages": [{"role": "user", "content": "hi!"}]})
""",
    "pydantic-ai": """
from pydantic_ai import Agent
agent = Agent(
    "anthropic:claude-fable-5-2",
    name="hello_world_agent",
    instructions="Be concise, reply with one sentence.",
)
result = agent.run_sync('Where does "hello world" come from?')
print(result.output)
""",
    "openai-agents": """
from agents import Agent, Runner
agent = Agent(name="Assistant", instructions="You are a helpful assistant")
result = Runner.run_sync(agent, "Write a haiku about recursion in programming.")
print(result.final_output)
""",
}


@pytest.mark.parametrize("guide", INTRODUCTIONS)
def test_at_most_five_lines_change_and_the_guide_marks_them(guide):
    program = re.search(r'```python title="agent.py"\n(.*?)if __name__', (GUIDES / f"{guide}.md").read_text(), re.DOTALL)[1]
    before, after = ([line for line in text.splitlines() if line] for text in (INTRODUCTIONS[guide], program))
    edits = [edit for edit in difflib.SequenceMatcher(None, before, after).get_opcodes() if edit[0] != "equal"]
    assert sum(max(old_end - old, new_end - new) for _, old, old_end, new, new_end in edits) <= 5
    assert [line for *_, new, new_end in edits for line in after[new:new_end]] == [one for one in after if "# Changed." in one]


@pytest.mark.parametrize(
    ("example", "approvals", "requests"),
    [("pydantic_ai_refund", 1, 2), ("langchain_refund", 1, 2), ("langgraph_review", 2, 1)],
)
def test_the_example(provider, cluster, monkeypatch, example, approvals, requests):
    monkeypatch.syspath_prepend(GUIDES.parents[1] / "examples")  # LangGraph looks up the annotations of a state in its module.
    outcome = asyncio.run(asyncio.wait_for(importlib.import_module(example).main(cluster.url), 100))
    assert (outcome["reply"], len(outcome["approved"]), len(provider.requests)) == (TEXT, approvals, requests)
    assert "refund" not in example or "refund" in str(outcome["approved"]).lower()
