"""Stores the figures of a published benchmark in bench/results, together with the commit and the machine that gave them."""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path
from typing import Any, Final

from tests.support.checkout import ROOT, describe_commit

FOLDER: Final = ROOT / "bench" / "results"
VARIABLE: Final = "BENCH_FIGURES"
"""Names the file to which a running benchmark adds its figures. Only `python -m bench.figures` sets it."""


def measured_commit() -> str:
    """Returns the commit that is checked out, followed by `-dirty` if more than pages and results have changed since."""
    commit = describe_commit()
    if commit is None:
        return "unknown"
    compare = ["git", "diff", "--quiet", "HEAD", "--", ".", ":!*.md", ":!bench/results"]
    is_changed = subprocess.call(compare, cwd=ROOT) != 0
    return f"{commit}-dirty" if is_changed else commit


def publish(**figures: Any) -> None:
    """Hands figures to the run that has started this benchmark, if there is one."""
    if path := os.environ.get(VARIABLE):
        with Path(path).open("a") as file:
            print(json.dumps(figures), file=file)


def store(name: str, origin: dict[str, Any], published: Path) -> None:
    figures: dict[str, Any] = {}
    for line in published.read_text().splitlines():
        figures |= json.loads(line, parse_float=lambda text: float(f"{float(text):.5g}"))
    FOLDER.mkdir(exist_ok=True)
    (FOLDER / f"{name}.json").write_text(json.dumps({**origin, "figures": figures}, indent=1, ensure_ascii=False) + "\n")


def load(name: str) -> dict[str, Any]:
    stored: dict[str, Any] = json.loads((FOLDER / f"{name}.json").read_text())
    return stored
