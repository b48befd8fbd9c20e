"""Puts the generated tables between their markers in the manual."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

from bench.figures.tables import TABLES

ROOT: Final = Path(__file__).resolve().parents[2]
PAGES: Final = ("README.md", "bench/README.md", "docs/reference/performance.md", "docs/operations/capacity.md")
_BLOCK: Final = re.compile(
    r"(<!-- figures: (\w+), written by `python -m bench.figures` -->\n).*?(<!-- end of figures -->)", re.DOTALL
)


def regenerated() -> dict[Path, str]:
    """Returns the text that each page should have."""
    return {ROOT / page: _BLOCK.sub(_filled, (ROOT / page).read_text()) for page in PAGES}


def _filled(block: re.Match[str]) -> str:
    return f"{block[1]}{TABLES[block[2]]()}\n{block[3]}"
