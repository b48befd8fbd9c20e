"""The pages of docs/ that programs write are as their generators make them from today's code."""

import runpy
from collections.abc import Callable
from pathlib import Path

import pytest

DOCS = Path(__file__).parents[1] / "docs"
GENERATORS: dict[str, Callable[[], str]] = runpy.run_path(str(DOCS / "generated.py"))["generators"]()


@pytest.mark.parametrize("name", GENERATORS)
def test_the_page_is_what_its_generator_makes(name: str) -> None:
    written = (DOCS / name).read_text(encoding="utf-8")
    assert written == GENERATORS[name](), f"write it again: .venv/bin/python docs/generated.py {name}"
