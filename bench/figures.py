"""Runs the commands behind the manual's figures one after the other, and saves each one's output: `make bench-all`.

    python -m bench.figures [NAME ...] [--minutes-max M] [--list]

Each file in bench/out/figures starts with the commit, the machine and the command. A command that misses a target or fails does
not stop the others. The exit code is 1 if any command's exit code was not 0.
"""

import argparse
import os
import subprocess
import sys
import time
from pathlib import Path
from typing import Final

from bench.harness import ROOT, commit, machine

OUT: Final = ROOT / "bench" / "out" / "figures"
_FRAMEWORKS: Final = ("openai", "anthropic", "pydantic_ai", "langchain", "openai_agents", "langgraph")
_ENDURANCE: Final = {
    "idle": 1, "loris": 1, "dependents": 1, "restart": 3, "agents": 5, "seven": 5, "chaos": 30, "pauses": 60, "steady": 60,
}  # fmt: skip
COMMANDS: Final[dict[str, tuple[float, str]]] = {
    "targets": (8, "python -m bench.targets"),
    "cluster": (5, "python -m bench.harness"),
    "codec": (2, "cargo run --release --locked --quiet -p codec --example frame_rate"),
    "machine": (3, "cargo run --release --locked --quiet -p machine --example apply_rate"),
    "micro": (1, "python -m pytest bench/micro -q -p no:cacheprovider --override-ini testpaths=bench/micro"),
    "first_start": (0.5, "python -m bench.first_start"),
    "shared": (1, "python -m bench.shared"),
    "output": (1, "python -m bench.output"),
    "streams": (1.5, "python -m bench.streams"),
    "customers": (6, "python -m bench.customers"),
    "plans": (1, "python -m bench.plans"),
    "waits": (1, "python -m bench.waits"),
    "steps": (2, "python -m bench.steps latency rate supervisor calls"),
    "steps_kills": (5, "python -m bench.steps kills"),
    "system": (4, "python -m bench.system"),
    "model_overhead": (0.5, "python -m bench.model_calls overhead"),
    "model_overhead_no_tokens": (0.5, "python -m bench.model_calls overhead --no-tokens"),
    "model_storage": (1, "python -m bench.model_calls storage"),
    "model_rate": (4, "python -m bench.model_calls rate"),
    "langgraph_bytes": (2, "python -m tests.integrations.langgraph_bytes 50 500"),
    **{f"kills_{name}": (3, f"python -m tests.integrations.kills {name}") for name in _FRAMEWORKS},
    "real_model": (3, "python -m tests.integrations.real_model"),
    "blobs": (8, "python -m bench.blobs"),
    "observers": (10, "make bench-observers"),
    "simulator": (5, "cargo run --profile sim -p sim -- --seeds 20"),
    "simulator_101": (1, "cargo run --profile sim -p sim -- --seeds 20 --voters 101"),
    "long_tests": (10, "python -m pytest -m long -s"),
    "install": (10, "make test-install"),
    **{f"endurance_{name}": (minutes, f"python -m bench.endurance {name}") for name, minutes in _ENDURANCE.items()},
    "request_sweep": (40, "python -m bench.request_sweep --nodes 1"),
    "sdk": (60, "python -m bench.sdk --out bench/out/sdk.json"),
    "scheduling": (60, "make bench-scheduling"),
}
"""Maps each name to a rough estimate of its minutes on two cores, and to its command."""


def run(name: str, command: str) -> int:
    environment = os.environ | {"PATH": os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])}
    began = time.monotonic()
    with (OUT / f"{name}.txt").open("w") as output:
        print(f"commit {commit()} on {machine()}\n$ {command}", file=output, flush=True)
        code = subprocess.call(command, shell=True, cwd=ROOT, env=environment, stdout=output, stderr=output)
    print(f"{name}: exit code {code} after {time.monotonic() - began:.0f} s", flush=True)
    return code


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME", help="commands to run (default: all)")
    parser.add_argument("--minutes-max", type=float, default=float("inf"), help="skip commands that are expected to take longer")
    parser.add_argument("--list", action="store_true", help="print the commands instead of running them")
    given = parser.parse_args()
    if unknown := [name for name in given.names if name not in COMMANDS]:
        parser.error(f"unknown name {unknown[0]!r}. Use --list to see the names.")
    chosen = {name: COMMANDS[name] for name in given.names or COMMANDS if COMMANDS[name][0] <= given.minutes_max}
    if given.list:
        for name, (minutes, command) in chosen.items():
            print(f"{name:26}{minutes:4g} min  {command}")
        return 0
    OUT.mkdir(parents=True, exist_ok=True)
    codes = [run(name, command) for name, (_, command) in chosen.items()]
    print(f"written: {OUT}")
    return int(any(codes))


if __name__ == "__main__":
    sys.exit(main())
