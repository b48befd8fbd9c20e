"""Checks that the simulator detects ("kills") every planted bug ("mutant"). Run it with `make mutants`.

    python -m tests.mutants [--only NAME] [--seeds-max N]   Searches as in tests/mutants/src/plan.rs; --record saves the seeds.
    python -m tests.mutants --replay                        Tests the hooks, then tries the seeds in kills.toml first (CI).
    python -m tests.mutants --list                          Lists the mutants.

The exit code is 1 if a mutant survives, or if the same seeds cause a violation without any mutant. Results are appended to
tests/fault_suites/out/mutants.jsonl.
"""

import argparse
import json
import os
import subprocess
import sys
import time
import tomllib
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from tests.fault_suites import results
from tests.mutants.prepare import HERE, ROOT, prepare

KILLS = HERE / "kills.toml"
PAGE = ROOT / "docs" / "internals" / "testing.md"
BEGIN, END = "<!-- results: written by `python -m tests.mutants --record` -->", "<!-- end of results -->"
SUITE = "mutants"


def build() -> Path:
    """Builds the `mutants` program in its own subdirectory of cargo's target directory, and returns its path."""
    prepare()
    base = Path(
        os.environ.get("CARGO_TARGET_DIR") or Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / "taskquorum/target"
    )
    target = base / "mutants"
    cargo("build", HERE, target)
    return target / "release" / "mutants"


def test(target: Path) -> None:
    """Runs the tests which check that each mutant introduces its bug when it is selected, and only then."""
    cargo("test", HERE, target)
    cargo("test", ROOT, target, "--locked", "--package", "mutant", "--features", "mutants")


def cargo(verb: str, workspace: Path, target: Path, *more: str) -> None:
    command = ["cargo", verb, "--release", "--quiet", "--manifest-path", str(workspace / "Cargo.toml")]
    subprocess.run([*command, "--target-dir", str(target), *more], check=True, cwd=ROOT, timeout=7_200)


def ask(program: Path, *words: str, stdin: str = "") -> list[dict[str, Any]]:
    """Runs the program and returns the JSON lines that it prints."""
    done = subprocess.run([str(program), *words], input=stdin, check=True, capture_output=True, text=True, timeout=7_200)
    return [json.loads(line) for line in done.stdout.splitlines()]


def recorded() -> dict[str, dict[str, Any]]:
    return tomllib.loads(KILLS.read_text()) if KILLS.exists() else {}


def record(kills: dict[str, dict[str, Any]]) -> None:
    """Writes kills.toml. `kills` must also contain the mutants that were not run this time."""
    lines = ["# The seed that killed each mutant: written by `python -m tests.mutants --record`, replayed by CI.", ""]
    for name, kill in kills.items():
        lines.append(f"[{name}]")
        lines += [f"{key} = {json.dumps(kill[key])}" for key in ("profile", "voters", "seed", "runs", "invariant")]
        lines.append("")
    KILLS.write_text("\n".join(lines))


def document(listed: list[dict[str, Any]], kills: dict[str, dict[str, Any]]) -> None:
    """Updates the number of killed mutants in docs/internals/testing.md."""
    survivors = "".join(f"\n`{mutant['name']}` survives." for mutant in listed if mutant["name"] not in kills)
    found = f"The simulator kills {len(kills)} of {len(listed)} mutants.{survivors}"
    before, rest = PAGE.read_text().split(BEGIN)
    _, after = rest.split(END, 1)
    PAGE.write_text(f"{before}{BEGIN}\n{found}\n{END}{after}")


def save(line: dict[str, Any], seconds: float) -> None:
    """Appends one line to the raw results."""
    head = {"suite": SUITE, "commit": results.commit(), "machine": results.machine()}
    at = f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}"
    results.append(results.OUT, SUITE, head | line | {"seconds": round(seconds, 1), "at": at})


def hunt(program: Path, number: int, name: str, seeds_max: int, known: dict[str, Any] | None) -> dict[str, Any]:
    """Searches for a seed that kills one mutant, and prints and saves the result."""
    began = time.monotonic()
    first = [str(known[key]) for key in ("profile", "voters", "seed")] if known else []
    (found,) = ask(program, "hunt", name, str(seeds_max), *first)
    seconds = time.monotonic() - began
    if found["killed"]:
        where = f"seed {found['seed']} ({found['profile']}, {found['voters']} voters) after {found['runs']} seeds"
        hint = "; its recorded seed no longer kills it, so update kills.toml with --record" if known and found["runs"] > 1 else ""
        print(f"{name:<32} killed    by {found['invariant']:<28} {where}{hint}", flush=True)
    else:
        print(f"{name:<32} SURVIVED  {found['runs']} seeds", flush=True)
    counts = {"killed": int(found["killed"]), "seeds_tried": found["runs"]}
    line = {"seed": number, "mutant": name, "result": "ok" if found["killed"] else "violation", "counts": counts}
    save(line | {key: found[key] for key in ("profile", "voters", "invariant", "text") if key in found}, seconds)
    return found


def spans(listed: dict[str, Any], found: dict[str, Any], replayed: bool) -> list[tuple[str, int, int, int]]:
    """Returns the runs that a search made, as (profile, voters, first seed, last seed) ranges."""
    made = found["runs"]
    out = []
    if replayed:
        known = recorded()[listed["name"]]
        out.append((known["profile"], known["voters"], known["seed"], known["seed"]))
        made -= 1
    for at, (profile, voters) in enumerate(listed["grounds"]):
        last = (made + len(listed["grounds"]) - 1 - at) // len(listed["grounds"])
        if last > 0:
            out.append((profile, voters, 1, last))
    return out


def control(program: Path, wanted: list[tuple[str, int, int, int]]) -> bool:
    """Runs each of the seeds once without any mutant. Returns True if there is no violation."""
    seeds: dict[tuple[str, int], set[int]] = {}
    for profile, voters, low, high in wanted:
        seeds.setdefault((profile, voters), set()).update(range(low, high + 1))
    spans = [(*ground, low, high) for ground, found in sorted(seeds.items()) for low, high in results.ranges(found)]
    began = time.monotonic()
    (found,) = ask(program, "control", stdin="\n".join(" ".join(map(str, span)) for span in spans))
    good = found["violations"] == 0
    print(f"{'no mutant':<32} {'0 violations' if good else 'VIOLATION'} in the same {found['runs']} seeds", flush=True)
    if not good:
        print(f"  {found['invariant']}: seed {found['seed']} ({found['profile']}, {found['voters']} voters): {found['text']}")
    line = {"seed": 0, "mutant": "none", "result": "ok" if good else "violation", "counts": {"control_seeds": found["runs"]}}
    save(line, time.monotonic() - began)
    return good


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.mutants", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--only", action="append", default=[], metavar="NAME", help="run only this mutant (can be repeated)")
    parser.add_argument(
        "--seeds-max", type=int, default=5_000, help="number of runs after which a mutant counts as a survivor (default: 5000)"
    )
    parser.add_argument("--replay", action="store_true", help="try the recorded seeds of kills.toml first")
    parser.add_argument("--record", action="store_true", help="save the seed that killed each mutant to kills.toml")
    parser.add_argument("--list", action="store_true", help="list the mutants, their locations and their bugs")
    options = parser.parse_args()
    if options.seeds_max < 1:
        parser.error("--seeds-max: must be at least 1")
    program = build()
    if options.replay:
        test(program.parents[1])
    listed = ask(program, "list")
    if options.list:
        for mutant in listed:
            print(f"{mutant['name']:<32} {mutant['lives_in']:<24} {mutant['breaks']}")
        return 0
    unknown = set(options.only) - {mutant["name"] for mutant in listed}
    if unknown:
        parser.error(f"--only: unknown mutant {', '.join(sorted(unknown))}. Use --list to see the names.")
    kills = recorded()
    survivors, ran = [], []
    for number, mutant in enumerate(listed, 1):
        name = mutant["name"]
        if options.only and name not in options.only:
            continue
        replayed = options.replay and name in kills
        found = hunt(program, number, name, options.seeds_max, kills.get(name) if replayed else None)
        ran += spans(mutant, found, replayed)
        if not found["killed"]:
            survivors.append(name)
        elif options.record:
            kills[name] = found
    good = control(program, ran)
    if options.record:
        order = [mutant["name"] for mutant in listed]
        kept = {name: kills[name] for name in order if name in kills}
        record(kept)
        document(listed, kept)
    hunted = len(options.only) or len(listed)
    print(f"{hunted - len(survivors)} of {hunted} mutants killed" + (f"; survivors: {', '.join(survivors)}" if survivors else ""))
    return 1 if survivors or not good else 0


if __name__ == "__main__":
    sys.exit(main())
