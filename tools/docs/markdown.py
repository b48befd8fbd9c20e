"""Markdown helpers for the page generators."""

import re
import textwrap
from collections.abc import Iterable, Sequence
from functools import cache

from tools.docs import ROOT


def _code_in_cell(span: re.Match[str]) -> str:
    """Writes a code span that contains a bar as HTML, because GitHub and the website escape bars in code differently."""
    if "|" not in span[1]:
        return span[0]
    return "<code>" + re.sub(r"[|<>&*]", lambda special: f"&#{ord(special[0])};", span[1]) + "</code>"


def cell(text: str) -> str:
    """Returns the text on one line and with its bars escaped, for use in a table."""
    return re.sub(r"`([^`]+)`", _code_in_cell, " ".join(text.split())).replace("|", "\\|")


@cache
def _title(path: str) -> str:
    """Returns the first heading of a page in docs/."""
    return (ROOT / "docs" / path).read_text(encoding="utf-8").partition("\n")[0].removeprefix("# ")


def linked(text: str) -> str:
    """Turns each path of a page, such as `docs/guides/graphs.md`, into a link from a page in docs/reference."""
    pattern = r"`?\bdocs/([\w-]+/[\w-]+\.md)(#[\w-]+)?`?"
    return re.sub(pattern, lambda path: f"[{_title(path[1])}](../{path[1]}{path[2] or ''})", text)


def table(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Returns a Markdown table without a final line break."""
    lines = [f"| {' | '.join(columns)} |", "|---" * len(columns) + "|"]
    return "\n".join([*lines, *(f"| {' | '.join(map(cell, row))} |" for row in rows)])


def wrapped(text: str) -> str:
    """Returns the paragraph in lines of at most 130 characters."""
    return textwrap.fill(" ".join(text.split()), 130, break_long_words=False, break_on_hyphens=False)
