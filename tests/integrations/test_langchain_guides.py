"""Runs the examples for LangChain and LangGraph, and counts the lines that their guides change in the introductory examples."""

import asyncio
import difflib
import importlib
import re
from pathlib import Path

import pytest

from tests.integrations.fake_provider import TEXT

ROOT = Path(__file__).parents[2]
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
}


@pytest.mark.parametrize("guide", INTRODUCTIONS)
def test_at_most_five_lines_change_and_the_guide_marks_them(guide):
    page = (ROOT / "docs" / "integrations" / f"{guide}.md").read_text()
    program = re.search(r'```python title="agent.py"\n(.*?)if __name__', page, re.DOTALL)[1]
    before, after = ([line for line in text.splitlines() if line] for text in (INTRODUCTIONS[guide], program))
    edits = [edit for edit in difflib.SequenceMatcher(None, before, after).get_opcodes() if edit[0] != "equal"]
    assert sum(max(old_end - old, new_end - new) for _, old, old_end, new, new_end in edits) <= 5
    assert [line for *_, new, new_end in edits for line in after[new:new_end]] == [one for one in after if "# Changed." in one]


@pytest.mark.parametrize(("example", "approvals", "requests"), [("langchain_refund", 1, 2), ("langgraph_review", 2, 1)])
def test_the_example(provider, cluster, monkeypatch, example, approvals, requests):
    monkeypatch.syspath_prepend(ROOT / "examples")  # LangGraph looks up the annotations of a state in its module.
    outcome = asyncio.run(asyncio.wait_for(importlib.import_module(example).main(cluster.url), 100))
    assert (outcome["reply"], len(outcome["approved"]), len(provider.requests)) == (TEXT, approvals, requests)
