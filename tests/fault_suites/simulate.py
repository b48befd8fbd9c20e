"""Runs the simulator's seeds in chunks, and records each chunk so that a long campaign can be resumed.

    python -m tests.fault_suites.simulate BINARY --seeds N --first K [--profile all] [--voters 3,5,7] [--threads 2]

Results go to `tests/fault_suites/out/sim.jsonl`. The last line printed is `n seeds run, v violations`, which does not include
earlier invocations. The seed selects the profile and the number of voters in rotation, so the defaults cover all of them evenly.
"""

import argparse
import json
import os
import subprocess
import sys
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from tests.fault_suites import results

DEFAULT = ("all", "3,5,7")
CHUNK = 500


def shape_of(profile: str, voters: str) -> str:
    """Returns the label under which results are recorded. It is empty for the default profiles and voters."""
    return "" if (profile, voters) == DEFAULT else f"{profile} {voters}"


def recorded(out: Path, shape: str) -> set[int]:
    """Returns the seeds that have already been run with this shape."""
    seeds: set[int] = set()
    for line in results.lines(out, "sim"):
        if line["counts"].get("shape", "") == shape:
            seeds.update(range(line["seed"], line["seed"] + line["seeds"]))
    for campaign in results.campaigns():
        if (campaign["suite"], campaign["shape"]) == ("sim", shape):
            seeds.update(seed for first, last in campaign["ranges"] for seed in range(first, last + 1))
    return seeds


def chunks(todo: list[int], longest: int) -> list[tuple[int, int]]:
    """Splits seeds into (first, count) ranges of at most `longest` consecutive seeds."""
    found: list[tuple[int, int]] = []
    for first, last in results.ranges(todo):
        found += [(at, min(longest, last + 1 - at)) for at in range(first, last + 1, longest)]
    return found


def run_chunk(arguments: argparse.Namespace, first: int, count: int) -> dict[str, Any]:
    """Runs the simulator on one chunk, prints any violations, and returns its counts.

    Raises `RuntimeError` if the simulator exits without printing counts.
    """
    command = [arguments.binary, "--first", str(first), "--seeds", str(count), "--threads", str(arguments.threads), "--json"]
    command += ["--profile", arguments.profile, "--voters", arguments.voters]
    ended = subprocess.run(command, capture_output=True, text=True, check=False, timeout=7_200)
    counted = None
    for text in ended.stdout.splitlines():
        if text.startswith("{"):
            counted = json.loads(text)
        elif "VIOLATION" in text or text.startswith("  "):
            print(text, flush=True)
    if counted is None:
        raise RuntimeError(
            f"{' '.join(command)} exited with code {ended.returncode} and printed no counts: {ended.stderr.strip()}"
        )
    return dict(counted)


def main() -> int:
    """Runs the seeds that are not yet recorded. Returns 1 if any of them violates an invariant."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("binary")
    parser.add_argument("--seeds", type=int, default=1_000)
    parser.add_argument("--first", type=int, default=1)
    parser.add_argument("--profile", default=DEFAULT[0])
    parser.add_argument("--voters", default=DEFAULT[1])
    parser.add_argument("--threads", type=int, default=os.cpu_count() or 1)
    parser.add_argument("--chunk", type=int, default=CHUNK)
    parser.add_argument("--out", type=Path, default=results.OUT)
    arguments = parser.parse_args()
    shape = shape_of(arguments.profile, arguments.voters)
    known, violations = recorded(arguments.out, shape), 0
    wanted = range(arguments.first, arguments.first + arguments.seeds)
    todo = [seed for seed in wanted if seed not in known]
    commit, machine = results.commit(), results.machine()
    if len(todo) < len(wanted):
        print(f"sim: {len(wanted) - len(todo)} of {len(wanted)} seeds are already recorded, {len(todo)} to go", flush=True)
    for first, count in chunks(todo, arguments.chunk):
        counted = run_chunk(arguments, first, count)
        violations += counted["violations"]
        line = {
            "suite": "sim",
            "seed": first,
            "seeds": count,
            "result": "violation" if counted["violations"] else "ok",
            "violations": counted["violations"],
            "counts": {**counted["counts"], "shape": shape},
            "seconds": counted["seconds"],
            "commit": commit,
            "machine": machine,
            "at": datetime.now(UTC).isoformat(timespec="seconds"),
        }
        results.append(arguments.out, "sim", line)
        rate = count / max(counted["seconds"], 0.001)
        print(f"sim: seeds {first}–{first + count - 1}: {counted['violations']} violations, {rate:.1f} seeds/s", flush=True)
    print(f"{len(todo)} seeds run, {violations} violations")
    return 1 if violations else 0


if __name__ == "__main__":
    sys.exit(main())
