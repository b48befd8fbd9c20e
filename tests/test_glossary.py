"""The glossary: its terms are in order, and the files, calls and fields that it names exist."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[1]
ROW = re.compile(r"^\| (?P<term>[^|]+) \| (?P<meaning>[^|]+) \| (?P<code>[^|]+) \| (?P<api>[^|]*)\|$", re.MULTILINE)
QUOTED = re.compile(r"`([^`]+)`")

pytestmark = pytest.mark.parametrize("page", ["glossary.md", "glossary-state.md"])


def rows(page: str) -> list[re.Match[str]]:
    header, *found = ROW.finditer((ROOT / "docs" / page).read_text())
    assert header["term"] == "term" and len(found) >= 20, "rows are not recognised"
    return found


def test_terms_are_in_alphabetical_order(page: str) -> None:
    terms = [row["term"].casefold() for row in rows(page)]
    assert terms == sorted(set(terms))


def test_what_a_row_names_exists(page: str) -> None:
    api = (ROOT / "docs" / "api.md").read_text()
    for row in rows(page):
        files = QUOTED.findall(row["code"])
        assert files, row["term"]
        assert [file for file in files if not (ROOT / file).is_file()] == [], row["term"]
        shown = [f"`{name.replace(' /', ' /api/v1/')}`" for name in QUOTED.findall(row["api"])]
        assert [name for name in shown if name not in api] == [], row["term"]
