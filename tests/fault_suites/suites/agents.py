"""Checks that epochs fence agents that return after losing their lease, and that retried submits are not duplicated.

The seed selects one of four shapes, which share a cluster of three nodes:

- `stopped`: An SDK agent is paused with SIGSTOP until its lease expires, and another agent takes its tasks. When the first agent
  resumes, its results must change nothing, and it must accept new work.
- `zombie`: A raw HTTP agent stops sending heartbeats until its lease expires. It then completes its old attempts before and after
  the new holder does, and once more in a single report. Each of these results must be rejected.
- `duplicate`: Submits with idempotency keys are repeated across a leader failover. Each key must create one task and always
  return the same id.
- `clock`: The leader's wall clock is wrong by an hour. Agents that send heartbeats must keep their tasks, silent agents must lose
  theirs only after the lease, and an alert must be raised. This shape is skipped without libfaketime.

After each run, every task must have finished exactly once with the accepted result, and its epochs must never have decreased.
"""

import contextlib
import os
import random
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.fault_suites.cluster import SuiteCluster
from tests.fault_suites.ledger import OP_LABEL, Ack, Ledger
from tests.fault_suites.suite import Counts, RunOne, Suite, Violation
from tests.fault_suites.verify import verify
from tests.support.cluster import Node
from tests.support.process import Process
from tests.support.stream_agent import Attempt, StreamAgent
from tests.support.waiting import until

LEASE_S = 4.0
# Time limit from an agent's last heartbeat until its tasks are reassigned. It covers the lease, a second lease granted by a new
# leader, and a margin for a busy machine.
REASSIGNED_S = 2 * LEASE_S + 6.0
END_S = 30.0
TASKS = 3
# Number of slots of the SDK agent in tests/fault_suites/worker.py.
SLOTS = 4
SUBMITS = 20
FAKETIME = Path("/usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1")
RUNS_A_CLUSTER = 100


def submit(node: Node, task_type: str, data: object = None, count: int = TASKS) -> list[str]:
    """Submits tasks in one batch and returns their ids."""
    answer = node.call("POST", "/tasks/distributed", [{"task_type": task_type, "task_data": data}] * count, timeout_s=20)
    assert answer.status == 202, answer.raw
    return [item["id"] for item in answer.body["items"]]


def get(cluster: SuiteCluster, task_id: str) -> dict[str, Any]:
    """Reads a task and its events from the first node that responds."""

    def found() -> dict[str, Any] | None:
        for node in cluster.alive:
            answer = node.try_call("GET", f"/tasks/distributed/{task_id}?include=events")
            if answer is not None and answer.status == 200:
                task: dict[str, Any] = answer.body
                return task
        return None

    return until(found, f"task {task_id} can be read", END_S)


def judge(cluster: SuiteCluster, accepted: dict[str, Any]) -> None:
    """Checks each task with `judge_one`. `accepted` maps a task's id to the result that the cluster accepted."""
    for task_id, result in accepted.items():
        judge_one(get(cluster, task_id), result)


def judge_one(task: dict[str, Any], result: object) -> None:
    """Raises `Violation` unless the task completed exactly once with `result`, and its epochs were valid throughout."""
    task_id, events = task["id"], task["events"]
    if task["status"] != "completed" or task["result"] != result:
        raise Violation(f"{task_id} is {task['status']} with {task['result']!r}, but {result!r} was accepted")
    ends = [event for event in events if event["type"] in ("completed", "failed", "cancelled")]
    if len(ends) != 1:
        raise Violation(f"{task_id} ended {len(ends)} times: {events}")
    holders: dict[int, set[str]] = {}
    for event in events:
        if event["type"] == "assigned":
            holders.setdefault(event["epoch"], set()).add(event["agent_id"])
    epochs = [event["epoch"] for event in events]
    if epochs != sorted(epochs):
        raise Violation(f"{task_id}: its epochs fell: {events}")
    if any(len(agents) > 1 for agents in holders.values()):
        raise Violation(f"{task_id}: one epoch was handed over twice: {events}")


def refused(answer: Any, what: str) -> int:
    """Checks that a response rejects a stale attempt with 409, and returns 1 for counting. Raises `Violation` otherwise."""
    if answer.status != 409 or answer.body["code"] not in ("stale_epoch", "wrong_state"):
        raise Violation(f"{what} must be rejected with 409, got {answer.status} {answer.raw[:300]!r}")
    return 1


class Workers:
    """Two SDK agents, each in its own process."""

    def __init__(self, cluster: SuiteCluster, directory: Path, task_type: str) -> None:
        self.processes: dict[str, Process] = {}
        self.names = [f"{task_type}-a", f"{task_type}-b"]
        for name in self.names:
            command = [
                sys.executable,
                "-m",
                "tests.fault_suites.worker",
                "--servers",
                cluster.servers,
                "--id",
                name,
                "--type",
                task_type,
            ]
            self.processes[name] = Process(command, directory / f"{name}.log")
            self.processes[name].start()

    def close(self) -> None:
        for process in self.processes.values():
            process.kill()


def holders(cluster: SuiteCluster, tasks: Sequence[str]) -> dict[str, tuple[str, int]] | None:
    """Returns the (agent, epoch) of each task, or None until all tasks are running."""
    found = {task_id: get(cluster, task_id) for task_id in tasks}
    if any(task["status"] != "running" for task in found.values()):
        return None
    return {task_id: (task["assigned_agent_id"], task["epoch"]) for task_id, task in found.items()}


def stopped(cluster: SuiteCluster, seed: int, workdir: Path) -> Counts:
    """Pauses an agent with SIGSTOP until its lease expires, and checks that it is fenced."""
    run, released = f"stopped-{seed}", workdir / "release"
    workers = Workers(cluster, workdir, run)
    try:
        tasks = submit(cluster.leader(), run, {"until": str(released)})
        first = until(lambda: holders(cluster, tasks), "the tasks run", END_S)
        victim = first[tasks[0]][0]
        os.kill(workers.processes[victim].pid, signal.SIGSTOP)

        def moved() -> dict[str, tuple[str, int]] | None:
            now = holders(cluster, tasks)
            return now if now is not None and all(agent != victim for agent, _ in now.values()) else None

        second = until(moved, f"the tasks of {victim} run at the other agent", REASSIGNED_S)
        lost = [task_id for task_id in tasks if first[task_id][0] == victim]
        for task_id in tasks:
            if (second[task_id][1] > first[task_id][1]) != (task_id in lost):
                raise Violation(
                    f"{task_id} went from {first[task_id]} to {second[task_id]}, but exactly the tasks of {victim} must "
                    "get a new epoch"
                )
        # In half of the runs both agents finish at the same time. In the others, the paused agent resumes afterwards.
        together = seed % 8 < 4
        if together:
            os.kill(workers.processes[victim].pid, signal.SIGCONT)
        released.touch()
        accepted = {task_id: {"agent": agent, "epoch": epoch} for task_id, (agent, epoch) in second.items()}
        until(lambda: all(get(cluster, task_id)["status"] == "completed" for task_id in tasks), "the tasks complete", END_S)
        os.kill(workers.processes[victim].pid, signal.SIGCONT)

        # Submit more tasks than one agent has slots, so that the resumed agent must take some of them.
        more = submit(cluster.leader(), run, {"until": str(workdir / "more")}, SLOTS + 1)
        again = until(lambda: holders(cluster, more), f"{victim} takes work again", END_S)
        (workdir / "more").touch()
        until(
            lambda: all(get(cluster, task_id)["status"] == "completed" for task_id in more),
            "the additional tasks complete",
            END_S,
        )
        accepted |= {task_id: {"agent": agent, "epoch": epoch} for task_id, (agent, epoch) in again.items()}
        judge(cluster, accepted)
    finally:
        workers.close()
    return {"tasks": len(tasks) + len(more), "fenced": len(lost)}


def holds_all(agent: StreamAgent, wait_ms: int = 500) -> bool:
    agent.receive(wait_ms)
    return len(agent.held) == TASKS


def zombie(cluster: SuiteCluster, seed: int, workdir: Path, kind: type[StreamAgent] = StreamAgent) -> Counts:
    """Checks that a late completion with an old epoch is rejected."""
    run, nodes = f"zombie-{seed}", list(cluster.nodes.values())
    old = kind(nodes, f"{run}-old", run)
    new = kind(nodes[::-1], f"{run}-new", run)
    old.register()
    tasks = submit(cluster.leader(), run)
    until(lambda: holds_all(old), "the old agent holds the tasks", END_S)
    old.receive(wait_ms=0)
    attempts: dict[str, Attempt] = {attempt[0]: attempt for attempt in old.held}
    new.register()
    until(lambda: holds_all(new), "the new agent holds the tasks", REASSIGNED_S)
    # Confirm the assignments. The leader revokes an assignment that is not confirmed within 2 s.
    new.receive(wait_ms=0)
    taken: dict[str, Attempt] = {attempt[0]: attempt for attempt in new.held}
    fenced = 0
    accepted: dict[str, Any] = {}
    for task_id in tasks:
        if taken[task_id][1] <= attempts[task_id][1]:
            raise Violation(f"{task_id} was handed over under epoch {taken[task_id][1]} after {attempts[task_id][1]}")
        fenced += refused(old.complete(attempts[task_id], "zombie"), "a completion under an old epoch")
        new.receive(wait_ms=0)
        won = new.complete(taken[task_id], f"new {task_id}")
        if won.status != 200:
            raise Violation(f"the current holder's completion was rejected with {won.status} {won.raw[:300]!r}")
        accepted[task_id] = f"new {task_id}"
        fenced += refused(old.complete(attempts[task_id], "zombie"), "a late completion under an old epoch")
        if new.complete(taken[task_id], "again").status != 200:
            raise Violation("a retry of an accepted completion was rejected")
    results = [{"task_id": t, "epoch": e, "status": "completed", "result": "zombie"} for t, e in attempts.values()]
    outcomes = old.send_results(results)
    if any(item["accepted"] for item in outcomes):
        raise Violation(f"late results were accepted: {outcomes}")
    judge(cluster, accepted)
    return {"tasks": len(tasks), "fenced": fenced + len(results)}


def duplicate(cluster: SuiteCluster, seed: int, workdir: Path) -> Counts:
    """Sends the same submits before, during and after a failover, and checks that none is duplicated."""
    run, choice, ledger = f"duplicate-{seed}", random.Random(seed), Ledger()
    nodes = list(cluster.nodes.values())
    keys = [f"{run}-{number}" for number in range(SUBMITS)]
    ledger.sent.update(keys)

    def send(key: str, node: Node, timeout_s: float) -> bool:
        body = {"task_type": run, "idempotency_key": key, "labels": {OP_LABEL: key}}
        sent_at = time.monotonic()
        answer = node.try_call("POST", "/tasks/distributed", body, timeout_s=timeout_s)
        if answer is None or answer.status != 202:
            return False
        ledger.acknowledge(Ack(key, answer.body["id"], sent_at, time.monotonic(), node.name))
        return True

    leader = cluster.leader()
    threads = [threading.Thread(target=send, args=(key, choice.choice(nodes), choice.uniform(0.005, 0.3))) for key in keys]
    for thread in threads[: SUBMITS // 2]:
        thread.start()
    kind = choice.choice(["kill", "stop", "transfer"])
    if kind == "kill":
        leader.kill()
    elif kind == "stop":
        os.kill(leader.pid, signal.SIGSTOP)
    else:
        leader.try_call("POST", "/cluster/transfer-leader", {})
    try:
        for thread in threads[SUBMITS // 2 :]:
            thread.start()
        for thread in threads:
            thread.join()
        answered_first = len(ledger.acks)
        rest = [node for node in nodes if kind == "transfer" or node is not leader]
        for _ in range(2):
            for key in keys:
                until(lambda key=key: send(key, choice.choice(rest), 3.0), f"{key} is acknowledged", END_S)
    finally:
        if kind == "stop":
            os.kill(leader.pid, signal.SIGCONT)
    if kind == "kill":
        cluster.restart(leader)
    for key in keys:
        until(lambda key=key: send(key, leader, 3.0), f"{leader.name} acknowledges {key} too", END_S)
    counts = verify(cluster, ledger, run)
    return counts | {"unanswered_at_first": SUBMITS - answered_first}


def clock(cluster: SuiteCluster, seed: int, workdir: Path, kind: type[StreamAgent] = StreamAgent) -> Counts:
    """Checks that leases still work when the leader's wall clock is wrong by an hour."""
    run = f"clock-{seed}"
    nodes = list(cluster.nodes.values())
    skewed = nodes[seed // 4 % len(nodes)]
    hour = "+3600" if seed // 4 % 2 else "-3600"
    faithful = kind(nodes, f"{run}-faithful", run, slots=TASKS)
    silent = kind(nodes, f"{run}-silent", run, slots=TASKS)
    for agent in (faithful, silent):
        agent.register()
    tasks = submit(cluster.leader(), run, count=2 * TASKS)
    until(lambda: holds_all(faithful, 200) & holds_all(silent, 200), "both agents hold tasks", END_S)
    with beating([faithful, silent]):
        skewed.kill()
        skewed.environment |= {"LD_PRELOAD": str(FAKETIME), "FAKETIME": hour, "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
        try:
            cluster.restart(skewed)
            lead(cluster, skewed)
            alert = lambda: any(alert["name"] == "clock_skew" for node in nodes for alert in status(node)["alerts"])  # noqa: E731
            until(alert, "a clock_skew alert is raised", END_S)
        finally:
            for name in ("LD_PRELOAD", "FAKETIME", "FAKETIME_DONT_FAKE_MONOTONIC"):
                skewed.environment.pop(name, None)
    kept, given = dict(faithful.held), dict(silent.held)
    if len(kept) != TASKS or len(given) != TASKS:
        raise Violation(
            f"with a clock offset of {hour} s, two healthy agents kept only {len(kept)} and {len(given)} of their {TASKS} tasks"
        )
    # From here on, only one agent sends heartbeats. It finishes its own tasks first, to make room for the other's tasks.
    last_beat = time.monotonic()
    # Send one last heartbeat, so that the lease starts here regardless of how long the threads above took to exit.
    silent.receive(wait_ms=0)
    accepted: dict[str, Any] = {}
    for attempt in kept.items():
        if faithful.complete(attempt, f"kept {attempt[0]}").status != 200:
            raise Violation(f"with a clock offset of {hour} s, the current holder's completion of {attempt} was rejected")
        accepted[attempt[0]] = f"kept {attempt[0]}"
    until(lambda: holds_all(faithful), "the silent agent's tasks move", REASSIGNED_S)
    lease_s = time.monotonic() - last_beat
    faithful.receive(wait_ms=0)
    if lease_s < LEASE_S - 1.0:
        raise Violation(
            f"with a clock offset of {hour} s, a lease of {LEASE_S} s expired only {lease_s:.2f} s after the last heartbeat"
        )
    fenced = sum(refused(silent.complete(attempt, "zombie"), "a completion under an old epoch") for attempt in given.items())
    for attempt in dict(faithful.held).items():
        if faithful.complete(attempt, f"taken {attempt[0]}").status != 200:
            raise Violation(f"the current holder's completion of {attempt} was rejected")
        accepted[attempt[0]] = f"taken {attempt[0]}"
    judge(cluster, accepted)
    skewed.kill()
    cluster.restart(skewed)
    return {"tasks": len(tasks), "fenced": fenced, "lease_s_max": round(lease_s, 3)}


@contextmanager
def beating(agents: Sequence[StreamAgent]) -> Iterator[None]:
    """Sends heartbeats for these agents, each on a thread, while the context lasts."""
    over = threading.Event()

    def beat(agent: StreamAgent) -> None:
        while not over.is_set():
            with contextlib.suppress(TimeoutError):
                agent.receive(wait_ms=300)

    threads = [threading.Thread(target=beat, args=(agent,), daemon=True) for agent in agents]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        over.set()
        for thread in threads:
            thread.join(30)


def status(node: Node) -> dict[str, Any]:
    """Returns the cluster status as this node reports it, or an empty alert list if it does not respond."""
    answer = node.try_call("GET", "/cluster/status")
    return answer.body if answer is not None and answer.status == 200 else {"alerts": []}


def lead(cluster: SuiteCluster, node: Node) -> None:
    """Transfers leadership to a node."""

    def leads() -> bool:
        leader = cluster.leader()
        if leader is not node:
            leader.try_call("POST", "/cluster/transfer-leader", {"to": node.name})
        return cluster.leader_now() is node

    until(leads, f"{node.name} leads", END_S)


Shape = Callable[[SuiteCluster, int, Path], Counts]
SHAPES: Mapping[str, Shape] = {"stopped": stopped, "zombie": zombie, "duplicate": duplicate, "clock": clock}


@contextmanager
def session(directory: Path, shapes: Mapping[str, Shape] = SHAPES) -> Iterator[RunOne]:
    """Shares one cluster between runs, and replaces it after every `RUNS_A_CLUSTER` runs."""
    running: list[SuiteCluster] = []
    used = [0]
    skipped: set[str] = set()

    def one(seed: int, workdir: Path) -> Counts:
        if not running or used[0] == RUNS_A_CLUSTER:
            while running:
                running.pop().stop()
            (directory / f"cluster-{seed}").mkdir()
            running.append(SuiteCluster(directory / f"cluster-{seed}"))
            running[0].start()
            used[0] = 0
        used[0] += 1
        shape = list(shapes)[seed % len(shapes)]
        if shape == "clock" and not FAKETIME.exists():
            if not skipped:
                print(
                    "agents: the shape `clock` is SKIPPED because libfaketime is missing. Run `apt-get install faketime`.",
                    flush=True,
                )
                skipped.add("clock")
            return {"shape": "clock (skipped)", "skipped": 1}
        return {"shape": shape, **shapes[shape](running[0], seed, workdir)}

    try:
        yield one
    finally:
        while running:
            running.pop().stop()


SUITE = Suite(
    name="agents",
    title="agents paused past their lease, late results, retried submits, wrong clocks",
    full=200,
    cut=8,
    session=session,
)
