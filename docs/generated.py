"""Writes the pages that are made from the code: `.venv/bin/python docs/generated.py`, or only those named (`cli.md`).

Each `NAME_page.py` beside this file makes the page `NAME.md`: its function `page()` returns the whole text. A new generator is
found by its name; `tests/test_generated_pages.py` compares every page with what its generator makes.
"""

from __future__ import annotations

import re
import sys
import textwrap
from collections.abc import Callable, Iterable, Sequence
from importlib import import_module
from pathlib import Path
from typing import Final

DOCS: Final = Path(__file__).resolve().parent


def generators() -> dict[str, Callable[[], str]]:
    """By page, `api.md` and so on: the function that returns its text."""
    return {f"{path.stem.removesuffix('_page')}.md": _function(path.stem) for path in sorted(DOCS.glob("*_page.py"))}


def _function(module: str) -> Callable[[], str]:
    def page() -> str:
        if str(DOCS) not in sys.path:
            sys.path.insert(0, str(DOCS))
        text: str = import_module(module).page()
        return text

    return page


def cell(text: str) -> str:
    """Text that can stand in a table."""
    return " ".join(text.split()).replace("|", "\\|")


def linked(text: str) -> str:
    """Text in which the names of pages (`docs/graphs.md`) are links."""
    return re.sub(r"docs/([\w-]+\.md)", r"[\1](\1)", text)


def table(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """A table of Markdown, without a line end."""
    lines = [f"| {' | '.join(columns)} |", "|---" * len(columns) + "|"]
    return "\n".join([*lines, *(f"| {' | '.join(map(cell, row))} |" for row in rows)])


def wrapped(text: str, indent: str = "", first: str | None = None) -> str:
    """A paragraph in lines of at most 130 characters; `first` begins the first line in place of `indent`."""
    begin = indent if first is None else first
    return textwrap.fill(
        " ".join(text.split()),
        130,
        initial_indent=begin,
        subsequent_indent=indent,
        break_long_words=False,
        break_on_hyphens=False,
    )


def main(names: Sequence[str]) -> None:
    """Writes the pages named, or all."""
    known = generators()
    for name in names or known:
        (DOCS / name).write_text(known[name](), encoding="utf-8")


if __name__ == "__main__":
    main(sys.argv[1:])
