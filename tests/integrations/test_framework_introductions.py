"""Counts the lines that the guides change in the introductory examples of Pydantic AI and the OpenAI Agents SDK."""

import difflib
import re
from pathlib import Path

import pytest

GUIDES = Path(__file__).parents[2] / "docs" / "integrations"
INTRODUCTIONS = {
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
