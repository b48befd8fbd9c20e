"""Measures steps on three real nodes: `python -m bench.steps [latency] [rate] [supervisor] [calls] [kills]`.

All figures except `api_batches_per_s` go through the SDK. The exit code is 1 if a recorded step ran again or a budget does not
balance. `kills` takes five minutes, almost all of which is spent waiting for leases to expire.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import random
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import pairwise
from statistics import median
from typing import Any, Final

import orjson
import psutil
import uvloop

import taskquorum
from bench.cluster import WarmCluster
from taskquorum import Agent, AsyncClient, Client, Context, Task
from taskquorum.common.process import child_environment
from tests.support.cluster import Cluster
from tests.support.waiting import until
from tests.support.wire import Connection

Figures = dict[str, Any]
STEPS: Final = 100
KILLS: Final = 50
STEP_S: Final = 0.01
ROUNDS: Final = 1_000
BATCH: Final = 100
ESTIMATE: Final = {"tokens": 100}


# ---- the agent's process -------------------------------------------------------------------------


async def nothing() -> int:
    return 1


async def timed(ctx: Context, servers: str) -> Figures:
    """Alternates between steps and submits in one process, and returns their median latencies."""
    steps, submits = [], []
    async with AsyncClient(servers) as client:
        for _ in range(1_000):
            began = time.perf_counter()
            await ctx.step("one", nothing)
            between = time.perf_counter()
            await client.submit(Task("unused", not_before="2099-01-01T00:00:00Z"))
            steps.append(between - began)
            submits.append(time.perf_counter() - between)
    return {"step_ms": median(steps) * 1e3, "submit_ms": median(submits) * 1e3, "ratio": median(steps) / median(submits)}


async def many(ctx: Context, shape: list[int]) -> None:
    rounds, width = shape
    for _ in range(rounds):
        await asyncio.gather(*(ctx.step("one", nothing) for _ in range(width)))


async def worker(ctx: Context, number: int) -> str:
    return "x" * 1_000


async def supervisor(ctx: Context, data: None) -> list[int]:
    """Awaits three child tasks per round, and returns this process's memory usage after every hundredth round."""
    state = ctx.checkpoint or {"round": 0, "rss": []}
    while state["round"] < ROUNDS:
        await ctx.gather(Task("worker", number) for number in range(3))
        state["round"] += 1
        if state["round"] % 100 == 0:
            state["rss"].append(psutil.Process().memory_info().rss)
        if state["round"] % 10 == 0:
            await ctx.save_checkpoint(state, forget_steps=True)
    return list(state["rss"])


async def echo(ctx: Context, number: int) -> int:
    return number


async def sequence(ctx: Context, rounds: int) -> list[float]:
    """Returns the agent's CPU time at the start of each call. Replays pass earlier calls again, so only the first pass counts."""
    marks = _marks.setdefault(ctx.task_id, [])
    for number in range(rounds):
        if number == len(marks):
            marks.append(time.process_time())
        await ctx.call(Task("echo", number))
    return [*marks, time.process_time()]


_marks: dict[str, list[float]] = {}


async def provider(number: int) -> int:
    """Simulates a paid call, and prints its start and its charge to standard output."""
    ctx, tokens = taskquorum.current(), 1 + number * 7 % 90
    print(json.dumps(["begun", number, ctx.fence, 0]), flush=True)
    await asyncio.sleep(STEP_S)
    print(json.dumps(["charged", number, ctx.fence, tokens]), flush=True)
    ctx.add_cost(tokens=tokens)
    return number


async def killed(ctx: Context, terms: dict[str, Any]) -> int:
    return sum([await ctx.step("call", provider, number, **terms) for number in range(STEPS)])


def serve(servers: str, killed_type: str) -> None:
    agent = Agent(servers, slots=100)
    if killed_type:
        agent.add(killed_type, killed)
    else:
        for function in (timed, many, worker, supervisor, echo, sequence):
            agent.task(function)
    agent.run()


def start_agent(cluster: Cluster, killed_type: str = "") -> subprocess.Popen[str]:
    program = "import sys; from bench.steps import serve; serve(*sys.argv[1:])"
    command = [sys.executable, "-c", program, cluster.servers, killed_type]
    return subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=child_environment())


# ---- figures -------------------------------------------------------------------------------------


def with_agent(cluster: Cluster, tasks: list[Task]) -> tuple[list[taskquorum.TaskState], float]:
    """Runs tasks on a new agent process, and returns their final states and the total time in seconds."""
    with start_agent(cluster) as agent, Client(cluster.servers) as client:
        try:
            client.submit(Task("many", [5, 5]), wait=True, timeout_s=60)
            began = time.perf_counter()
            ended = [client.wait(one.id, timeout_s=600) for one in [client.submit(task) for task in tasks]]
            assert all(task.succeeded for task in ended), [task.error for task in ended]
            return ended, time.perf_counter() - began
        finally:
            agent.terminate()


def latency(cluster: Cluster) -> Figures:
    return dict(with_agent(cluster, [Task("timed", cluster.servers)])[0][0].result)


def rate(cluster: Cluster) -> Figures:
    _, wide_s = with_agent(cluster, [Task("many", [50, BATCH]) for _ in range(4)])
    _, single_s = with_agent(cluster, [Task("many", [100, 1]) for _ in range(50)])
    return {
        "api_batches_per_s": uvloop.run(_api_rate(cluster)),
        "sdk_100_at_once_per_s": 4 * 50 * BATCH / wide_s,
        "sdk_50_tasks_one_by_one_per_s": 50 * 100 / single_s,
    }


async def _api_rate(cluster: Cluster, tasks: int = 8, batches: int = 100) -> float:
    node = cluster.leader()
    agent = {"id": "raw", "task_types": ["raw"], "resources": {"slots": tasks}, "labels": {"taskquorum.steps": "true"}}
    poll = {"agent_epoch": node.call("POST", "/agents", agent).body["agent_epoch"], "wait_ms": 100}
    for _ in range(tasks):
        node.call("POST", "/tasks/distributed", {"task_type": "raw"})
    held = until(lambda: len(got := node.call("POST", "/agents/raw/poll", poll).body["assignments"]) == tasks and got, "assigned")

    async def record(task: dict[str, Any]) -> None:
        with closing(Connection(node.host, node.http_port)) as connection:
            for batch in range(batches):
                steps = [{"name": "one", "n": batch * BATCH + n, "result": {"text": "x" * 100}} for n in range(BATCH)]
                body = orjson.dumps({"agent_id": "raw", "epoch": task["epoch"], "steps": steps})
                status, answer = await connection.call("POST", f"/tasks/{task['task_id']}/steps", body)
                assert status == 200, answer
                if batch % 10 == 0:
                    beat = orjson.dumps({"agent_epoch": poll["agent_epoch"]})
                    await connection.call("POST", "/agents/raw/heartbeat", beat)

    began = time.perf_counter()
    await asyncio.gather(*map(record, held))
    return tasks * batches * BATCH / (time.perf_counter() - began)


def supervision(cluster: Cluster) -> Figures:
    [task], seconds = with_agent(cluster, [Task("supervisor")])
    megabytes = [round(size / 1e6, 1) for size in task.result]
    return {"round_ms": seconds * 1e3 / ROUNDS, "agent_mb_each_100": megabytes, "steps_kept": task["steps"]["count"]}


def calls(cluster: Cluster) -> Figures:
    """Measures the agent's CPU time for the 10th and the 1,000th `ctx.call`, each as the median of nine neighbouring calls."""
    early, late = [], []
    for _ in range(3):
        marks = with_agent(cluster, [Task("sequence", ROUNDS + 4)])[0][0].result
        spent = [(after - before) * 1e3 for before, after in pairwise(marks)]
        early += spent[5:14]
        late += spent[ROUNDS - 5 : ROUNDS + 4]
    return {"call_10_ms": median(early), "call_1000_ms": median(late), "ratio": median(late) / median(early)}


def kills(cluster: Cluster) -> Figures:
    """Runs the kill test twice in parallel, once with a quota and a budget and once without."""
    with Client(cluster.servers) as client:
        client.put_quota("provider", requests_per_minute=6_000, concurrency=1)
        client.put_budget("provider", {"tokens": 1_000_000})
    with ThreadPoolExecutor(2) as pool:
        plain, paid = pool.map(lambda name: _kills(cluster, name), ("plain", "paid"))
    return {"plain": plain, "paid": paid}


def _kills(cluster: Cluster, name: str) -> Figures:
    """Kills the agent during 50 random steps, each time at a random moment of the call or of its recording."""
    dice, said = random.Random(name), []
    doomed = set(dice.sample(range(STEPS - 2), KILLS))
    terms = {"quota": "provider", "estimate": ESTIMATE}
    task = Task(name, terms, budget="provider", cost_estimate=ESTIMATE) if name == "paid" else Task(name, {})
    with Client(cluster.servers) as client:
        task_id, done = client.submit(task).id, 0
        for _ in range(KILLS + 1):
            with start_agent(cluster, name) as agent:
                assert agent.stdout is not None
                for line in agent.stdout:
                    said.append(event := json.loads(line))
                    if event[0] == "begun" and doomed and min(doomed) <= event[1]:
                        doomed.remove(min(doomed))
                        time.sleep(dice.uniform(0, 1.4 * STEP_S))
                        agent.kill()
                        done += 1
                        said += map(json.loads, agent.stdout)
                    elif event[:2] == ["charged", STEPS - 1]:
                        client.wait(task_id, timeout_s=30)
                        agent.terminate()
            if client.get(task_id).status in ("completed", "parked", "failed"):
                break
        ended, steps, budget = client.get(task_id), client.steps(task_id), client.budget("provider")["units"]["tokens"]
    epochs = {step["n"]: step["epoch"] for step in steps}
    begins = Counter(epoch for kind, number, epoch, _ in said if kind == "begun" and epoch != epochs.get(number))
    figures = {
        "kills": done,
        "status": ended.status,
        "recorded_steps_run_again": sum(kind == "begun" and epoch > epochs.get(number, epoch) for kind, number, epoch, _ in said),
        "begins_added": begins.total(),
        "begins_added_by_one_kill_max": max(begins.values(), default=0),
    }
    sound = ended.result == sum(range(STEPS)) and not figures["recorded_steps_run_again"] and max(begins.values(), default=0) <= 1
    if name == "paid":
        charged = sum(tokens for _, number, epoch, tokens in said if epoch == epochs.get(number))
        settled, unrecorded = sum(step["cost"]["tokens"] for step in steps), ended["steps"]["cost_unrecorded"].get("tokens", 0)
        figures |= {"charged_for_recorded": charged, "settled_for_recorded": settled, "estimates_of_lost": unrecorded}
        figures["budget_spent"] = budget["spent"]
        sound = sound and charged == settled and (budget["spent"], budget["reserved"]) == (settled + unrecorded, 0)
    if not sound:
        raise SystemExit(f"wrong: {figures}")
    return figures


MEASURES: Final[dict[str, Callable[[Cluster], Figures]]] = {
    "latency": latency,
    "rate": rate,
    "supervisor": supervision,
    "calls": calls,
    "kills": kills,
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"measurements to run, from: {', '.join(MEASURES)}")
    for name in parser.parse_args().names or MEASURES:
        with WarmCluster(3) as cluster:
            figures = MEASURES[name](cluster)
        rounded = {key: round(value, 2) if isinstance(value, float) else value for key, value in figures.items()}
        print(f"{name}: {json.dumps(rounded)}", flush=True)


if __name__ == "__main__":
    main()
