"""Stores the results of runs, as raw JSON lines in tests/fault_suites/out/ and as totals in tests/fault_suites/results.json.

A line has the fields `suite`, `seed`, `seeds` (the number of seeds, 1 by default), `result` (`ok`, `violation` or `error`),
`counts`, `seconds`, `commit`, `machine` and `at`. A *campaign* is the sum of the lines for one suite, commit and machine. Seeds
that are recorded in either place are not run again, so an interrupted campaign can be resumed, even in another checkout.
"""

import json
import os
import platform
import sys
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from tests.support.checkout import describe_commit
from tests.support.compact_json import compact_json

ROOT = Path(__file__).resolve().parents[2]
OUT = ROOT / "tests" / "fault_suites" / "out"
CAMPAIGNS = ROOT / "tests" / "fault_suites" / "results.json"


def commit() -> str:
    """Returns the commit that the installed build was made from, followed by `+` if there were uncommitted changes.

    `make build` records the commit in the virtual environment. If it is not recorded there, as for the simulator, the checkout's
    commit is used.
    """
    noted = Path(sys.prefix) / ".built-from"
    if noted.exists():
        return noted.read_text().strip()
    return describe_commit("--abbrev=9", "--dirty=+") or "unknown"


def machine() -> str:
    """Returns a short description of this machine's CPU and kernel."""
    model = platform.processor() or platform.machine()
    for line in Path("/proc/cpuinfo").read_text().splitlines() if Path("/proc/cpuinfo").exists() else []:
        if line.startswith("model name"):
            model = line.split(":", 1)[1].strip()
            break
    return f"{model}, {os.cpu_count()} cores, {platform.system()} {platform.release().split('-')[0]}"


def append(out: Path, suite: str, line: dict[str, Any]) -> None:
    """Appends one result line and syncs it to disk."""
    out.mkdir(parents=True, exist_ok=True)
    with (out / f"{suite}.jsonl").open("a") as file:
        file.write(json.dumps(line) + "\n")
        file.flush()
        os.fsync(file.fileno())


def lines(out: Path, suite: str) -> Iterator[dict[str, Any]]:
    """Yields a suite's result lines, skipping any line that an interruption left incomplete."""
    path = out / f"{suite}.jsonl"
    for text in path.read_text().splitlines() if path.exists() else []:
        try:
            yield json.loads(text)
        except json.JSONDecodeError:
            continue


def campaigns() -> list[dict[str, Any]]:
    """Returns the recorded campaigns."""
    loaded: list[dict[str, Any]] = json.loads(CAMPAIGNS.read_text()) if CAMPAIGNS.exists() else []
    return loaded


def done(out: Path, suite: str) -> set[int]:
    """Returns the seeds that have passed or found a violation. Seeds that ended in an error are left out, so they run again."""
    seeds: set[int] = set()
    for line in lines(out, suite):
        if line["result"] != "error":
            seeds.update(range(line["seed"], line["seed"] + line.get("seeds", 1)))
    if out == OUT:
        for campaign in campaigns():
            if campaign["suite"] == suite:
                for first, last in campaign["ranges"]:
                    seeds.update(range(first, last + 1))
    return seeds


def ranges(seeds: Iterable[int]) -> list[list[int]]:
    """Returns the seeds as sorted, inclusive ranges."""
    found: list[list[int]] = []
    for seed in sorted(set(seeds)):
        if found and seed == found[-1][1] + 1:
            found[-1][1] = seed
        else:
            found.append([seed, seed])
    return found


def add_counts(total: dict[str, Any], counts: dict[str, Any]) -> None:
    """Adds one run's counts to `total`. Keys that end in `_max` keep the maximum, and values that are not numbers are ignored."""
    for key, value in counts.items():
        if isinstance(value, bool) or not isinstance(value, int | float):
            continue
        total[key] = max(total.get(key, value), value) if key.endswith("_max") else round(total.get(key, 0) + value, 6)


def merge(out: Path, suite: str) -> list[dict[str, Any]]:
    """Moves the suite's lines into the campaigns and returns those that changed."""
    known = campaigns()
    changed: list[dict[str, Any]] = []
    seeds: dict[int, set[int]] = {}
    for line in lines(out, suite):
        if line["result"] == "error":
            continue
        shape = str(line["counts"].get("shape", ""))
        key = (suite, shape, line["commit"], line["machine"])
        campaign = next((c for c in known if (c["suite"], c["shape"], c["commit"], c["machine"]) == key), None)
        if campaign is None:
            names = dict(zip(("suite", "shape", "commit", "machine"), key, strict=True))
            campaign = {**names, "from": line["at"], "runs": 0, "violations": 0, "seconds": 0.0, "counts": {}, "ranges": []}
            known.append(campaign)
        held = seeds.setdefault(id(campaign), {s for first, last in campaign["ranges"] for s in range(first, last + 1)})
        held.update(range(line["seed"], line["seed"] + line.get("seeds", 1)))
        campaign["runs"] += line.get("seeds", 1)
        campaign["violations"] += line.get("violations", 1 if line["result"] == "violation" else 0)
        campaign["seconds"] = round(campaign["seconds"] + line["seconds"], 1)
        campaign["to"] = line["at"]
        add_counts(campaign["counts"], line["counts"])
        if campaign not in changed:
            changed.append(campaign)
    for campaign in changed:
        campaign["ranges"] = ranges(seeds[id(campaign)])
    if changed:
        CAMPAIGNS.write_text(compact_json(sorted(known, key=lambda c: (c["suite"], c["from"])), depth=1) + "\n")
        path = out / f"{suite}.jsonl"
        path.rename(out / f"{suite}.merged-{datetime.now(UTC):%Y%m%dT%H%M%S%f}")
    return changed
