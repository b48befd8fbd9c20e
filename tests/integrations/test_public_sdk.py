"""Checks that no integration reaches into a task's context. importlinter.toml checks their imports."""

import re
from pathlib import Path

import taskquorum.integrations


def test_no_private_part_of_a_context_is_used() -> None:
    sources = {path: path.read_text() for path in Path(taskquorum.integrations.__file__).parent.rglob("*.py")}
    assert sources
    assert not [path for path, source in sources.items() if re.search(r"(?:ctx|current\(\))\._\w+", source)]
