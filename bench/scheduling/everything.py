"""Runs all scheduling benchmarks: `python -m bench.scheduling.everything`.

It prints a table of the targets, published values and baselines, and writes an HTML page. A benchmark whose data folder is
missing, or that this version does not have, is reported as skipped.
"""

import argparse
import importlib.util
import sys
from pathlib import Path
from typing import Any

import orjson

from bench.scheduling.__main__ import SETS
from bench.scheduling.__main__ import main as run_set
from bench.scheduling.contract import ROOT
from bench.scheduling.page import lines, page

FOLDERS = {
    "gap": "gap", "stg": "stg100", "wf": "wfinstances", "openb": "openb", "lublin": "lublin", "ageing": "lublin",
    "azure": "azure_llm",
}  # fmt: skip
"""Each benchmark's data folder below `--data`. Benchmarks that are not listed generate their own input."""


def arguments_of(name: str, data: Path, out: Path, seeds: str | None) -> list[str] | str:
    """Returns the command-line arguments for a benchmark, or a string that explains why it is skipped."""
    if importlib.util.find_spec(f"bench.scheduling.{name}") is None:
        return "this version does not have the set"
    told = [name, "--json", str(out / f"{name}.json")]
    if name in FOLDERS:
        folder = data / FOLDERS[name]
        if not folder.is_dir():
            return f"no data: {folder} is absent"
        told += ["--data", str(folder)]
    return told + (["--seeds", seeds] if seeds else [])


def main() -> int:
    """Runs the benchmarks in turn. If one cannot read its input, the others still run and the exit code is 2."""
    parser = argparse.ArgumentParser(prog="python -m bench.scheduling.everything", description=__doc__)
    parser.add_argument("--data", type=Path, default=ROOT.parent / "shared" / "data", help="folder of the public data sets")
    parser.add_argument("--out", type=Path, default=ROOT / "bench" / "out" / "scheduling", help="folder to write the reports to")
    parser.add_argument("--sets", default=",".join(SETS), help="comma-separated names of the benchmarks to run")
    parser.add_argument("--seeds", help="comma-separated seeds to use instead of each benchmark's defaults, for a quick run")
    told = parser.parse_args()
    told.out.mkdir(parents=True, exist_ok=True)
    reports: list[dict[str, Any]] = []
    skipped: dict[str, str] = {}
    code = 0
    for name in told.sets.split(","):
        arguments = arguments_of(name, told.data, told.out, told.seeds)
        if isinstance(arguments, str):
            skipped[name] = arguments
            continue
        print(f"--- {name}", flush=True)
        ended = run_set(arguments)
        code = code or ended
        if ended == 0:
            reports.append(orjson.loads((told.out / f"{name}.json").read_bytes()))
    print("\n".join(["", *lines(reports, skipped)]))
    (told.out / "index.html").write_text(page(reports, skipped), encoding="utf-8")
    print(f"\n{told.out / 'index.html'} has the pictures")
    return code


if __name__ == "__main__":
    sys.exit(main())
