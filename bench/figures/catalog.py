"""Lists every benchmark. `make bench-all` runs this list, and bench/README.md shows it."""

from __future__ import annotations

from typing import Final, NamedTuple


class Benchmark(NamedTuple):
    minutes: float
    """A rough estimate for two cores."""
    command: str
    measures: str
    is_published: bool = False
    """Whether the manual shows its figures. The command passes them to `results.publish`."""


def _published(minutes: float, command: str, measures: str) -> Benchmark:
    return Benchmark(minutes, command, measures, is_published=True)


_FRAMEWORKS: Final = "openai anthropic pydantic_ai langchain openai_agents langgraph"

BENCHMARKS: Final = {
    "targets": _published(5, "python -m bench.targets", "The nine design targets."),
    "cluster": _published(
        5, "python -m bench.harness", "Submits, propagation, assignment, failover and memory, with agents that do no work."
    ),
    "sdk": _published(
        8,
        "python -m bench.sdk --systems taskquorum,nats,pgqueuer --rounds 3 --seconds 15",
        "Trivial tasks through the SDK, beside NATS JetStream and PgQueuer.",
    ),
    "durable": _published(
        8, "python -m bench.sdk.durable", "Steps, long conversations, signals and streams, beside DBOS and Restate."
    ),
    "chat": _published(
        8,
        "python -m bench.chat --systems bare,chat_turn,unbatched,wrapped,dbos,dbos_batched",
        "The CPU time and the delays of streamed replies, beside the bare client and DBOS.",
    ),
    "chat_typescript": _published(
        3, "python -m bench.chat --systems bare_ai_sdk,typescript", "The same replies in TypeScript, beside the bare AI SDK."
    ),
    "chat_tls": _published(
        4, "python -m bench.chat --systems bare,chat_turn,unbatched --tls", "The same replies from a provider with TLS."
    ),
    "chat_crowd": _published(2, "python -m bench.chat --systems chat_turn --users 200", "One agent with many more replies."),
    "chat_updates": _published(1, "python -m bench.chat.updates", "The leader's CPU time for an update of one of 1,000 streams."),
    "chat_bytes": _published(1, "python -m bench.model_calls chat", "The bytes that a turn of Pydantic AI's `chat_turn` writes."),
    "distance": _published(
        5, "python -m bench.distance --etcd etcd", "The round trips between nodes that operations take, beside etcd."
    ),
    "streams": _published(1.5, "python -m bench.streams", "The cost of 10,000 open streams of waiting tasks."),
    "backlog_sizes": _published(
        5,
        "python -m bench.backlog plain labels sessions keys claims --sizes --memory-mib 1024",
        "The number of waiting tasks that a node accepts with 1 GiB.",
    ),
    "fleets": _published(
        9, "python -m bench.fleets --seeds 1,2,3", "Jobs on small fleets of unequal agents, beside a plain shared queue."
    ),
    "sdk_long": Benchmark(
        50, "python -m bench.sdk", "The queues in longer runs, with Celery and with ten times the stored tasks."
    ),
    "typescript": Benchmark(
        2, "python -m bench.sdk.durable.typescript", "The steps of a TypeScript agent, beside a Python agent."
    ),
    "steps": Benchmark(
        7, "python -m bench.steps", "The latency and rate of steps, long loops of `ctx.call`, and replays after 50 kills."
    ),
    "sessions": Benchmark(
        8, "python -m bench.chat.sessions", "Long and idle sessions, the erasure of a deleted one, and their order under kills."
    ),
    "conversations": Benchmark(4, "python -m bench.chat.conversations", "Lists of sessions, pages of items, and split budgets."),
    "customers": Benchmark(
        6, "python -m bench.chat.customers", "The inbox and the renewal of 500,000 automatic budgets. It needs libfaketime."
    ),
    "output": Benchmark(1, "python -m bench.output", "The time from `ctx.emit` to a watcher."),
    "model_overhead": Benchmark(0.5, "python -m bench.model_calls overhead", "The time that recording adds to a model call."),
    "model_storage": Benchmark(1, "python -m bench.model_calls storage", "The stored bytes of a loop with tools."),
    "model_rate": Benchmark(4, "python -m bench.model_calls rate", "Twenty agents that share a quota of 60 requests a minute."),
    "model_kills": Benchmark(
        18,
        f"for name in {_FRAMEWORKS}; do python -m tests.integrations.kills $name; done",
        "What each adapter repeats and is charged while its agent is killed 20 times.",
    ),
    "real_model": Benchmark(
        3, "python -m tests.integrations.real_model", "The charged tokens of a small model under llama.cpp, beside its own count."
    ),
    "langgraph_bytes": Benchmark(
        2, "python -m tests.integrations.langgraph_bytes 50 500", "The stored bytes of an agent with and without checkpoints."
    ),
    "shared": Benchmark(1, "python -m bench.shared", "Keys, watches and locks."),
    "claims": Benchmark(2, "python -m bench.claims", "Tasks that take turns on one claim, beside plain tasks."),
    "maps": Benchmark(
        10, "python -m bench.maps", "One `ctx.gather` of up to a million items, beside plain tasks, and under kills."
    ),
    "reuse": Benchmark(3, "python -m bench.reuse", "The CPU time of a hit, beside that of a plain task."),
    "arrays": Benchmark(1, "python -m bench.arrays", "An array of 30 MB between two tasks, beside a file."),
    "handlers": Benchmark(2, "python -m bench.handlers", "Plain tasks with and without an active handler."),
    "rerun": Benchmark(2, "python -m bench.rerun", "How the CPU time of a rerun grows with the number of tasks."),
    "plans": Benchmark(1, "python -m bench.plans", "How the CPU time of an awaited plan grows with its size."),
    "waits": Benchmark(1, "python -m bench.waits", "The submits of a client that has 2,000 open waits."),
    "blobs": Benchmark(8, "python -m bench.blobs", "Transfers of ten files of 1 GB, and other writes meanwhile."),
    "system": Benchmark(4, "python -m bench.system", "The scheduler's latency, utilisation and fairness on real nodes."),
    "scheduling": Benchmark(
        60, "make bench-scheduling", "The scheduler on public data sets and generated loads, with a simulated clock."
    ),
    "observers": Benchmark(10, "make bench-observers", "The lag of 101 real nodes at several rates, and of simulated ones."),
    "availability": Benchmark(
        10,
        "for name in chaos seven; do python -m bench.endurance $name --minutes 5; done",
        "Submits while one of three or two of seven nodes keep being killed or paused.",
    ),
    "shocks": Benchmark(
        10,
        "for name in agents restart dependents loris; do python -m bench.endurance $name; done",
        "200 killed agents, a restart with a million tasks, 100,000 dependents, and 2,000 connections that send nothing.",
    ),
    "endurance": Benchmark(
        120,
        "for name in idle pauses steady; do python -m bench.endurance $name; done",
        "An idle cluster, repeated pauses, and an hour of steady load.",
    ),
    "backlog": Benchmark(30, "python -m bench.backlog", "The peak memory of nodes that are flooded until they refuse submits."),
    "request_sweep": Benchmark(
        40,
        "python -m bench.request_sweep --nodes 1",
        "The CPU time and memory of the largest legal requests, and of larger ones.",
    ),
    "micro": Benchmark(
        1,
        "python -m pytest bench/micro -q -p no:cacheprovider --override-ini testpaths=bench/micro",
        "The scheduler's kernels, the HTTP codec, and the calls between Python and Rust.",
    ),
    "codec": Benchmark(2, "cargo run --release --locked --quiet -p codec --example frame_rate", "The encoding of commands."),
    "machine": Benchmark(3, "cargo run --release --locked --quiet -p machine --example apply_rate", "The state machine alone."),
    "first_start": Benchmark(0.5, "python -m bench.first_start", "The time from `taskquorum dev` to the first completed task."),
    "install": Benchmark(10, "make test-install", "The time and the size of an installation."),
}
