"""Checks that the model clients and framework adapters use the SDK as a user's own adapter could."""

import re
from pathlib import Path

import pytest

import taskquorum.integrations

ROOT = Path(taskquorum.integrations.__file__).parent
ADAPTERS = ("openai", "anthropic", "pydantic_ai", "langchain", "langgraph", "openai_agents")


@pytest.mark.parametrize("name", [*ADAPTERS, "models"])
def test_no_private_part_of_the_sdk_is_used(name: str) -> None:
    source = "".join(path.read_text() for path in (ROOT / name).glob("*.py"))
    assert source and not re.findall(r"(?:ctx|current\(\))\._\w+", source)
    # `models` is itself the public layer on which adapters are built, and shares helpers with the steps.
    assert name == "models" or not re.findall(r"(?:from|import) taskquorum\.agent\b.*", source)
