"""Checks docs/internals/invariants.md against the code: every cited rule exists, and every rule is cited and has a test."""

import os
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
PAGE = ROOT / "docs" / "internals" / "invariants.md"
MUTANTS = ROOT / "rust" / "testing" / "mutant" / "src" / "list.rs"

SUFFIXES = frozenset({"", ".js", ".md", ".patch", ".pxi", ".py", ".pyi", ".pyx", ".rs", ".sh", ".toml", ".txt", ".yaml", ".yml"})
GENERATED = frozenset({"__pycache__", "artifacts", "build", "corpus", "dist", "node_modules", "out", "site", "target"})

CITATION = re.compile(r"invariants\.md(?:#|: )([a-z]+(?:-[a-z]+)+(?:, [a-z]+(?:-[a-z]+)+)*)")
BROKEN_CITATION = re.compile(r"invariants\.md:(?! [a-z]+-).*")
"""Matches a citation that is not followed by a rule name."""
LINE_WRAP = re.compile(r"(?<=[:,])\n[ \t]*(?:(?://[/!]?|#:?)[ \t]*)?(?=[a-z]+-[a-z])")
"""Matches the line break, indentation and comment marker in front of a rule name that is wrapped onto the next line."""
NO_SUCH_DOCUMENT = re.compile(r"\b(?:DESIGN|SCHEDULING|TRUST)\b.*|\bAPI\.md\b.*|\bSTYLE(?::| §| rule).*")
EVIDENCE = re.compile(r"`([\w./-]+\.(?:py|rs|txt))(?:::(\w+))?`")


@cache
def sources() -> dict[str, str]:
    """Returns the content of every text file in the checkout except this one, by path."""

    def paths() -> Iterator[Path]:
        for folder, inside, names in os.walk(ROOT):
            inside[:] = [name for name in inside if name not in GENERATED and (name[0] != "." or name in {".ci", ".github"})]
            yield from (Path(folder, name) for name in names if Path(name).suffix in SUFFIXES and name[0] != ".")

    return {str(path.relative_to(ROOT)): path.read_text(errors="replace") for path in paths() if path != Path(__file__).resolve()}


def rules() -> dict[str, str]:
    """Returns the text of each rule, by name."""
    parts = re.split(r"^### (.+)\n", PAGE.read_text(), flags=re.MULTILINE)
    return {name: text.split("\n## ")[0] for name, text in zip(parts[1::2], parts[2::2], strict=True)}


def unwrap(text: str) -> str:
    """Returns the text with each wrapped citation joined into one line."""
    return LINE_WRAP.sub(" ", text)


def cited(in_code: bool) -> set[str]:
    files = (text for path, text in sources().items() if not (in_code and path.endswith(".md")))
    return {name for text in files for names in CITATION.findall(unwrap(text)) for name in names.split(", ")}


@pytest.mark.parametrize("start", ["//! ", "    /// ", "//!   ", "    # ", "    "])
def test_a_citation_can_be_wrapped(start: str) -> None:
    text = unwrap(f"See invariants.md:\n{start}first-rule,\n{start}second-rule.")
    assert CITATION.findall(text) == ["first-rule, second-rule"] and not BROKEN_CITATION.search(text)


def test_every_cited_rule_exists() -> None:
    assert cited(in_code=False) - rules().keys() == set()


def test_every_rule_is_cited_by_code() -> None:
    assert rules().keys() - cited(in_code=True) == set()


def test_the_tests_and_mutants_of_each_rule_exist() -> None:
    mutants = set(re.findall(r'"([a-z]+(?:-[a-z]+)+)"', MUTANTS.read_text()))
    for rule, text in rules().items():
        _, _, tested_by = text.partition("**Tested by:**")
        evidence = EVIDENCE.findall(tested_by)
        assert evidence, f"{rule} names no test"
        for path, function in evidence:
            assert (ROOT / path).is_file(), f"{rule}: {path}"
            defined = re.search(rf"\b(?:def|fn) {function}\b", (ROOT / path).read_text())
            assert not function or defined, f"{rule}: {path}::{function}"
        named = re.findall(r"`([a-z]+(?:-[a-z]+)+)`", tested_by)
        assert set(named) <= mutants, f"{rule}: {set(named) - mutants}"


def test_no_citation_is_malformed_or_names_a_missing_document() -> None:
    wrong = [
        f"{path}: {found}"
        for path, text in sources().items()
        for pattern in (NO_SUCH_DOCUMENT, BROKEN_CITATION)
        for found in pattern.findall(unwrap(text))
    ]
    assert wrong == []
