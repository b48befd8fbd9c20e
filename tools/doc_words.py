"""Counts the hand-written words of the manual: `python tools/doc_words.py`. Exits with 1 if it is over a limit.

A word is what `wc -w` counts, so the bars of a table count too. The limits hold for the counts with code blocks.
"""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Final, NamedTuple

ROOT: Final = Path(__file__).resolve().parent.parent
BASELINE: Final = "eb07f9e"
BASELINE_SUBJECTS_WORDS_MAX: Final = 26_000
NEW_PAGE_WORDS_MAX: Final = 700

PAGE: Final = re.compile(r"(?:README|CONTRIBUTING|docs/.+)\.md")
GENERATED_PAGES: Final = ("docs/api.md", "docs/cli.md", "docs/errors.md", "docs/python.md")
GENERATED_PART: Final = re.compile(r"<!-- \w+: written by .*?<!-- end of \w+ -->", re.DOTALL)
CODE_BLOCK: Final = re.compile(r"^ *```.*?^ *```", re.DOTALL | re.MULTILINE)
MOVED_FROM: Final = {
    **{
        f"docs/{name}.md": "state.md"
        for name in ("budgets", "conflicts", "keys", "locks", "negotiation", "people", "transactions")
    },
    "docs/configuration.md": "tuning.md",
    "docs/mutants.md": "trust-mutants.md",
    "docs/testing.md": "trust.md",
    "docs/troubleshooting.md": "emergencies.md",
}
"""Pages whose subject the baseline has under another name: they count toward its total, and have the limit of a new page too."""


class Words(NamedTuple):
    with_code: int
    without_code: int


def main() -> int:
    paths = [ROOT / "README.md", ROOT / "CONTRIBUTING.md", *sorted((ROOT / "docs").rglob("*.md"))]
    pages = count({path.relative_to(ROOT).as_posix(): path.read_text(encoding="utf-8") for path in paths})
    names = filter(PAGE.fullmatch, _git("ls-tree", "-r", "--name-only", BASELINE).splitlines())
    baseline = count({name: _git("show", f"{BASELINE}:{name}") for name in names})
    new = {name: words for name, words in pages.items() if name not in baseline and name not in MOVED_FROM}

    print(f"Left out: {', '.join(GENERATED_PAGES)}, which are generated (with the")
    print("sentences that their generators hold), and generated tables between `<!-- …: written by … -->` and its end.\n")
    print("with code   without")
    for name, words in pages.items():
        _print_sum([words], name + (" (new)" if name in new else f" (from {MOVED_FROM[name]})" if name in MOVED_FROM else ""))
    print()
    kept = _print_sum([words for name, words in pages.items() if name not in new], f"pages and subjects of {BASELINE}, now")
    _print_sum(new.values(), "new pages")
    _print_sum(pages.values(), "all pages")
    _print_sum(baseline.values(), f"all pages at {BASELINE}")

    too_long = [name for name, words in pages.items() if name not in baseline and words.with_code > NEW_PAGE_WORDS_MAX]
    faults = [f"{name}: over {NEW_PAGE_WORDS_MAX} words" for name in too_long]
    if kept.with_code > BASELINE_SUBJECTS_WORDS_MAX:
        faults.append(f"pages and subjects of {BASELINE}: over {BASELINE_SUBJECTS_WORDS_MAX:,} words")
    for fault in faults:
        print(fault)
    return 1 if faults else 0


def count(pages: Mapping[str, str]) -> dict[str, Words]:
    """The words of each page that is not generated, by its path."""
    texts = {name: GENERATED_PART.sub("", text) for name, text in pages.items() if name not in GENERATED_PAGES}
    return {name: Words(len(text.split()), len(CODE_BLOCK.sub("", text).split())) for name, text in texts.items()}


def _print_sum(pages: Collection[Words], label: str) -> Words:
    total = Words(sum(words.with_code for words in pages), sum(words.without_code for words in pages))
    print(f"{total.with_code:9,} {total.without_code:9,}  {label}")
    return total


def _git(*arguments: str) -> str:
    return subprocess.check_output(["git", *arguments], cwd=ROOT, encoding="utf-8")


if __name__ == "__main__":
    sys.exit(main())
