"""Defines each generated block of the manual, as a function of the stored results."""

from __future__ import annotations

import math
import statistics
from collections.abc import Callable
from typing import Any, Final

from bench.chat import targets as chat_targets
from bench.distance.targets import TARGETS as DISTANCE_TARGETS
from bench.figures import results
from bench.figures.catalog import BENCHMARKS
from bench.figures.cells import MISSED, Rounds, origin, table
from bench.sdk import summary
from bench.sdk.durable import targets as durable_targets
from bench.sdk.summary import number

EXAMPLE_REPLIES_PER_S: Final = 10
EXAMPLE_REPLIES_PER_DAY: Final = 200_000
REPLY_S: Final = 6
BUSY_SHARE_MAX: Final = 0.5


def _figures(name: str) -> Any:
    return results.load(name)["figures"]


def _blocks(*blocks: str) -> str:
    return "\n\n".join(blocks)


def commands() -> str:
    rows = [
        [f"`{name}`", one.measures, f"`{one.command}`", f"{one.minutes:g}", "yes" if one.is_published else ""]
        for name, one in BENCHMARKS.items()
    ]
    return table(["Name", "What it measures", "Command", "Minutes", "In the manual"], rows)


def target_results() -> str:
    rows = []
    for result in _figures("targets")["results"]:
        rows.append([result["target"], result["text"], MISSED if result["verdict"] == "MISSED" else result["verdict"]])
    return table(["Target", "Result", "Verdict"], rows)


def targets() -> str:
    return _blocks(target_results(), origin("targets"))


def peers() -> str:
    runs = Rounds("durable")
    dbos, restate = (runs.ratio("taskquorum", peer, "steps_per_s") for peer in ("dbos3", "restate"))
    turns = runs.ratio("taskquorum", "dbos1", "turns_per_s")
    return (
        f"With three copies of its data, taskquorum records steps {dbos:.1f} times as fast as DBOS and {restate:.1f} times\n"
        f"as fast as Restate. In long conversations, it is {turns:.2f} times as fast as DBOS without replication."
    )


def chat() -> str:
    plain = Rounds("chat")
    secure = Rounds("chat_tls")
    crowd = Rounds("chat_crowd")
    node = Rounds("chat_typescript")
    systems = [
        ("The OpenAI client alone, in the web server", plain, "bare"),
        ("`chat_turn`", plain, "chat_turn"),
        ("`chat_turn` with `batch_text=False`", plain, "unbatched"),
        (f"`chat_turn` with {_figures('chat_crowd')['users']} users", crowd, "chat_turn"),
        ("A wrapped client in a task of your own", plain, "wrapped"),
        ("The OpenAI client alone, with TLS", secure, "bare"),
        ("`chat_turn`, with TLS", secure, "chat_turn"),
        ("The AI SDK alone, in Node.js", node, "bare_ai_sdk"),
        ("`chatTurn` in TypeScript", node, "typescript"),
        ("DBOS with one copy, and a write for each token", plain, "dbos"),
        ("DBOS with one copy, and a write every 200 ms", plain, "dbos_batched"),
    ]
    columns = {
        "cpu_ms": "CPU time of all processes",
        "agent_ms": "Of that, the agent",
        "first_p50_ms": "Message to first token",
        "token_delay_p50_ms": "Delay of a token",
        "last_delay_p50_ms": "Delay of the last token",
        "updates": "Updates of the page",
    }
    rows = [[title, *(runs.cell(system, figure) for figure in columns)] for title, runs, system in systems]
    ratios = [
        ("All processes with `chat_turn`, to the client alone", ("chat_turn", "cpu_ms"), ("bare", "cpu_ms")),
        ("The agent with `chat_turn`, to the client alone", ("chat_turn", "agent_ms"), ("bare", "cpu_ms")),
        ("The agent with batches, to the agent without", ("chat_turn", "agent_ms"), ("unbatched", "agent_ms")),
        ("All processes with `chat_turn`, to DBOS with batches", ("chat_turn", "cpu_ms"), ("dbos_batched", "cpu_ms")),
    ]
    typescript = node.ratio("typescript", "bare_ai_sdk", "agent_ms")
    return _blocks(
        table(["System", *columns.values()], rows),
        plain.ratios(ratios, chat_targets.RATIOS),
        f"The TypeScript agent uses {typescript:.1f} times the CPU time of the AI SDK alone.",
        origin("chat", "chat_tls", "chat_crowd", "chat_typescript"),
    )


def durable() -> str:
    runs = Rounds("durable")
    systems = {"taskquorum": "taskquorum", "dbos1": "DBOS, one copy", "dbos3": "DBOS, three copies", "restate": "Restate"}
    figures = {
        "steps_per_s": "Steps per second, in 200 runs of 10 steps",
        "step_worker_us": "CPU time of the workers for such a step, in µs",
        "step_server_us": "CPU time of the servers for such a step, in µs",
        "step_ms": "One step at a time, p50, in ms",
        "turns_per_s": "Turns per second, in 4 conversations of 400 messages of 4 kB",
        "signal_waiting_ms": "A signal to a run that only waits, in ms",
        "signal_working_ms": "A signal to a run in a long step, in ms",
        "token_us": "CPU time per token, in 50 streams of 50 tokens a second, in µs",
        "first_token_ms": "Delay of the first token, in ms",
        "token_ms": "Delay of a token, p50, in ms",
    }
    rows = [[title, *(runs.cell(system, figure) for system in systems)] for figure, title in figures.items()]
    compared = [
        ("Steps per second", "steps_per_s", "dbos3"),
        ("Steps per second", "steps_per_s", "dbos1"),
        ("Steps per second", "steps_per_s", "restate"),
        ("Time of one step", "step_ms", "dbos3"),
        ("Turns per second", "turns_per_s", "dbos1"),
        ("Turns per second", "turns_per_s", "restate"),
    ]
    ratios = [(f"{title}, to {systems[peer]}", ("taskquorum", figure), (peer, figure)) for title, figure, peer in compared]
    return _blocks(
        table(["Measurement", *systems.values()], rows), runs.ratios(ratios, durable_targets.RATIOS), origin("durable")
    )


def throughput() -> str:
    runs = Rounds("sdk")
    systems = {"taskquorum": "taskquorum", "nats": "NATS JetStream", "pgqueuer": "PgQueuer"}
    figures = {
        "tasks_per_s": "Tasks per second",
        "server_cpu_us": "CPU time of all servers per task, in µs",
        "worker_cpu_us": "CPU time of the workers per task, in µs",
        "client_cpu_us": "CPU time of the client per task, in µs",
        "round_trip_ms": "One task at a time, p50, in ms",
        "server_pss_mb": "Memory of all servers at the end (PSS), in MB",
    }
    rows = [[title, *(runs.cell(system, figure) for system in systems)] for figure, title in figures.items()]
    compared = [
        ("Tasks per second", "tasks_per_s", "nats"),
        ("CPU time of the servers", "server_cpu_us", "nats"),
        ("Time of a single task", "round_trip_ms", "nats"),
        ("Tasks per second", "tasks_per_s", "pgqueuer"),
    ]
    ratios = [(f"{title}, to {systems[peer]}", ("taskquorum", figure), (peer, figure)) for title, figure, peer in compared]
    versions = _figures("sdk")["versions"]
    return _blocks(
        table(["Measurement", *systems.values()], rows),
        runs.ratios(ratios, summary.RATIOS),
        f"{origin('sdk')} *The peers are {versions['nats']}, {versions['pgqueuer']}.*",
    )


def fleets() -> str:
    titles = {
        "burst": "A burst of single tasks",
        "trickle": "Single tasks, one every 0.8 s",
        "fork-join": "A graph that forks and joins",
        "chain": "A chain of five tasks",
        "gather": "Two calls of `gather`",
        "behind: big": "A big job, beside a small one",
        "all": "**All six**",
        "behind: small": "The small job, relative to running alone",
    }
    found = _figures("fleets")["rows"]
    return _blocks(
        table(["Job", "Relative time"], [[title, f"{found[row]:.2f}"] for row, title in titles.items()]), origin("fleets")
    )


def distance() -> str:
    rows = []
    for row, cells in _figures("distance")["round_trips"].items():
        shown = [f"{cell:.1f}" for cell in cells]
        limits = DISTANCE_TARGETS.get(row, (math.inf,) * len(cells))
        marked = [text if cell <= limit else f"{text}, {MISSED}" for text, cell, limit in zip(shown, cells, limits, strict=True)]
        rows.append([row, *marked])
    return _blocks(table(["Operation", "Leader", "Follower", "Busy leader", "Busy follower"], rows), origin("distance"))


def cluster() -> str:
    figures = _figures("cluster")
    loads = {"At 1,000/s": figures["submits"]}
    loads |= {f"At 300/s, with a one-way delay of {delay}": found for delay, found in figures["delay"].items()}
    loads["At 300/s, with 100,000 unfinished tasks"] = figures["live_tasks"]["100000"]
    latencies = [[title, number(found["p50_ms"]), number(found["p99_ms"])] for title, found in loads.items()]
    marks = []
    for mark in figures["marks"]:
        target = f"{mark['sense']} {mark['limit']:,}"
        measured = "failed" if mark["measured"] is None else number(mark["measured"])
        marks.append([mark["figure"], measured, target if mark["pass"] else f"{target}, {MISSED}"])
    return _blocks(
        table(["Latency of a submit", "p50, in ms", "p99, in ms"], latencies),
        table(["Measurement", "Result", "Target"], marks),
        origin("cluster"),
    )


def backlog() -> str:
    titles = {
        "plain": "Plain",
        "labels": "With a few short labels",
        "sessions": "Each in a session of its own",
        "keys": "Each with a concurrency key of its own",
        "claims": "With eight claims each",
    }
    found = _figures("backlog_sizes")
    rows = [[title, f"{found[kind]['accepted'] // 1000 * 1000:,}"] for kind, title in titles.items()]
    return _blocks(table(["Waiting tasks", "Accepted with 1 GiB"], rows), origin("backlog_sizes"))


def chat_sizing() -> str:
    """Scales the measured costs of one reply to an example."""
    plain = Rounds("chat")
    secure = Rounds("chat_tls")
    rate = EXAMPLE_REPLIES_PER_S
    rows = []
    for title, cost_ms in (
        ("A Python agent with `chat_turn`, and TLS to the provider", secure.median("chat_turn", "agent_ms")),
        ("The same agent with `batch_text=False`", secure.median("unbatched", "agent_ms")),
        ("A TypeScript agent, without TLS", Rounds("chat_typescript").median("typescript", "agent_ms")),
    ):
        cores = rate * cost_ms / 1000
        processes = math.ceil(cores / BUSY_SHARE_MAX)
        needed = f"{cores:.2f} cores, {processes} {'process' if processes == 1 else 'processes'} and {rate * REPLY_S} slots"
        rows.append([title, f"{number(cost_ms)} ms of CPU time", needed])
    nodes_ms = plain.median("chat_turn", "servers_ms")
    rows.append(["The three nodes together", f"{number(nodes_ms)} ms of CPU time", f"{rate * nodes_ms / 1000:.2f} cores"])
    update_us = statistics.median(_figures("chat_updates")["update_us"])
    updates = plain.median("chat_turn", "updates")
    leader_share = f"{rate * updates * update_us / 1e4:.1f} % of a core"
    rows.append(["The leader's part in streaming", f"{updates:.0f} updates of {update_us:.0f} µs each", leader_share])
    written = _figures("chat_bytes")
    daily_gb = EXAMPLE_REPLIES_PER_DAY * written["log_bytes"] / 1e9
    logged = f"{written['log_bytes']:,.0f} bytes for {written['text_bytes']:,} bytes of new text"
    rows.append(["The Raft log of each node", logged, f"{daily_gb:.1f} GB a day"])
    example = f"For {rate} replies a second at the peak, and {EXAMPLE_REPLIES_PER_DAY:,} a day"
    sources = origin("chat", "chat_tls", "chat_typescript", "chat_updates", "chat_bytes")
    return _blocks(table(["Part", "For one reply", example], rows), sources)


def streams() -> str:
    found = _figures("streams")
    return (
        f"With {found['streams_served']:,} streams of waiting tasks on three nodes and without TLS, each stream added "
        f"{found['leader_kb_per_stream']} kB to the leader's\nprocess. The leader used "
        f"{found['leader_idle_cpu_percent']:.0f} % of a core while they were idle. {origin('streams')}"
    )


_FUNCTIONS: Final = (
    commands, target_results, targets, peers, chat, durable, throughput, fleets, distance, cluster, backlog, chat_sizing, streams,
)  # fmt: skip
TABLES: Final[dict[str, Callable[[], str]]] = {function.__name__: function for function in _FUNCTIONS}
