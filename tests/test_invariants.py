"""docs/invariants.md and the comments that cite it belong together: each cited rule exists, each rule is cited and has a test."""

import os
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
PAGE = ROOT / "docs" / "invariants.md"
MUTANTS = ROOT / "rust" / "mutant" / "src" / "list.rs"

SUFFIXES = frozenset({"", ".js", ".md", ".patch", ".pxi", ".py", ".pyi", ".pyx", ".rs", ".sh", ".toml", ".txt", ".yaml", ".yml"})
GENERATED = frozenset({"__pycache__", "artifacts", "build", "corpus", "dist", "node_modules", "out", "target"})

CITATION = re.compile(r"invariants\.md(?:#|: )([a-z]+(?:-[a-z]+)+(?:, [a-z]+(?:-[a-z]+)+)*)")
BROKEN_CITATION = re.compile(r"invariants\.md:(?! [a-z]+-).*")
"""A name on the next line, for instance: a search would not find it."""
NO_SUCH_DOCUMENT = re.compile(r"\b(?:DESIGN|SCHEDULING|TRUST)\b.*|\bAPI\.md\b.*|\bSTYLE(?::| §| rule).*")
EVIDENCE = re.compile(r"`([\w./-]+\.(?:py|rs|txt))(?:::(\w+))?`")


@cache
def sources() -> dict[str, str]:
    """The text files of the checkout but this one, by path."""

    def paths() -> Iterator[Path]:
        for folder, inside, names in os.walk(ROOT):
            inside[:] = [name for name in inside if name not in GENERATED and (name[0] != "." or name in {".ci", ".github"})]
            yield from (Path(folder, name) for name in names if Path(name).suffix in SUFFIXES and name[0] != ".")

    return {str(path.relative_to(ROOT)): path.read_text(errors="replace") for path in paths() if path != Path(__file__).resolve()}


def rules() -> dict[str, str]:
    """What the pages that the index links to say of each rule, by name."""
    pages = dict.fromkeys(re.findall(r"\((invariants-\w+\.md)#", PAGE.read_text()))
    parts = re.split(r"^## (.+)\n", "".join((PAGE.parent / page).read_text() for page in pages), flags=re.MULTILINE)
    return {name: text.split("\n# ")[0] for name, text in zip(parts[1::2], parts[2::2], strict=True)}


def cited(in_code: bool) -> set[str]:
    files = (text for path, text in sources().items() if not (in_code and path.endswith(".md")))
    return {name for text in files for names in CITATION.findall(text) for name in names.split(", ")}


def test_every_cited_rule_exists() -> None:
    assert cited(in_code=False) - rules().keys() == set()


def test_every_rule_is_cited_by_code() -> None:
    assert rules().keys() - cited(in_code=True) == set()


def test_the_index_lists_every_rule_in_order() -> None:
    assert re.findall(r"\[([a-z-]+)\]\(invariants-\w+\.md#\1\)", PAGE.read_text()) == list(rules())


def test_what_holds_a_rule_exists() -> None:
    mutants = set(re.findall(r'"([a-z]+(?:-[a-z]+)+)"', MUTANTS.read_text()))
    for rule, text in rules().items():
        _, _, held_by = text.partition("*Held by*")
        evidence = EVIDENCE.findall(held_by)
        assert evidence, f"{rule} names no test"
        for path, function in evidence:
            assert (ROOT / path).is_file(), f"{rule}: {path}"
            defined = re.search(rf"\b(?:def|fn) {function}\b", (ROOT / path).read_text())
            assert not function or defined, f"{rule}: {path}::{function}"
        named = re.findall(r"`([a-z]+(?:-[a-z]+)+)`", held_by)
        assert set(named) <= mutants, f"{rule}: {set(named) - mutants}"


def test_nothing_cites_a_document_that_is_not_there() -> None:
    wrong = [
        f"{path}: {found}"
        for path, text in sources().items()
        for pattern in (NO_SUCH_DOCUMENT, BROKEN_CITATION)
        for found in pattern.findall(text)
    ]
    assert wrong == []
