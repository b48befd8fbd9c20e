"""Runs one scheduling benchmark: `python -m bench.scheduling SET --data DIR --json OUT`.

The exit code is 2 if the input cannot be read, and otherwise 0, even if
targets are missed.
"""

import argparse
import importlib
import sys
from pathlib import Path

from bench.scheduling.contract import BadInput, Decisions, Request
from taskquorum_server.scheduling.warmup import warm

SETS = ("gap", "stg", "wf", "openb", "lublin", "ageing", "azure", "match", "bind", "fair", "balance", "kernels")


def _numbers(text: str) -> tuple[int, ...]:
    return tuple(int(part) for part in text.split(","))


def main(arguments: list[str] | None = None) -> int:
    """Runs one benchmark and returns the exit code."""
    parser = argparse.ArgumentParser(prog="python -m bench.scheduling", description=__doc__)
    parser.add_argument("set", choices=SETS)
    parser.add_argument("--data", type=Path, help="folder with the benchmark's input files")
    parser.add_argument("--json", type=Path, required=True, help="file to write the JSON report to")
    parser.add_argument("--decisions", type=Path, help="file to write the decisions to, one JSON line each")
    parser.add_argument("--seeds", type=_numbers, help="comma-separated seeds")
    parser.add_argument("--starts", type=_numbers, help="comma-separated first rows of the job sequences")
    parser.add_argument("--budget-ms", type=float, help="time limit for one decision, in milliseconds")
    told = parser.parse_args(arguments)
    run = importlib.import_module(f"bench.scheduling.{told.set}").run
    warm()
    file = told.decisions.open("wb") if told.decisions else None
    try:
        report = run(Request(told.data, told.seeds, told.starts, told.budget_ms, Decisions(file)))
    except BadInput as error:
        print(f"{told.set}: {error}", file=sys.stderr)
        return 2
    finally:
        if file is not None:
            file.close()
    told.json.write_bytes(report.json())
    print(report.text())
    return 0


if __name__ == "__main__":
    sys.exit(main())
