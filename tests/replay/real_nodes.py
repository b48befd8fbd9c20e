"""Runs generated programs on three real nodes while killing agents and the leader with SIGKILL.

All programs run at the same time, so each kill interrupts every program at a different point. Run it with `python -m
tests.replay.real_nodes`.
"""

from __future__ import annotations

import argparse
import contextlib
import random
import sys
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from taskquorum import Client, ConflictError, Task
from tests.replay.campaign import prepare
from tests.replay.interpreter import LOOP_ROUNDS
from tests.replay.oracle import FAILED, Allowed
from tests.replay.programs import MIXES, Program
from tests.replay.real_agent import Ledger
from tests.replay.verdicts import FAULTS, HUNG, Observed, Verdict, judge
from tests.replay.virtual_loop import abandoning_coroutines
from tests.replay.world import is_about_setup
from tests.support.cluster import PRODUCT_TIMERS, Cluster
from tests.support.process import Process
from tests.support.waiting import until

AGENTS: Final = 2
RUN_S_MAX: Final = 240.0
PAUSE_S: Final = 0.2
_SETTLED: Final = ("completed", "failed", "parked", "cancelled")


@dataclass
class _Submitted:
    program: Program
    allowed: Allowed
    task_id: str
    answered: dict[int, str]
    """The prompts of the questions that were answered, by id."""


def run_on_real_nodes(seeds: range, kills: int) -> tuple[dict[int, tuple[Verdict, Observed]], int]:
    """Returns each program's verdict, and the number of processes that were killed while tasks were unfinished.

    Every third kill, starting with the second, hits the leader. The other kills hit an agent.
    """
    with abandoning_coroutines():
        prepared = [prepare(seed, MIXES["real-time"]) for seed in seeds]
    with Cluster(3, timers=PRODUCT_TIMERS) as cluster, Client(cluster.servers) as client, _agents(cluster) as (agents, ledger):
        _call(client, "PUT", "/quotas/model", {"concurrency": 16})
        until(lambda: len(client.agents().items) == AGENTS, "the agents have registered", 60)
        tasks = [_submit(client, program, allowed) for program, allowed in prepared if allowed is not None]
        chance, deadline, live = random.Random(seeds.start), time.monotonic() + RUN_S_MAX, tasks
        next_kill = time.monotonic() + 1
        killed: list[int] = []
        while live and time.monotonic() < deadline:
            live = [task for task in live if _serve_questions(client, task)]
            if live and len(killed) < kills and time.monotonic() >= next_kill:
                victim = cluster.leader(30) if len(killed) % 3 == 1 else chance.choice(agents)
                killed.append(victim.pid)
                victim.kill()
                victim.start()
                cluster.wait_ready()
                next_kill = time.monotonic() + chance.uniform(2, 5)
            time.sleep(PAUSE_S)
        observed = [_observe(client, ledger, task, killed) for task in tasks]
    return {task.program.seed: (judge(seen, task.allowed), seen) for task, seen in zip(tasks, observed, strict=True)}, len(killed)


@contextlib.contextmanager
def _agents(cluster: Cluster) -> Iterator[tuple[list[Process], Ledger]]:
    path = cluster.directory / "ledger"
    command = [sys.executable, "-m", "tests.replay.real_agent", cluster.servers, str(path)]
    environment = {"PYTHONPATH": str(Path(__file__).resolve().parents[2])}
    with contextlib.ExitStack() as stack:
        logs = [cluster.directory / f"agent-{number}.log" for number in range(AGENTS)]
        yield [stack.enter_context(Process(command, log, environment)) for log in logs], Ledger(path)


def _call(client: Client, method: str, path: str, body: Any = None, **options: Any) -> Any:
    return client._run(client.aio.link.call(method, path, json=body, safe=True, **options)).body


def _submit(client: Client, program: Program, allowed: Allowed) -> _Submitted:
    task_type = "plain_program" if "plain" in program.features else "program"
    task_id = client.submit(Task(task_type, program.seed, retry={"max_attempts": 3, "backoff_ms": 100})).id
    for node in program.root.walk():
        for number in range(1, LOOP_ROUNDS + 1) if node.kind == "signal" else ():
            key = {"Idempotency-Key": f"{task_id}-{node.name}-{number}"}
            with contextlib.suppress(ConflictError):  # The task has already finished.
                _call(client, "POST", f"/tasks/{task_id}/signals/signal-{node.name}", number, headers=key)
    return _Submitted(program, allowed, task_id, {})


def _serve_questions(client: Client, task: _Submitted) -> bool:
    """Answers each open question with its own prompt. Returns True if the task has not finished yet."""
    state = client.get(task.task_id)
    for question in state.raw.get("questions", ()):
        if question.get("prompt") and is_about_setup(question):
            with contextlib.suppress(ConflictError):
                client.give_input(task.task_id, True, question=question["id"])
        elif question.get("prompt"):
            # A conflict means that the question was withdrawn, or that a retried request already answered it. The oracle allows
            # both.
            task.answered[question["id"]] = question["prompt"]
            with contextlib.suppress(ConflictError):
                _call(
                    client, "POST", f"/tasks/{task.task_id}/input", question["prompt"], params={"question": str(question["id"])}
                )
    return state.status not in _SETTLED


def _observe(client: Client, ledger: Ledger, task: _Submitted, killed: list[int]) -> Observed:
    state, seed = client.get(task.task_id), task.program.seed
    acts = ledger.events(event="acted", seed=seed)
    children = {event["task_id"]: event["label"] for event in ledger.events(event="child", seed=seed)}
    done = Counter([*(act["label"] for act in acts), *children.values(), *task.answered.values()])
    rows = _call(client, "GET", f"/tasks/{task.task_id}/steps")["items"]
    recorded = {(row["result"], row["epoch"]) for row in rows if isinstance(row.get("result"), str)}
    held = {event["epoch"] for event in ledger.events(event="held to the end", seed=seed)}
    excused = Counter(
        act["label"]
        for act in acts
        if (act["pid"] in killed or act["epoch"] not in held)
        and "effect" not in act["kind"]
        and (act["label"], act["epoch"]) not in recorded
    )
    result = state.result if state.succeeded else FAILED if state.status in _SETTLED else HUNG
    return Observed(result, {} if state.succeeded else state.error or {}, done, excused, state.raw.get("warnings", ()))


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.replay.real_nodes", description=__doc__)
    parser.add_argument("--first-seed", type=int, default=0, help="the seed of the first program (default: 0)")
    parser.add_argument("--seeds", type=int, default=100, help="how many programs run at the same time (default: 100)")
    parser.add_argument("--kills", type=int, default=9, help="the maximum number of processes to kill (default: 9)")
    options = parser.parse_args()
    verdicts, kills = run_on_real_nodes(range(options.first_seed, options.first_seed + options.seeds), options.kills)
    faults = {seed: found for seed, found in verdicts.items() if found[0].kind in FAULTS}
    print(f"{len(verdicts)} programs ran while {kills} processes were killed.")
    for verdict, count in Counter(verdict for verdict, _ in verdicts.values()).most_common():
        print(f"{count:6} programs: {' '.join(verdict)}")
    for seed, (verdict, observed) in faults.items():
        print(f"seed {seed} of the mix real-time: {' '.join(verdict)}: {observed}")
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main())
