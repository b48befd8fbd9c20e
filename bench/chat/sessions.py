"""Measures sessions on real nodes: `python -m bench.chat.sessions [start] [length] [memory] [plain-memory] [erasure] [kills]`.

The exit code is 1 if a turn was lost, repeated or out of order, or if a deleted session's text stays on disk. `kills` takes about
three minutes, most of which is spent waiting for leases to expire.
"""

from __future__ import annotations

import argparse
import asyncio
import functools
import json
import logging
import multiprocessing
import random
import secrets
import time
from collections import Counter
from collections.abc import Callable
from statistics import median
from typing import Any, Final

from bench.cluster import WarmCluster
from bench.processes import memory
from bench.sdk.on_taskquorum import metric
from taskquorum import Agent, Client, Context, Task
from tests.support.cluster import Cluster
from tests.support.waiting import until

Figures = dict[str, Any]
IDLE_SESSIONS: Final = 200_000
SESSIONS, TURNS, AGENT_KILLS, LEADER_KILLS = 40, 25, 10, 2
TEXT: Final = "x" * 400
FILLER_BYTES_MAX: Final = 2 << 30


async def started(ctx: Context, data: None) -> float:
    return time.monotonic()


async def note(ctx: Context, text: str) -> str | None:
    if not ctx.session:
        return text
    ctx.session.append(text)
    return None


async def remember(ctx: Context, text: str) -> str:
    ctx.session.append(text, await ctx.step("reply", str, [*await ctx.session.items(), text]))
    ctx.session.set_state(text)
    return text


async def chat(ctx: Context, text: str) -> None:
    ctx.session.append(text, await ctx.step("reply", lambda messages: TEXT, [*await ctx.session.items(last=20), text]))


async def spend(ctx: Context, steps: int) -> None:
    async def name_model(number: int) -> None:
        ctx.note_model(f"model-{number % 4}")

    for number in range(steps):
        await ctx.step("model", name_model, number, estimate={"tokens": 10})


async def call_model(number: int) -> int:
    await asyncio.sleep(random.uniform(0.2, 1.5))
    if random.random() < 0.2:
        raise OSError("the model is overloaded")
    return number


def serve(servers: str, version: str) -> None:
    """Runs an agent whose step names include `version`, so that it cannot replay the turns of another version."""

    async def numbered(ctx: Context, number: int) -> list[list[Any]]:
        earlier = await ctx.session.items()
        ctx.session.append(await ctx.step(f"reply-{version}", call_model, number))
        await ctx.step(f"check-{version}", call_model, number)
        return [earlier, await ctx.session.items()]

    logging.disable(logging.ERROR)
    agent = Agent(servers, slots=1_000, version=version)
    for function in (started, note, remember, chat, spend, numbered):
        agent.add(function.__name__, function)
    agent.run()


class Agents:
    """The agent processes of one measurement."""

    def __init__(self, cluster: Cluster) -> None:
        self._servers, self._running = cluster.servers, list[tuple[str, Any]]()

    def start(self, version: str = "1") -> None:
        process = multiprocessing.get_context("spawn").Process(target=serve, args=(self._servers, version), daemon=True)
        process.start()
        self._running.append((version, process))

    def restart_one(self) -> None:
        version, process = self._running.pop(random.randrange(len(self._running)))
        process.kill()
        self.start(version)

    def stop(self) -> None:
        while self._running:
            process = self._running.pop()[1]
            process.terminate()
            process.join(60)


def start(cluster: Cluster, client: Client, agents: Agents) -> Figures:
    """Alternates between plain tasks and turns, and times each from its submit to its function's first instruction."""
    times: dict[str | None, list[float]] = {None: [], "user": []}
    for _ in range(1_000):
        for session, own in times.items():
            began = time.monotonic()
            own.append(client.submit(Task("started", session=session), wait=True).result - began)
    plain, turn = (median(own[100:]) * 1000 for own in times.values())
    return {"plain_ms": plain, "turn_ms": turn, "ratio": turn / plain}


def length(cluster: Cluster, client: Client, agents: Agents) -> Figures:
    """Compares the latency and the log bytes of a turn in a short session with those of a turn in a long session.

    It first creates 100 sessions of 10 turns and one of 2,000 turns, and then alternates between the short ones and the long one.
    """
    names = [f"short-{number}" for number in range(100)]
    earlier = [Task("chat", TEXT, session=name) for name in names * 10 + ["long-one"] * 2_000]
    client.wait_many([task.id for task in client.submit_many(earlier)], timeout_s=300)
    leader, samples = cluster.leader(), {"short": list[tuple[float, float]](), "long": list[tuple[float, float]]()}

    def log_bytes() -> float:
        return metric(leader.call("GET", "/metrics").raw.decode(), "log_batch_bytes_sum")

    for name in names:
        for kind, session in (("short", name), ("long", "long-one")):
            before, began = log_bytes(), time.monotonic()
            assert client.submit(Task("chat", TEXT, session=session), wait=True).succeeded
            samples[kind].append(((time.monotonic() - began) * 1000, log_bytes() - before))
    (short_ms, short_bytes), (long_ms, long_bytes) = (map(median, zip(*own, strict=True)) for own in samples.values())
    ratios = {"time_ratio": long_ms / short_ms, "bytes_ratio": long_bytes / short_bytes}
    return {"short_ms": short_ms, "long_ms": long_ms, "short_bytes": short_bytes, "long_bytes": long_bytes} | ratios


def idle_memory(cluster: Cluster, client: Client, agents: Agents, *, is_plain: bool = False) -> Figures:
    """Measures how much memory idle sessions add to a node, which is restarted before each reading.

    With `is_plain`, it measures the same number of finished tasks without sessions instead.
    """

    def restarted_mb() -> float:
        agents.stop()
        (node := cluster.leader()).stop()
        cluster.restart(node)
        until(node.has_machine_code, "the node has loaded its kernels", 120)
        time.sleep(5)
        return memory([node.pid]).rss_mb

    empty = restarted_mb()
    agents.start()
    for first in range(0, IDLE_SESSIONS, 10_000):
        names = (None if is_plain else f"user-{number}" for number in range(first, first + 10_000))
        turns = client.submit_many([Task("note", TEXT, session=name) for name in names])
        assert all(task.succeeded for task in client.wait_many([turn.id for turn in turns], timeout_s=120))
    return {"empty_mb": empty, "added_mb": restarted_mb() - empty}


def erasure(cluster: Cluster, client: Client, agents: Agents) -> Figures:
    """Deletes a session, and then writes to other sessions until none of the node's files contains the deleted text."""
    marker, written = secrets.token_urlsafe(24), 0

    def write_others() -> None:
        nonlocal written
        turns = [Task("remember", secrets.token_urlsafe(3_000), session=secrets.token_hex(8)) for _ in range(500)]
        client.wait_many([turn.id for turn in client.submit_many(turns)], timeout_s=120)
        written += sum(len(turn.data) for turn in turns)

    def files() -> list[str]:
        found = []
        for path in cluster.data[cluster.leader().name].rglob("*"):
            try:
                found += [path.name] * (marker.encode() in path.read_bytes())
            except FileNotFoundError, IsADirectoryError:
                continue
        return found

    for _ in range(3):
        client.submit(Task("remember", marker, session="erased"), wait=True)
    (node := cluster.leader()).stop()  # A clean shutdown flushes the session's rows to RocksDB's table files.
    cluster.restart(node)
    before = files()
    client.delete_session("erased")
    deadline = time.monotonic() + 400
    while (left := files()) and written < FILLER_BYTES_MAX and time.monotonic() < deadline:
        for _ in range(10):
            write_others()
    return {"files_before": len(before), "other_text_mb": written / 1e6, "faults": len(left), "files_after": left}


def kills(cluster: Cluster, client: Client, agents: Agents) -> Figures:
    """Kills agents and leaders while operators write and turns with failing model calls run. It changes the code halfway."""
    agents.start()
    retry = {"max_attempts": 100, "backoff_ms": 50, "max_backoff_ms": 200}
    faults = ["agent"] * AGENT_KILLS + ["leader"] * LEADER_KILLS + [""] * (TURNS - AGENT_KILLS - LEADER_KILLS)
    random.shuffle(faults)
    ids, dead = [], None
    names = [f"user-{user}" for user in range(SESSIONS)]
    held_count = 0
    for number, fault in enumerate(faults):
        if number == TURNS // 2:
            agents.start("2")
        if fault == "agent":
            agents.restart_one()
        elif fault == "leader":
            (dead := cluster.leader(60)).kill()
        turns = [Task("numbered", number, session=name, retry=retry) for name in names]
        ids += [client.submit(turn).id for turn in turns]
        held_count += sum(client.update_session(name, append=[str(number)])["held"] for name in names)
        time.sleep(3)
        if dead is not None:
            cluster.restart(dead)
            dead = None
    tasks = client.wait_many(ids, timeout_s=400)
    whole = [client.get(task.id) for task in tasks]
    stored = {name: client.session_items(name) for name in names}
    # Turns append numbers, and operators append texts. Both reads of a turn must have exactly the items before its own.
    expected = [*range(TURNS), *map(str, range(TURNS))]
    wrong_sessions = sum(sorted(items, key=lambda item: isinstance(item, str)) != expected for items in stored.values())
    wrong_reads = 0
    for task in whole:
        items = stored[task["session"]]
        wrong_reads += task.result != [items[: items.index(task["task_data"])]] * 2
    counts = {"turns": dict(Counter(task.status for task in whole)), "attempts": sum(task["attempts"] for task in whole)}
    return counts | {"held": held_count, "faults": wrong_reads + wrong_sessions}


MEASURES: Final[dict[str, tuple[Callable[[Cluster, Client, Agents], Figures], int]]] = {
    "start": (start, 3),
    "length": (length, 3),
    "memory": (idle_memory, 1),
    "plain-memory": (functools.partial(idle_memory, is_plain=True), 1),
    "erasure": (erasure, 1),
    "kills": (kills, 3),
}
"""Each measurement with its number of nodes."""


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"measurements to run, from: {', '.join(MEASURES)}")
    faults = 0
    for name in parser.parse_args().names or MEASURES:
        measure, nodes = MEASURES[name]
        with WarmCluster(nodes) as cluster, Client(cluster.servers) as client:
            (agents := Agents(cluster)).start()
            try:
                figures = measure(cluster, client, agents)
            finally:
                agents.stop()
        rounded = {key: round(value, 2) if isinstance(value, float) else value for key, value in figures.items()}
        print(f"{name}: {json.dumps(rounded)}", flush=True)
        faults += figures.get("faults", 0)
    return int(faults > 0)


if __name__ == "__main__":
    raise SystemExit(main())
