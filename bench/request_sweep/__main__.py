"""Measures what the largest requests cost: `python -m bench.request_sweep [--nodes N] [PATTERN ...]`. It needs Linux.

Each case is sent at its largest legal size and far beyond it, both valid and with an error at the start and at the end, and once
at a tenth of the legal size. Then several of the largest requests are sent at once, and all nodes are killed and restarted. Every
node may allocate 1.5 GiB more than an idle one. The exit code is 1 if a case crashes a node, blocks the event loop for
more than 100 ms of CPU time, or takes more than 15 times the CPU time or memory of a request a tenth as large. That smaller
request counts as at least 10 ms and 16 MiB.
"""

import argparse
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from fnmatch import fnmatch
from typing import Final

from bench.request_sweep import schema_cases, written_cases
from bench.request_sweep.case import Case, Error
from bench.request_sweep.target import Cost, Target

STRETCH_S_MAX: Final = 0.1
GROWTH_MAX: Final = 15
CPU_FLOOR_S: Final = 0.01
MEMORY_FLOOR_BYTES: Final = 16 << 20
"""A smaller request counts as costing at least this much, because the allocator reuses memory and timers add CPU time."""
AT_ONCE: Final = 8
_ERRORS: Final[tuple[Error, ...]] = ("start", "end")


@dataclass
class Result:
    """The measurements of one case."""

    case: Case
    items: int = 0
    """The size of the largest request that got the expected response. It is 0 if none did."""
    costs: dict[str, Cost] = field(default_factory=dict)
    cpu_growth: float = 0.0
    memory_growth: float = 0.0

    @property
    def longest(self) -> tuple[float, str]:
        return max((cost.stretch_s, variant) for variant, cost in self.costs.items())


def sweep(target: Target, case: Case) -> Result:
    result = Result(case)

    def send(variant: str, items: int, error: Error = "") -> Cost:
        result.costs[variant] = cost = target.measure(case, items, case.build(items, error))
        return cost

    # Limits that a schema cannot state, such as the bytes of all labels, are found by halving the request.
    items = case.largest
    while (large := send(f"{items} items", items)).code != case.refusal and items > 1:
        items //= 2
    if large.code == case.refusal:
        result.items = items
    else:
        items, large = case.largest, result.costs[f"{case.largest} items"]
    small = send("a tenth", max(1, items // 10))
    result.cpu_growth, result.memory_growth = _growth(large, small)
    if max(result.cpu_growth, result.memory_growth) > GROWTH_MAX:
        # On a used node, the smaller request reuses memory that earlier ones have freed, and compaction adds CPU time.
        result.cpu_growth, result.memory_growth = _growth(_on_new_node(case, items), _on_new_node(case, max(1, items // 10)))
    for error in _ERRORS:
        send(f"error at the {error}", items, error)
    for error in ("", *_ERRORS):
        result.costs[f"beyond {error}".strip()] = target.measure(case, 10 * case.largest, case.beyond(error))
    return result


def _on_new_node(case: Case, items: int) -> Cost:
    target = Target(1)
    try:
        target.start()
        return target.measure(case, items, case.build(items, ""))
    finally:
        target.cluster.stop()


def _growth(large: Cost, small: Cost) -> tuple[float, float]:
    return large.cpu_s / max(small.cpu_s, CPU_FLOOR_S), large.memory_bytes / max(small.memory_bytes, MEMORY_FLOOR_BYTES)


def send_at_once(target: Target, result: Result) -> float:
    """Sends several copies of a case's largest request together, and returns the longest time that an event loop was blocked."""
    case = result.case
    with target.prepared(case, result.items, case.build(result.items, "")) as (path, text), ThreadPoolExecutor(AT_ONCE) as pool:
        target.reset_probes()
        answers = list(pool.map(lambda _: target.send(case, path, text), range(AT_ONCE)))
        stretch_s = target.longest_stretch_s()
    target.revive(f"{case.name}, {AT_ONCE} at once")
    print(f"{stretch_s * 1000:5.0f} ms  {AT_ONCE} at once: {case.name}: {[status for status, _ in answers]}", flush=True)
    for answer in answers:
        target.clean_up(case, *answer)
    return stretch_s


def _show(result: Result) -> None:
    stretch_s, variant = result.longest
    cost = result.costs[f"{result.items or result.case.largest} items"]
    line = f"{stretch_s * 1000:5.0f} ms  {cost.cpu_s:5.2f} s ×{result.cpu_growth:4.1f}  {cost.memory_bytes >> 20:4} MiB"
    line += f" ×{result.memory_growth:4.1f}  {result.case.name}: {result.items} of {result.case.largest}, longest: {variant}"
    if not result.items:
        last = result.costs["1 items"]
        line += f"; never accepted: {last.status} {last.code} {last.detail[:120]}"
    print(line, flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("patterns", nargs="*", default=["*"], help="names of the cases to run (wildcards are allowed)")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument(
        "--at-once", type=int, default=3, help="how many of the most memory-hungry cases are also sent concurrently"
    )
    given = parser.parse_args()
    cases = [case for case in schema_cases.cases() + written_cases.cases() if any(fnmatch(case.name, p) for p in given.patterns)]
    target, results = Target(given.nodes), []
    try:
        target.start()
        print(" stretch   CPU  growth  memory growth  case: accepted items", flush=True)
        for case in cases:
            results.append(sweep(target, case))
            _show(results[-1])
        heavy = sorted((one for one in results if one.items), key=lambda one: -one.costs[f"{one.items} items"].memory_bytes)
        stretches = [(send_at_once(target, one), f"{one.case.name}, {AT_ONCE} at once") for one in heavy[: given.at_once]]
        target.restart()
    finally:
        target.cluster.stop()
    stretch_s, where = max(stretches + [(one.longest[0], f"{one.case.name}, {one.longest[1]}") for one in results])
    cpu, memory = (
        max((one.cpu_growth, one.case.name) for one in results),
        max((one.memory_growth, one.case.name) for one in results),
    )
    failed = [
        f"{one.case.name}, {name}: {cost.status}"
        for one in results
        for name, cost in one.costs.items()
        if not 0 < cost.status < 500
    ]
    print(f"\n{len(results)} cases, {sum(len(one.costs) for one in results)} requests")
    print(f"longest stretch of the event loop: {stretch_s * 1000:.0f} ms of CPU time ({where})")
    print(f"nodes that ended, also after the restart: {len(target.ended)} (the leader's peak was {target.peak_bytes >> 20} MiB)")
    print(f"growth at ten times the size: CPU ×{cpu[0]:.1f} ({cpu[1]}), memory ×{memory[0]:.1f} ({memory[1]})")
    for line in target.ended + failed:
        print("failed:", line)
    return int(stretch_s > STRETCH_S_MAX or bool(target.ended or failed) or max(cpu[0], memory[0]) > GROWTH_MAX)


if __name__ == "__main__":
    sys.exit(main())
